"""The figures of `bench features`: each feature once through each interface, with a small and a large project.

The environment comes from tests/src/laptop.rs. A step that fails is reported, and the others go on.
"""

import atexit
import hashlib
import io
import json
import os
import platform
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import feature_servers as servers
import feature_steps as steps
from browser import Browser, local_link, muster
from feature_servers import HOME, Environment

# The number of services, and of replicas, routes and tasks of a job. The files and the image have as many megabytes.
SMALL = int(sys.argv[1])
LARGE = 10 * SMALL
INTERFACES = sys.argv[2:]
LOG_LINES = 500
FILES_PER_MEGABYTE = 50
STEP_SECONDS_MAX = 15 * SMALL

# For each feature, the seconds by interface and size. A step that has failed has `None`.
figures: dict[str, dict[tuple[str, int], float | None]] = {}


def archive(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def image_archive(name: str, megabytes: int) -> bytes:
    """Returns an image with one layer for every two megabytes."""
    layers = {f"{number}.tar": archive({str(number): os.urandom(2 << 20)}) for number in range(megabytes // 2)}
    digests = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers.values()]
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    config = {"os": "linux", "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": digests}}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": list(layers)}]
    documents = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return archive(layers | documents)


class Project:
    """Its services have a health check, a route and no monitor window. The first has a volume."""

    def __init__(self, interface: str, size: int) -> None:
        self.name = f"{interface}{size}"
        self.size = size
        self.directory = HOME / self.name
        self.directory.mkdir()
        self.write_compose_files()
        (self.directory / "files").mkdir()
        for number in range(size * FILES_PER_MEGABYTE):
            (self.directory / f"files/{number}").write_bytes(os.urandom((1 << 20) // FILES_PER_MEGABYTE))
        (self.directory / "image.tar").write_bytes(image_archive(f"{self.name}:1", size))
        servers.make_certificate(self.directory / "own", f"DNS:own.{self.name}.test")
        # A later step would otherwise wait for these writes.
        os.sync()

    def write_compose_files(self) -> None:
        service = {
            "image": "app:1",
            "command": ["sh", "-c", f"seq {LOG_LINES}; exec serve"],
            "environment": {"VERSION": "${VERSION:-1}"},
            "healthcheck": {"test": ["CMD", "true"]},
            "deploy": {"update_config": {"monitor": "1ms"}, "rollback_config": {"monitor": "1ms"}},
        }
        keys = [f"s{number}" for number in range(self.size)]
        services = {
            key: service | {"restart": "always", "x-muster": {"routes": [f"{key}.{self.name}.test:80"]}} for key in keys
        }
        services["s0"]["volumes"] = ["data:/data"]
        files = {
            "compose.yml": {"services": services, "volumes": {"data": {}}},
            "standby.yml": {"x-muster": {"standby": {"every": "1s"}}},
            "stack.yml": {"version": "3.8", "services": dict.fromkeys(keys, service)},
        }
        for name, content in files.items():
            (self.directory / name).write_text(json.dumps(content, indent=1))

    def run(self, line: str, environment: Environment) -> None:
        names = " ".join(f"{self.name}_s{number}" for number in range(self.size))
        variables = {"P": self.name, "SIZE": str(self.size), "SERVICES": names}
        with subprocess.Popen(
            ["bash", "-ec", steps.FUNCTIONS + line],
            cwd=self.directory,
            env=os.environ | variables | environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        ) as shell:
            try:
                output, _ = shell.communicate(timeout=STEP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                os.killpg(shell.pid, signal.SIGKILL)
                output, _ = shell.communicate()
        if shell.returncode != 0:
            raise RuntimeError(f"{line}: exit code {shell.returncode}: {output[-600:]}")


def cpu_seconds() -> float:
    """Returns the CPU time of all hosts, which share one kernel."""
    user, nice, system, _idle, _io, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


def measure(feature: str, interface: str, size: int, action: Callable[[], object]) -> None:
    """Logs the CPU time too, which tells work from waits."""
    cpu_before = cpu_seconds()
    start = time.monotonic()
    seconds = None
    try:
        action()
        seconds = time.monotonic() - start
        outcome = f"{seconds:.2f} s, CPU {cpu_seconds() - cpu_before:.2f} s"
    except Exception as error:  # noqa: BLE001
        outcome = f"failed: {error}"
    print(f"{interface} {size}: {feature or 'preparation'}: {outcome}", file=sys.stderr)
    if feature or seconds is None:
        figures.setdefault(feature or "preparation", {})[interface, size] = seconds


def time_steps(project: Project, interface: str, lines: list[steps.Step], environment: Environment) -> None:
    for feature, line in lines:
        measure(feature, interface, project.size, partial(project.run, line, environment if feature else {}))


def time_dashboard(project: Project) -> None:
    """Times each page from its address until it is live. The browser runs only meanwhile, so it slows no command."""
    browser = Browser()

    def read_logs() -> None:
        browser.visit(f"/stacks/{project.name}/logs")
        browser.see(str(LOG_LINES), "#log")

    def start_shell() -> None:
        browser.visit(f"/services/{project.name}_s0/terminal")
        browser.one("#task option")
        browser.click("Start a shell")
        browser.see("#", "#screen")

    def scale() -> None:
        browser.visit(f"/services/{project.name}_s1")
        browser.click("Scale")
        browser.switch_to.active_element.send_keys("2")
        browser.see("=2", "dialog[open] #command")
        browser.one("#confirm:enabled").click()
        browser.see("2 of 2 tasks")

    try:
        browser.get(local_link())
        browser.one("main")
        for feature, path in steps.PAGES:
            measure(feature, "dashboard", project.size, partial(browser.visit, path.format(p=project.name)))
        for feature, action in [("logs", read_logs), ("exec", start_shell), ("service scale", scale)]:
            measure(feature, "dashboard", project.size, action)
    finally:
        atexit.unregister(browser.quit)
        browser.quit()
    muster(f"service scale {project.name}_s1=1")


def time_project(interface: str, size: int, environment: Environment) -> None:
    """Docker's API and the dashboard use the project of the interface `host`."""
    project = Project(interface, size)
    is_timed = interface in INTERFACES
    deployments = steps.DEPLOYMENTS if is_timed else [("", "muster up")]
    time_steps(project, interface, [*deployments, ("", "locate")], environment)
    if interface == "host" and "dashboard" in INTERFACES:
        measure("", "dashboard", size, partial(time_dashboard, project))
    if interface == "host" and "api" in INTERFACES:
        socket = Path(os.environ["SOCKET0"]).with_name("docker.sock")
        time_steps(project, "api", steps.API, {"DOCKER_HOST": f"unix://{socket}"})
    if not is_timed:
        time_steps(project, interface, [("", line) for _, line in steps.REMOVAL], environment)
        return
    cluster = steps.CLUSTER if interface == "host" else []
    time_steps(project, interface, steps.PROJECT + steps.DATA + steps.SERVICE + cluster + steps.REMOVAL, environment)


def time_compose(size: int) -> None:
    project = Project("compose", size)
    load = ("", 'docker -H "unix://$PEER" load -i ~/image.tar')
    time_steps(project, "compose", [load, *steps.COMPOSE], {"DOCKER_HOST": f"unix://{os.environ['PEER']}"})
    if "host" in INTERFACES:
        time_steps(project, "host", steps.IMPORT, {})


def cell(small: float | None, large: float | None) -> str:
    pair = " / ".join("failed" if seconds is None else f"{seconds:.2f}" for seconds in (small, large))
    return f"{pair} (×{large / small:.1f})" if small and large else pair


def print_table() -> None:
    print(f"Seconds with {SMALL} / {LARGE} services, and their ratio.", end=" ")
    print(f"ssh and tls have a round trip of {servers.ROUND_TRIP_SECONDS} s.\n")
    print(f"| Feature | {' | '.join(INTERFACES)} |")
    print("|---" * (len(INTERFACES) + 1) + "|")
    for feature, cells in figures.items():
        timed = {interface for interface, _ in cells}
        row = [
            cell(cells.get((interface, SMALL)), cells.get((interface, LARGE))) if interface in timed else ""
            for interface in INTERFACES
        ]
        print(f"| {feature} | {' | '.join(row)} |")


def prepare_cluster() -> None:
    os.environ.update(LAPTOP=servers.local_address(), ZONE=servers.ZONE)
    for number in range(3):
        record = json.loads(Path(os.environ[f"DATA{number}"], "member/node.json").read_text())
        os.environ[f"NODE{number}"] = record["node_id"]
        muster(f"node update --public-addr {os.environ[f'HOST{number}']} {record['node_id']}")
    muster("node update --availability pause self")
    (HOME / "backup.key").write_bytes(os.urandom(32))
    (HOME / "store").mkdir()
    muster(f"backup-store add nas {HOME}/store --schedule @yearly")
    # The first backup creates the repository, which would slow the first steps.
    muster("backup-store backup nas", check=False)
    servers.start_dns()
    servers.start_acme()
    servers.start_webhook()


def main() -> bool:
    prepare_cluster()
    environments: dict[str, Environment] = {}
    if "ssh" in INTERFACES:
        environments["ssh"] = servers.open_ssh()
    if "tls" in INTERFACES:
        environments["tls"] = servers.open_tls()
    # It comes last, because its steps replace the cluster's keys.
    if {"host", "api", "dashboard"} & set(INTERFACES):
        environments["host"] = {}
    try:
        for interface, environment in environments.items():
            for size in (SMALL, LARGE):
                time_project(interface, size, environment)
        if "compose" in INTERFACES:
            for size in (SMALL, LARGE):
                time_compose(size)
    finally:
        print_table()
    return all(seconds is not None for cells in figures.values() for seconds in cells.values())


sys.exit(0 if main() else 1)
