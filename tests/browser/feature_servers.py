"""The servers that `bench features` needs on the user's host: ssh, a relay with a delay, DNS, ACME and a webhook.

Not every kernel has netem, so the relay adds the delay. It ends TCP on both sides, so TCP's slow start is not part of
any figure.
"""

import asyncio
import atexit
import base64
import contextlib
import http.server
import json
import os
import shlex
import socket
import subprocess
import threading
import time
from pathlib import Path

from browser import muster, until

ROUND_TRIP_SECONDS = 0.05
CHUNK_BYTES = 1 << 20
SSHD_PORT = 2200
DELAYED_SSH_PORT = 2222
ACCESS_PORT = 7443
DELAYED_ACCESS_PORT = 17443
ACME_PORT = 14000
WEBHOOK_PORT = 9000
ZONE = "example.com"
HOME = Path.home()
MANAGER = os.environ["HOST0"]

Environment = dict[str, str]


def local_address() -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((MANAGER, ACCESS_PORT))
        return str(probe.getsockname()[0])


def run(line: str) -> None:
    subprocess.run(shlex.split(line), cwd=HOME, check=True, capture_output=True)


def start_server(name: str, line: str, port: int) -> None:
    """Returns once the server listens at this TCP port of the loopback address."""
    with (HOME / f"{name}.log").open("w") as log:
        server = subprocess.Popen(shlex.split(line), cwd=HOME, stdout=log, stderr=log)
    atexit.register(server.kill)

    def listens() -> bool:
        assert server.poll() is None, (HOME / f"{name}.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    until(listens)


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Passes each chunk on after half a round trip. The rate has no limit."""
    queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def deliver() -> None:
        with contextlib.suppress(OSError):
            while True:
                due, chunk = await queue.get()
                await asyncio.sleep(due - time.monotonic())
                if not chunk:
                    return writer.write_eof()
                writer.write(chunk)
                await writer.drain()

    delivery = asyncio.create_task(deliver())
    with contextlib.suppress(OSError):
        while chunk := await reader.read(CHUNK_BYTES):
            queue.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, chunk))
    queue.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, b""))
    await delivery


def start_relay(port: int, host: str, target_port: int) -> None:
    async def relay(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        # TCP's own handshake.
        await asyncio.sleep(ROUND_TRIP_SECONDS)
        with contextlib.closing(client_writer), contextlib.suppress(OSError):
            server_reader, server_writer = await asyncio.open_connection(host, target_port, limit=CHUNK_BYTES)
            with contextlib.closing(server_writer):
                await asyncio.gather(forward(client_reader, server_writer), forward(server_reader, client_writer))

    listener = socket.create_server(("127.0.0.1", port))
    # Accepted connections inherit the option.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def serve() -> None:
        server = await asyncio.start_server(relay, sock=listener, limit=CHUNK_BYTES)
        await server.serve_forever()

    threading.Thread(target=lambda: asyncio.run(serve()), daemon=True).start()


def open_ssh() -> Environment:
    """Test hosts share their file system, so an sshd on this host reaches the manager's socket."""
    Path("/run/sshd").mkdir(exist_ok=True)
    for key in ["host_key", "user_key"]:
        run(f"ssh-keygen -qN '' -t ed25519 -f {key}")
    (HOME / "known").write_text("* " + (HOME / "host_key.pub").read_text())
    wrapper = HOME / "ssh"
    options = f"-F none -i {HOME}/user_key -oUserKnownHostsFile={HOME}/known -oBatchMode=yes"
    wrapper.write_text(f'#!/bin/sh\nexec /usr/bin/ssh {options} "$@"\n')
    wrapper.chmod(0o755)
    sshd = f"""/usr/sbin/sshd -De -f /dev/null -h {HOME}/host_key -oListenAddress=127.0.0.1:{SSHD_PORT}
        -oAuthorizedKeysFile={HOME}/user_key.pub -oStrictModes=no -oPidFile=none -oUsePAM=yes
        -o 'SetEnv=PATH={HOME} HOME={HOME} MUSTER_HOST={os.environ["SOCKET0"]}'"""
    start_server("sshd", sshd, SSHD_PORT)
    start_relay(DELAYED_SSH_PORT, "127.0.0.1", SSHD_PORT)
    return {"MUSTER_HOST": f"ssh://root@127.0.0.1:{DELAYED_SSH_PORT}"}


def open_tls() -> Environment:
    muster(f"cluster update --access-port {ACCESS_PORT}")
    token = muster("token create bench --role admin")

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((MANAGER, ACCESS_PORT)) == 0

    until(listens)
    start_relay(DELAYED_ACCESS_PORT, MANAGER, ACCESS_PORT)
    return {"MUSTER_HOST": f"https://127.0.0.1:{DELAYED_ACCESS_PORT}", "MUSTER_TOKEN": token}


def make_certificate(path: Path, name: str) -> None:
    """Writes PATH.crt and PATH.key for a name such as `DNS:host` or `IP:address`."""
    run(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench
        -addext basicConstraints=CA:FALSE -addext subjectAltName={name} -keyout {path}.key -out {path}.crt""")


def start_dns() -> None:
    """Starts Knot, and stores its key as the secret `tsig`. The names below `acme` lead to the manager."""
    secret = base64.b64encode(os.urandom(32)).decode()
    directory = HOME / "knot"
    directory.mkdir()
    (directory / f"{ZONE}.zone").write_text(
        f"$TTL 1\n@ SOA ns ops 1 3600 3600 86400 1\n@ NS ns\nns A {local_address()}\n*.acme A {MANAGER}\n"
    )
    (directory / "knot.conf").write_text(
        f"server:\n  listen: 0.0.0.0@53\n  rundir: {directory}\n"
        "log:\n  - target: stderr\n    any: warning\n"
        f"database:\n  storage: {directory}\n"
        f"key:\n  - id: ops\n    algorithm: hmac-sha256\n    secret: {secret}\n"
        "acl:\n  - id: ops\n    key: ops\n    action: [update, transfer]\n"
        f"zone:\n  - domain: {ZONE}\n    storage: {directory}\n    acl: ops\n"
    )
    start_server("knot", f"knotd -c {directory}/knot.conf", 53)
    (directory / "tsig").write_text(f"hmac-sha256:ops:{secret}\n")
    muster(f"secret create tsig {directory}/tsig")


def start_acme() -> None:
    """Starts pebble, and makes it the cluster's certificate authority."""
    address = local_address()
    make_certificate(HOME / "pebble", f"IP:{address}")
    settings = {
        "listenAddress": f"0.0.0.0:{ACME_PORT}",
        "certificate": "pebble.crt",
        "privateKey": "pebble.key",
        "httpPort": 80,
        "tlsPort": 443,
    }
    (HOME / "pebble.json").write_text(json.dumps({"pebble": settings}))
    # By default, pebble sleeps and rejects requests at random.
    variables = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0"
    start_server("pebble", f"env {variables} pebble -config=pebble.json -dnsserver={address}:53", ACME_PORT)
    muster(f"""cluster update --acme-directory https://{address}:{ACME_PORT}/dir --acme-ca-file {HOME}/pebble.crt
        --acme-email ops@{ZONE}""")


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(204)
        self.end_headers()


def start_webhook() -> None:
    """Stores the webhook's URL as the secret `webhook`."""
    server = http.server.ThreadingHTTPServer((local_address(), WEBHOOK_PORT), Webhook)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    (HOME / "webhook").write_text(f"http://{local_address()}:{WEBHOOK_PORT}/")
    muster(f"secret create webhook {HOME}/webhook")
