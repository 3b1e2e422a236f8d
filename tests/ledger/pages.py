"""Workloads of `bench standby`: `fill MEGABYTES FILES` creates random files, and `write SECONDS` overwrites the first."""

import os
import random
import sys
import time

PAGE_BYTES = 4096
PAGES_PER_SECOND = 300


def fill(megabytes, files):
    for number in range(files):
        os.makedirs(f"/data/{number // 200}", exist_ok=True)
        with open(f"/data/{number // 200}/{number}", "wb") as file:
            remaining = megabytes * 1_000_000 // files
            while remaining > 0:
                remaining -= file.write(os.urandom(min(remaining, 1 << 20)))
    os.sync()


def write(seconds):
    """Prints the time of each write."""
    file = os.open("/data/0/0", os.O_WRONLY)
    pages = os.fstat(file).st_size // PAGE_BYTES
    end = time.time() + seconds
    while time.time() < end:
        os.pwrite(file, os.urandom(PAGE_BYTES), random.randrange(pages) * PAGE_BYTES)
        print(time.time())
        time.sleep(1 / PAGES_PER_SECOND)


{"fill": fill, "write": write}[sys.argv[1]](*map(int, sys.argv[2:]))
