"""A mock of an OpenID Connect provider at the URL in the first argument, which signs everybody in as Ada.

A refresh token works once, as at providers that rotate them. The file `grants` gets a line for each token request.
"""

import base64
import http.server
import json
import secrets
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

ISSUER = sys.argv[1]
CLIENT_ID = "wiki"
CLIENT_SECRET = "right"
KEY_FILE = "provider.key"
# The nonce of the sign-in, by each code and refresh token that is still unused.
NONCES: dict[str, str] = {}


def openssl(*arguments: str, data: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def public_key() -> dict[str, str]:
    modulus = openssl("rsa", "-in", KEY_FILE, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
    return {"kty": "RSA", "alg": "RS256", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}


def id_token(nonce: str) -> str:
    claims = {
        "iss": ISSUER,
        "aud": CLIENT_ID,
        "sub": "ada",
        "email": "ada@example.com",
        "email_verified": True,
        "nonce": nonce,
        "exp": int(time.time()) + 3600,
    }
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
    signature = openssl("dgst", "-sha256", "-sign", KEY_FILE, data=signed.encode())
    return f"{signed}.{encode(signature)}"


def new_grant(nonce: str) -> str:
    grant = secrets.token_hex()
    NONCES[grant] = nonce
    return grant


class Provider(http.server.BaseHTTPRequestHandler):
    def respond(self, status: int, body: object, location: str = "") -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        if url.path == "/.well-known/openid-configuration":
            endpoints = {name: f"{ISSUER}/{name}" for name in ("authorization_endpoint", "token_endpoint", "jwks_uri")}
            self.respond(200, {"issuer": ISSUER, **endpoints})
        elif url.path == "/jwks_uri":
            self.respond(200, {"keys": [public_key()]})
        elif url.path == "/authorization_endpoint":
            result = urlencode({"code": new_grant(query.get("nonce", "")), "state": query["state"]})
            self.respond(302, {}, f"{query['redirect_uri']}?{result}")
        else:
            self.respond(404, {})

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        credentials = base64.b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode()
        if self.headers["Authorization"] != f"Basic {credentials}":
            self.respond(401, {"error": "invalid_client"})
            return
        nonce = NONCES.pop(form.get("code") or form["refresh_token"], None)
        with Path("grants").open("a") as grants:
            print(form["grant_type"], "reused" if nonce is None else "accepted", file=grants)
        if nonce is None:
            self.respond(400, {"error": "invalid_grant"})
            return
        tokens = {"access_token": secrets.token_hex(), "refresh_token": new_grant(nonce), "id_token": id_token(nonce)}
        self.respond(200, {"token_type": "Bearer", "expires_in": 3600, **tokens})


openssl("genrsa", "-out", KEY_FILE, "2048")
http.server.HTTPServer(("", urlsplit(ISSUER).port or 80), Provider).serve_forever()
