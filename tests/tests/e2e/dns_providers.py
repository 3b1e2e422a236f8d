"""A mock of the APIs of Cloudflare, deSEC and DigitalOcean, each with the zone PROVIDER.test.

It writes all records to the file `records`. If the file `status` exists, every request gets the status in it.
At Cloudflare, the records with the values in the file `proxied` have that flag.
"""

import http.server
import itertools
import json
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

Fields = dict[str, Any]
RECORDS: dict[int, tuple[str, str, str]] = {}
IDS = itertools.count(1)


def find(name: str, kind: str) -> dict[int, str]:
    return {key: record[2] for key, record in RECORDS.items() if record[:2] == (name, kind)}


def full(name: str, provider: str) -> str:
    return f"{name}.{provider}.test".lstrip("@.")


def cloudflare(method: str, path: list[str], fields: Fields) -> Fields | None:
    result: list[Fields] = [{"id": "z", "name": "cloudflare.test"}]
    proxied = Path("proxied").read_text().split() if Path("proxied").exists() else []
    if method == "POST":
        RECORDS[next(IDS)] = fields["name"], fields["type"], fields["content"]
    elif method == "DELETE":
        del RECORDS[int(path[-1])]
    elif method == "PATCH":
        if fields["proxied"]:
            Path("proxied").write_text("\n".join([*proxied, RECORDS[int(path[-1])][2]]))
    elif path != ["zones"]:
        found = find(fields["name"], fields["type"])
        result = [
            {"id": str(key), "type": fields["type"], "content": value, "proxied": value in proxied}
            for key, value in found.items()
        ]
    return {"success": True, "errors": [], "result": result}


def digitalocean(method: str, path: list[str], fields: Fields) -> Fields | None:
    if method == "POST":
        RECORDS[next(IDS)] = full(fields["name"], "digitalocean"), fields["type"], fields["data"]
    elif method == "DELETE":
        del RECORDS[int(path[-1])]
    else:
        same = {"name": fields["name"].removesuffix(path[2]).rstrip(".") or "@", "type": fields["type"], "ttl": 60}
        found = find(fields["name"], fields["type"])
        return {"domain_records": [same | {"id": key, "data": value} for key, value in found.items()]}
    return {}


def desec(method: str, path: list[str], fields: Fields) -> Fields | None:
    if len(path) == 2:
        return {}
    label, kind = path[3:] or (fields["subname"], fields["type"])
    name = full(label, "desec")
    if method != "GET":
        for key in find(name, kind):
            del RECORDS[key]
        RECORDS.update({next(IDS): (name, kind, value) for value in fields.get("records", [])})
    values = list(find(name, kind).values())
    unread = dict.fromkeys(["created", "domain", "subname", "name", "touched"], "")
    return unread | {"records": values, "ttl": 3600, "type": kind} if values or method == "DELETE" else None


class Mock(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        provider, *path = url.path.strip("/").split("/")
        status, result = 401, None
        if Path("status").exists():
            status = int(Path("status").read_text())
        elif self.headers["Authorization"] == ("Token right" if provider == "desec" else "Bearer right"):
            api = {"cloudflare": cloudflare, "desec": desec, "digitalocean": digitalocean}[provider]
            result = api(self.command, path, json.loads(body) if body else dict(parse_qsl(url.query)))
            status = 404 if result is None else 200
            Path("next").write_text("".join(" ".join(record) + "\n" for record in RECORDS.values()))
            Path("next").rename("records")
        self.send_response_only(status)
        self.send_header("Retry-After", "0")
        self.end_headers()
        self.wfile.write(json.dumps(result).encode())

    do_POST = do_PUT = do_PATCH = do_DELETE = do_GET


http.server.HTTPServer.request_queue_size = 64
http.server.HTTPServer(("", 80), Mock).serve_forever()
