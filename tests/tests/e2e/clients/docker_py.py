"""Creates, changes and removes everything of a cluster. Needs three nodes and no services."""

import time

import docker
from docker import types

client = docker.from_env()


def wait(what, check):
    deadline = time.monotonic() + 90
    while not check():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)


def rejected(status, call):
    try:
        call()
    except docker.errors.APIError as error:
        assert error.response.status_code == status, error
        assert error.explanation, "no message"
    else:
        raise AssertionError(f"expected {status}")


assert client.ping()
assert client.info()["Swarm"]["ControlAvailable"]
nodes = client.nodes.list()
assert len(nodes) == 3, nodes
spec = nodes[0].attrs["Spec"]
spec["Labels"]["disk"] = "fast"
assert nodes[0].update(spec)
assert [node.id for node in client.nodes.list(filters={"node.label": "disk=fast"})] == [nodes[0].id]

events = client.events(decode=True, filters={"type": "service"})

network = client.networks.create("back", driver="overlay", attachable=True, labels={"team": "a"})
assert client.networks.list(names=["back"])[0].id == network.id
secret = client.secrets.create(name="password", data=b"hello", labels={"team": "a"})
config = client.configs.create(name="settings", data=b"level = info")
rejected(409, lambda: client.secrets.create(name="password", data=b"other"))

service = client.services.create(
    "alpine:3.10",
    ["sleep", "1000"],
    name="web",
    env=["LEVEL=info"],
    labels={"team": "a"},
    networks=["back"],
    mode=types.ServiceMode("replicated", 2),
    endpoint_spec=types.EndpointSpec(ports={18085: 80}),
    secrets=[types.SecretReference(secret.id, "password")],
    configs=[types.ConfigReference(config.id, "settings")],
    resources=types.Resources(mem_limit=64 << 20),
    update_config=types.UpdateConfig(parallelism=1, monitor=100_000_000),
    stop_grace_period=1_000_000_000,
)


def running():
    return [task for task in service.tasks({"desired-state": "running"}) if task["Status"]["State"] == "running"]


wait("two tasks", lambda: len(running()) == 2)
assert all(task["NetworksAttachments"] for task in running())
rejected(409, lambda: client.services.create("alpine:3.10", name="web"))
rejected(400, secret.remove)

# Reads the object, changes one field and writes everything back.
service.reload()
assert service.scale(3)
wait("three tasks", lambda: len(running()) == 3)
service.reload()
before = service.attrs["Spec"]
assert service.update(env=["LEVEL=debug"], fetch_current_spec=True)
service.reload()
after = service.attrs["Spec"]
assert after["TaskTemplate"]["ContainerSpec"].pop("Env") == ["LEVEL=debug"]
assert before["TaskTemplate"]["ContainerSpec"].pop("Env") == ["LEVEL=info"]
for spec in before, after:
    spec["TaskTemplate"].pop("ForceUpdate", None)
assert before == after, f"{before}\n{after}"
wait("the update", lambda: client.services.get("web").attrs["UpdateStatus"]["State"] == "completed")
service.reload()
old = service.version
assert service.force_update()
rejected(500, lambda: client.api.update_service("web", old, name="web", task_template=after["TaskTemplate"]))

assert service.remove()
rejected(404, lambda: client.services.get("web"))
wait("the secret to be free", lambda: secret.remove())
assert config.remove()
network.remove()
assert not client.secrets.list() and not client.configs.list()

actions = []
for event in events:
    assert event["Actor"]["Attributes"]["name"] == "web", event
    actions.append(event["Action"])
    if event["Action"] == "remove":
        break
assert actions[0] == "create" and "update" in actions, actions
