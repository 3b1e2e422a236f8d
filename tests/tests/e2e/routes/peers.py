"""Without arguments, a server with unusual responses. With the addresses of two nodes and three peers, their client.

A case fails if most peers pass it and a node does not, unless DIFFERENCES has the reason.
"""

import contextlib
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable

OK = b"HTTP/1.1 200 OK\r\n"
END = b"Content-Length: 6\r\n\r\npassed"
RESPONSES = {
    "folded": OK + b"A: b;\r\n    c\r\n" + END,
    "space-before-colon": OK + b"A : b\r\n" + END,
    "line-without-colon": OK + b"A\r\n" + END,
    "latin-1-value": OK + b"A: \xe9\r\n" + END,
    "bare-line-feeds": (OK + END).replace(b"\r", b""),
    "no-reason": b"HTTP/1.1 200\r\n" + END,
    "many-cookies": OK + b"Set-Cookie: a=b\r\n" * 150 + END,
    "long-value": OK + b"A: " + b"a" * 30_000 + b"\r\n" + END,
    "length-twice": OK + b"Content-Length: 6\r\n" + END,
    "two-lengths": OK + b"Content-Length: 7\r\n" + END,
    "length-and-chunks": OK + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n6\r\npassed\r\n0\r\n\r\n",
    "until-close": b"HTTP/1.0 200 OK\r\n\r\npassed",
    "hints": b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK + END,
}
REJECTIONS = {"upload": b"HTTP/1.1 413 No\r\n" + END, "expect": b"HTTP/1.1 400 No\r\n\r\n"}
TARGETS = [b"/a;to=%2Fb", b"/a%2Fb", b"//a", b"/a/../b", b"/a\\b", b"/?a[]={|}", b"/\xc3\xa4?\xc3\xa4", b"/?a=100%"]
UNENCODED = [b'/?q={"a":1}', b"/?q=<", b"/?q=\xe9", b"/a`b"]
DIFFERENCES = {
    "103 reaches the client": "hyper's server cannot send it; the final response passes",
    "the server decides on Expect in HTTP/2": "hyper's HTTP/2 server cannot send 100, so the field is removed",
    "length beside chunks": "a proxy in front could frame the request differently",
    **{f"--http2 {target!r}": "the h2 crate resets the stream; browsers encode these" for target in UNENCODED},
}


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        user = b"nobody"
        while line := self.rfile.readline():
            name = line.split()[1][1:].decode("latin-1")
            while field := self.rfile.readline().strip():
                user = b"signed" if b"Negotiate" in field else user
                name = "" if name == "expect" and b"100-continue" in field else name
            if name == "user":
                self.wfile.write(OK + END.replace(b"passed", user))
                continue
            response = (RESPONSES | REJECTIONS).get(name, OK + END)
            self.wfile.write(response.replace(b"\n", b"\nConnection: close\r\n", 1))
            return


def serve() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("bench.pem")
    secure = socketserver.ThreadingTCPServer(("", 9443), Handler)
    secure.socket = tls.wrap_socket(secure.socket, server_side=True)
    threading.Thread(target=secure.serve_forever).start()
    socketserver.ThreadingTCPServer(("", 9000), Handler).serve_forever()


def curl(proxy: str, target: bytes, *flags: str) -> bytes:
    command = ["curl", "-skim20", "--connect-to", f"::{proxy}", "--request-target", target, *flags, "https://a.test"]
    return subprocess.run(command, capture_output=True, check=False).stdout


def raw(proxy: str, line: bytes, rest: bytes) -> bytes:
    """Returns the start of the first response."""
    tls = ssl.create_default_context()
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    host, port = proxy.split(":")
    with tls.wrap_socket(socket.create_connection((host, int(port)), 20), server_hostname="a.test") as stream:
        with contextlib.suppress(OSError):
            stream.sendall(line + b" HTTP/1.1\r\nHost: a.test\r\n" + rest)
        with contextlib.suppress(OSError):
            return stream.recv(12)
    return b""


def passes(target: bytes, *flags: str) -> Callable[[str], bool]:
    return lambda proxy: curl(proxy, target, *flags).endswith(b"passed")


def gets(status: bytes, line: bytes, rest: bytes, times: int = 1) -> Callable[[str], bool]:
    return lambda proxy: all(raw(proxy, line, rest).endswith(status) for _ in range(times))


def keeps_logins_apart(proxy: str) -> bool:
    first = curl(proxy, b"/user", "--http1.1", "-HAuthorization: Negotiate a")
    return first.endswith(b"signed") and curl(proxy, b"/user").endswith(b"nobody")


def compare(proxies: list[str]) -> None:
    length = b"Content-Length: 2000000\r\n"
    required = {
        "early response": gets(b"413", b"POST /upload", length + b"\r\n" + bytes(2_000_000), 20),
        "login of a connection": keeps_logins_apart,
    }
    cases = required | {
        "103 reaches the client": gets(b"103", b"GET /hints", b"\r\n"),
        "the server decides on Expect": gets(b"413", b"POST /upload", length + b"Expect: 100-continue\r\n\r\n"),
        "the server decides on Expect in HTTP/2": passes(b"/expect", "--http2", "-HExpect: 100-continue", "-da"),
        "length beside chunks": gets(b"200", b"POST /", length + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"),
    }
    for version in ["--http1.1", "--http2"]:
        for target in TARGETS + UNENCODED + [f"/{name}".encode() for name in RESPONSES]:
            cases[f"{version} {target!r}"] = passes(target, version)
        cases[f"{version} 150 fields"] = passes(b"/", version, *(f"-HA{number}: a" for number in range(150)))
        cases[f"{version} long cookie"] = passes(b"/", version, "-ba=" + "a" * 4000)
        cases[f"{version} PROPFIND"] = passes(b"/", version, "-XPROPFIND")
    failed = []
    print("node, hop, nginx, Caddy, Traefik")
    for name, case in cases.items():
        results = [case(proxy) for proxy in proxies]
        print("".join("+" if result else "-" for result in results), name, DIFFERENCES.get(name, ""))
        if not all(results[:2]) and (name in required or sum(results[2:]) >= 2) and name not in DIFFERENCES:
            failed.append(name)
    assert not failed, failed


if sys.argv[1:]:
    compare(sys.argv[1:])
else:
    serve()
