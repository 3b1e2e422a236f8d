"""The figures of `bench features`: each feature once through each interface, with a small and a large project.

The environment comes from tests/src/laptop.rs. Not every kernel has netem, so a relay adds the delay of ssh and TLS.
A step that fails is reported, and the others go on.
"""

import asyncio
import atexit
import contextlib
import hashlib
import io
import json
import os
import platform
import subprocess
import sys
import tarfile
import threading
import time
from pathlib import Path

from browser import Browser, local_link, muster, until

INTERFACES = sys.argv[1:] or ["host", "ssh", "tls", "docker", "dashboard"]
# The number of services. The data and the image have as many megabytes, and each service logs LOG_LINES.
SMALL, LARGE = 2, 20
LOG_LINES = 500
ROUND_TRIP_SECONDS = 0.05
STEP_SECONDS_MAX = 60
# Steps that would begin later are left out.
RUN_SECONDS_MAX = 330
SSHD_PORT, DELAYED_SSH_PORT, ACCESS_PORT, DELAYED_ACCESS_PORT = 2200, 2222, 7443, 17443
HOME = Path.home()

# They run in this order, in the project's directory. {p} is its name, and {away} a node that is not its home.
DEPLOYMENTS = [
    ("up, first", "muster up"),
    ("up, unchanged", "muster up"),
    ("up --dry-run", "VERSION=2 muster up --dry-run"),
    ("up, all changed", "VERSION=2 muster up"),
    ("stack rollback", "muster stack rollback {p}"),
]
COMMANDS = [
    ("status", "muster status || [ $? = 1 ]"),
    ("ps", "muster ps"),
    ("service ls", "muster service ls"),
    ("service inspect, all", "muster service inspect {services}"),
    ("stack ps", "muster stack ps {p}"),
    ("stack history", "muster stack history {p}"),
    ("node ls", "muster node ls"),
    ("route ls", "muster route ls"),
    ("volume ls", "muster volume ls"),
    ("cluster check", "muster cluster check || [ $? = 1 ]"),
    ("audit", "muster audit"),
    ("events", "muster events --since 1m --until 0s"),
    ("logs", "muster logs"),
    ("stats", "muster stats --no-stream"),
    ("exec", "muster exec s0 true"),
    ("run", "muster run --rm --no-tty s1 true"),
    ("cp, in", "muster cp data s0:/data/file"),
    ("cp, out", "muster cp s0:/data/file copy"),
    ("image push", "muster image push --archive image.tar {p}:1"),
    ("secret create", "muster secret create {p}-key compose.yml"),
    ("service scale", "muster service scale {p}_s1=2"),
    ("stack backup", "muster stack backup {p}"),
    ("stack restore", "muster stack restore {p} --yes"),
    ("volume export", "muster volume export {p}_data --output export.tar"),
    ("stack move", "muster stack move {p} --to {away}"),
    ("restart", "muster restart"),
    ("stop", "muster stop"),
    ("start", "muster start"),
]
DOCKER_COMMANDS = [
    ("service ls", "docker service ls"),
    ("service inspect, all", "docker service inspect {services}"),
    ("stack ps", "docker stack ps {p}"),
    ("ps", "docker ps"),
    ("node ls", "docker node ls"),
    ("volume ls", "docker volume ls"),
    ("logs", "docker service logs {p}_s0"),
    ("service scale", "docker service scale --detach {p}_s1=2"),
]
PAGES = [
    ("status", "/"),
    ("service ls", "/services"),
    ("stack ps", "/stacks/{p}"),
    ("node ls", "/nodes"),
    ("route ls", "/routes"),
    ("volume ls", "/volumes"),
    ("cluster check", "/check"),
    ("audit", "/audit"),
    ("events", "/events"),
]

began = time.monotonic()
# For each feature, the seconds or a word, by interface and size.
figures = {}


async def forward(reader, writer):
    """Passes each chunk on after half a round trip. The rate has no limit."""
    queue = asyncio.Queue()

    async def deliver():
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
        while chunk := await reader.read(1 << 20):
            queue.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, chunk))
    queue.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, b""))
    await delivery


