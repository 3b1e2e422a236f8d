"""Requests a page 40 times a second while an edit is deployed. `delivery.sh` runs it.

Usage: visitor.py PAGE HOST:PORT...

It stops half a second after its standard input has closed and the new page has arrived. It then prints when that page
first arrived, in milliseconds since the Unix epoch, the number of failed requests, and the number of all requests.
A request tries the addresses in order, and fails if none responds. It does not wait for earlier requests, so a lost
packet does not delay the measurement.
"""

import http.client
import select
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor

INTERVAL_SECONDS = 0.025
TIMEOUT_SECONDS = 10
REQUESTS_AFTER_END = 20


def request(addresses: list[str]) -> tuple[float, str] | None:
    """Returns the time and the body of the first successful response."""
    for address in addresses:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", "/")
            response = connection.getresponse()
            body = response.read().decode().strip()
            if response.status == http.client.OK:
                return time.time(), body
        except (OSError, http.client.HTTPException):
            continue
        finally:
            connection.close()
    return None


def arrivals(page: str, requests: list[Future[tuple[float, str] | None]]) -> list[float]:
    responses = [future.result() for future in requests if future.done()]
    return [response[0] for response in responses if response and response[1] == page]


def main(page: str, addresses: list[str]) -> None:
    requests = []
    with ThreadPoolExecutor(max_workers=int(TIMEOUT_SECONDS / INTERVAL_SECONDS)) as pool:
        while not select.select([sys.stdin], [], [], INTERVAL_SECONDS)[0]:
            requests.append(pool.submit(request, addresses))
        deadline = time.monotonic() + TIMEOUT_SECONDS
        remaining = REQUESTS_AFTER_END
        while remaining > 0:
            if arrivals(page, requests):
                remaining -= 1
            elif time.monotonic() > deadline:
                sys.exit("the new page is not served")
            requests.append(pool.submit(request, addresses))
            time.sleep(INTERVAL_SECONDS)
    failed = sum(future.result() is None for future in requests)
    print(round(min(arrivals(page, requests)) * 1000), failed, len(requests))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
