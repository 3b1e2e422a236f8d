"""Stands before pebble. It adds renewal information, and follows files in its working directory.

hold     a path; the response to a request below it waits until the file is emptied, and `held` is created
limit    new orders are rate-limited
deleted  a change of the key finds no account
early    the suggested window for renewals is in the past
plain    the directory offers no renewal information
patient  each successful response asks to wait for a day
"""
import base64
import http.client
import http.server
import json
import ssl
import time
from pathlib import Path


class Front(http.server.BaseHTTPRequestHandler):
    def response_to(self, body):
        if self.path.startswith("/renewal-info/") and Path("early").exists():
            return 200, [], b'{"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}}'
        if self.path == "/order-plz" and Path("limit").exists():
            return 429, [("Retry-After", "259200")], b'{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}'
        if self.path == "/rollover-account-key" and Path("deleted").exists():
            return 400, [], b'{"type": "urn:ietf:params:acme:error:accountDoesNotExist"}'
        pebble = http.client.HTTPSConnection("127.0.0.1", 14001, context=ssl.create_default_context(cafile="front.crt"))
        pebble.request(self.command, self.path, body or None, dict(self.headers))
        response = pebble.getresponse()
        content, added = response.read(), {}
        if self.path == "/dir" and not Path("plain").exists():
            added = {"renewalInfo": f"https://{self.headers['Host']}/renewal-info"}
        if self.path == "/order-plz":
            added = {"replaces": json.loads(base64.urlsafe_b64decode(json.loads(body)["payload"] + "==")).get("replaces")}
        if added:
            content = json.dumps(json.loads(content) | added).encode()
        if response.status < 400:
            with open("requests", "a") as log:
                print(self.path, "replaces" if added.get("replaces") else "", file=log)
        delay = [("Retry-After", "86400")] if response.status < 400 and Path("patient").exists() else []
        return response.status, delay + response.getheaders(), content

    def do_GET(self):
        status, headers, content = self.response_to(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        hold = Path("hold")
        if hold.exists() and self.path.startswith(hold.read_text() or "none"):
            Path("held").touch()
            while hold.read_text():
                time.sleep(0.05)
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", len(content))
        self.end_headers()
        self.wfile.write(content)

    do_HEAD = do_POST = do_GET


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("front.crt", "front.key")
server = http.server.ThreadingHTTPServer(("", 14000), Front)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