def start_relay(port, host, target_port):
    async def relay(client_reader, client_writer):
        # TCP's own handshake.
        await asyncio.sleep(ROUND_TRIP_SECONDS)
        with contextlib.closing(client_writer), contextlib.suppress(OSError):
            server_reader, server_writer = await asyncio.open_connection(host, target_port, limit=1 << 20)
            with contextlib.closing(server_writer):
                await asyncio.gather(forward(client_reader, server_writer), forward(server_reader, client_writer))

    async def serve():
        server = await asyncio.start_server(relay, "127.0.0.1", port, limit=1 << 20)
        await server.serve_forever()

    threading.Thread(target=lambda: asyncio.run(serve()), daemon=True).start()


def shell(line, environment=None, directory=HOME):
    return subprocess.run(
        ["timeout", str(STEP_SECONDS_MAX), "bash", "-ec", line],
        cwd=directory,
        env=os.environ | (environment or {}),
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )


def open_ssh():
    """Test hosts share their file system, so an sshd on this host reaches the manager's socket."""
    made = shell("""mkdir -p /run/sshd
        ssh-keygen -qN '' -t ed25519 -f host_key; ssh-keygen -qN '' -t ed25519 -f user_key
        echo "* $(<host_key.pub)" >known""")
    assert made.returncode == 0, made.stderr
    wrapper = HOME / "ssh"
    options = f"-F none -i {HOME}/user_key -oUserKnownHostsFile={HOME}/known -oBatchMode=yes"
    wrapper.write_text(f'#!/bin/sh\nexec /usr/bin/ssh {options} "$@"\n')
    wrapper.chmod(0o755)
    server = subprocess.Popen([
        "/usr/sbin/sshd", "-D", "-f", "/dev/null", "-E", f"{HOME}/sshd.log", "-h", f"{HOME}/host_key",
        f"-oListenAddress=127.0.0.1:{SSHD_PORT}", f"-oAuthorizedKeysFile={HOME}/user_key.pub",
        "-oStrictModes=no", "-oPidFile=none", "-oUsePAM=yes",
        "-o", f"SetEnv=PATH={HOME} HOME={HOME} MUSTER_HOST={os.environ['SOCKET0']}",
    ])
    atexit.register(server.kill)
    start_relay(DELAYED_SSH_PORT, "127.0.0.1", SSHD_PORT)
    return reachable({"MUSTER_HOST": f"ssh://root@127.0.0.1:{DELAYED_SSH_PORT}"})


def open_tls():
    muster(f"cluster update --access-port {ACCESS_PORT}")
    token = muster("token create bench --role admin")
    start_relay(DELAYED_ACCESS_PORT, os.environ["HOST0"], ACCESS_PORT)
    return reachable({"MUSTER_HOST": f"https://127.0.0.1:{DELAYED_ACCESS_PORT}", "MUSTER_TOKEN": token})


def reachable(environment):
    until(
        lambda: shell("muster node ls", environment).returncode == 0,
        lambda: shell("muster node ls", environment).stderr,
    )
    return environment


def archive(files):
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def image_archive(name, size):
    """Returns an image with one layer for every two megabytes."""
    layers = {f"{number}.tar": archive({str(number): os.urandom(2 << 20)}) for number in range(size // 2)}
    digests = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers.values()]
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    config = {"os": "linux", "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": digests}}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": list(layers)}]
    documents = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return archive(layers | documents)


