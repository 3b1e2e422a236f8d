//! Docker's API of the embedded engine, as monitors, log viewers and provisioning tools use it.

use std::process::Command;

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
};

/// Runs a script with `client`, which is docker-py on the socket of a new cluster. `web` is the container of a
/// service with a health check and the volume `data`.
fn python(script: &str) {
    const BEGINNING: &str = r#"
import docker, json, sys, time
client = docker.APIClient(base_url="unix://" + sys.argv[1], version="1.41", timeout=90)
web = client.containers()[0]["Id"]
def status(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except docker.errors.APIError as error:
        return error.status_code
"#;
    require!(busybox::present());
    require!(require::command(&[
        "/usr/bin/python3",
        "-c",
        "import docker"
    ]));
    let lab = BusyboxCluster::make(binary(), 1);
    let flags = "--health-interval 1s --health-retries 1 --mount source=data,target=/data --init --health-cmd";
    lab.create_with(
        "web",
        flags,
        &[
            "test ! -e /tmp/sick",
            &lab.image,
            "sh",
            "-c",
            "mkfifo /tmp/lines; echo first; cat /tmp/lines; sleep 1000",
        ],
    );
    let mut python = Command::new("/usr/bin/python3");
    python
        .args(["-c", &format!("{BEGINNING}{script}")])
        .arg(lab.cluster[0].socket().with_file_name("docker.sock"));
    let output = python.output().expect("python runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[muster_lab::test(full(embedded))]
fn output_of_short_commands_reaches_a_client_that_reads_the_header_late() {
    python(
        r#"
import http.client
begin = http.client.HTTPResponse.begin
def late(response):
    time.sleep(0.3)
    begin(response)
http.client.HTTPResponse.begin = late
for _ in range(3):
    assert client.exec_start(client.exec_create(web, "echo hello")) == b"hello\n"
"#,
    );
}

#[muster_lab::test(full(embedded))]
fn containers_show_their_health_and_have_events() {
    python(
        r#"
shown = client.inspect_container(web)
assert shown["State"]["Health"]["Status"] == "healthy", shown
assert shown["Config"]["Healthcheck"]["Test"][0] == "CMD-SHELL", shown
assert client.containers(filters={"health": "healthy", "is-task": "true"})[0]["Status"].endswith("(healthy)")
assert client.containers(filters={"health": "none"}) == []
events = client.events(since=1, decode=True, filters={"type": "container", "container": web})
client.exec_start(client.exec_create(web, "touch /tmp/sick"))
actions = []
for event in events:
    actions.append(event["Action"])
    if event["Action"] == "die":
        break
assert actions == ["create", "start", "health_status: healthy", "health_status: unhealthy", "kill", "die"], actions
assert event["Actor"]["Attributes"]["exitCode"] == "143" and event["Actor"]["Attributes"]["name"].startswith("web.1."), event
"#,
    );
}

#[muster_lab::test(full(embedded))]
fn logs_stop_at_a_time() {
    python(
        r#"
import calendar
lines = client.logs(web, stream=True, follow=True, timestamps=True)
first = b""
while b"first" not in first:
    first += next(lines)
client.exec_start(client.exec_create(web, "sh -c 'echo second >/tmp/lines'"))
while b"second" not in first:
    first += next(lines)
stamp = first.decode().split()[0]
after_first = calendar.timegm(time.strptime(stamp[:19], "%Y-%m-%dT%H:%M:%S")) + float(stamp[19:-1]) + 0.001
response = client.get(client._url("/containers/{0}/logs", web), params={"stdout": 1, "follow": 1, "until": "%.6f" % after_first})
assert response.content[8:] == b"first\n", response.content
"#,
    );
}

#[muster_lab::test(full(embedded))]
fn volumes_containers_and_images_are_created_and_removed() {
    python(
        r#"
assert client.create_volume("spare", labels={"team": "a"})["Labels"] == {"team": "a"}
client.create_volume("kept", labels={"keep": ""})
assert status(client.create_volume, "../a") == 400
assert status(client.remove_volume, "data") == 409
assert status(client.remove_volume, "missing") == 404
assert client.prune_volumes(filters={"label!": "keep"})["VolumesDeleted"] == []
client.remove_volume("spare")
client.exec_start(client.exec_create(web, "sh -c 'echo 123 >/data/file'"))
usage = client.get(client.base_url + "/v1.52/system/df").json()["VolumeUsage"]
assert (usage["TotalCount"], usage["ActiveCount"], usage["TotalSize"]) == (2, 1, 4), usage
client.exec_start(client.exec_create(web, "dd if=/dev/urandom of=/file bs=1M count=8"))
assert client.containers(size=True)[0]["SizeRw"] >= 8 << 20 and "SizeRw" not in client.containers()[0]
assert client.df()["Containers"][0]["SizeRw"] >= 8 << 20
assert not client.prune_images(filters={"until": "24h", "dangling": False, "label": "name=none"})["ImagesDeleted"]

assert status(client.remove_container, web) == 409
client.remove_service("web")
assert status(client.remove_container, web, force=True) in (None, 404)
assert status(client.remove_container, web, force=True) == 404
client.remove_volume("data")
assert [volume["Name"] for volume in client.volumes()["Volumes"]] == ["kept"]
"#,
    );
}