class Project:
    """Its services have no monitor window, and the first has a volume and a route."""

    def __init__(self, interface, size):
        self.name = f"{interface}{size}"
        self.size = size
        self.directory = HOME / self.name
        self.directory.mkdir()
        service = {
            "image": "app:1",
            "restart": "always",
            "command": ["sh", "-c", f"seq {LOG_LINES}; exec serve"],
            "environment": {"VERSION": "${VERSION:-1}"},
            "healthcheck": {"test": ["CMD", "true"]},
            "deploy": {"update_config": {"monitor": "1ms"}, "rollback_config": {"monitor": "1ms"}},
        }
        services = {f"s{number}": service for number in range(size)}
        routes = [f"{self.name}.test:80,tls=off"]
        services["s0"] = service | {"volumes": ["data:/data"], "x-muster": {"routes": routes}}
        file = {"services": services, "volumes": {"data": {}}}
        (self.directory / "compose.yml").write_text(json.dumps(file, indent=1))
        (self.directory / "data").write_bytes(os.urandom(size << 20))
        (self.directory / "image.tar").write_bytes(image_archive(f"{self.name}:1", size))

    def fill(self, line):
        away = ""
        if "{away}" in line:
            home = muster(f"volume inspect -f {{{{.NodeID}}}} {self.name}_data", check=False)
            away = next(node for node in muster("node ls -q").split() if not home.startswith(node))
        services = " ".join(f"{self.name}_s{number}" for number in range(self.size))
        return line.format(p=self.name, services=services, away=away)

    def run(self, line, environment=None):
        done = shell(line, environment, self.directory)
        if done.returncode != 0:
            raise RuntimeError(f"{line}: exit code {done.returncode}: {done.stderr[-600:]}")


def measure(feature, interface, size, action):
    cells = figures.setdefault(feature, {})
    start = time.monotonic()
    if start - began > RUN_SECONDS_MAX:
        cells[interface, size] = "left"
        return
    try:
        action()
        cells[interface, size] = time.monotonic() - start
    except Exception as error:
        cells[interface, size] = "failed"
        print(f"{feature} through {interface}: {error}", file=sys.stderr)


def time_commands(project, interface, steps, environment):
    for feature, template in steps:
        line = project.fill(template)
        measure(feature, interface, project.size, lambda: project.run(line, environment))


def time_pages(project):
    """Each page is timed from its address until it is live. The browser runs only meanwhile, so it slows no command."""
    browser = Browser()
    browser.get(local_link())
    browser.one("main")
    for feature, template in PAGES:
        path = project.fill(template)
        measure(feature, "dashboard", project.size, lambda: browser.visit(path))
    atexit.unregister(browser.quit)
    browser.quit()


def time_project(interface, size, environment):
    """Docker's API and the dashboard use the project of the interface `host`."""
    project = Project(interface, size)
    is_timed = interface in INTERFACES
    if is_timed:
        time_commands(project, interface, DEPLOYMENTS, environment)
    else:
        project.run("muster up")
    if interface == "host" and "dashboard" in INTERFACES:
        time_pages(project)
    if interface == "host" and "docker" in INTERFACES:
        socket = Path(os.environ["SOCKET0"]).with_name("docker.sock")
        time_commands(project, "docker", DOCKER_COMMANDS, {"DOCKER_HOST": f"unix://{socket}"})
        muster(f"service scale {project.name}_s1=1", check=False)
    if is_timed:
        time_commands(project, interface, [*COMMANDS, ("stack rm", "muster stack rm {p}")], environment)
    muster(f"stack rm {project.name}", check=False)
    print(f"{project.name} is done after {time.monotonic() - began:.0f} s", file=sys.stderr)


def shown(cell):
    return f"{cell:.2f}" if isinstance(cell, float) else cell


def print_table():
    print(f"Seconds with {SMALL} / {LARGE} services. ssh and tls have a round trip of {ROUND_TRIP_SECONDS} s.\n")
    print(f"| Feature | {' | '.join(INTERFACES)} |")
    print("|---" * (len(INTERFACES) + 1) + "|")
    for feature, cells in figures.items():
        row = [feature]
        for interface in INTERFACES:
            pair = [shown(cells[interface, size]) for size in (SMALL, LARGE) if (interface, size) in cells]
            row.append(" / ".join(pair))
        print(f"| {' | '.join(row)} |")


def main():
    (HOME / "store").mkdir()
    muster(f"backup-store add nas {HOME}/store --schedule @yearly")
    environments = {}
    if {"host", "docker", "dashboard"} & set(INTERFACES):
        environments["host"] = {}
    if "ssh" in INTERFACES:
        environments["ssh"] = open_ssh()
    if "tls" in INTERFACES:
        environments["tls"] = open_tls()
    try:
        for size in (SMALL, LARGE):
            for interface, environment in environments.items():
                time_project(interface, size, environment)
    finally:
        print_table()
    return all(isinstance(cell, float) for cells in figures.values() for cell in cells.values())


sys.exit(0 if main() else 1)
