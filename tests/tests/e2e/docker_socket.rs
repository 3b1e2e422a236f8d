//! Mounts of Docker's socket, on a manager and on a worker.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
};

use muster_tests::{
    binary,
    cluster::Cluster,
    engine::{self, Images, inside::ContainerProcess},
};

/// Returns the status code and the whole response.
fn request(socket: &Path, line: &str) -> (u16, String) {
    let mut stream = UnixStream::connect(socket).expect("the container has a socket");
    write!(stream, "{line} HTTP/1.0\r\n\r\n").expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let status = response.split(' ').nth(1).expect("a status line");
    (status.parse().expect("a status"), response)
}

#[muster_lab::test(full(embedded, docker))]
fn a_mount_of_dockers_socket_is_the_api_of_the_tasks_node() {
    let images = Images::make(&["1.0.0"]);
    let cluster = Cluster::local(binary(), &engine::real(), 1, 1);
    cluster.wait_ready(0);
    let manager = &cluster[0];
    let line = format!(
        "service create --quiet --name tool --mode global \
         --mount type=bind,source=/var/run/docker.sock,target=/docker.sock,readonly \
         --mount type=bind,source=/run/muster/read-only/docker.sock,target=/reading.sock {}",
        images.name("1.0.0")
    );
    manager.ok(&line.split_whitespace().collect::<Vec<_>>());
    manager.wait_running("tool", 2);
    let inspected = manager.ok(&["service", "inspect", "tool"]);
    assert!(inspected.contains("/var/run/docker.sock"), "{inspected}");

    let mut services = Vec::new();
    for container in engine::containers(&manager.cluster_id()) {
        let inside = ContainerProcess::of(&container.id).expect("the container runs");
        let full = inside.file("/docker.sock");
        let reading = inside.file("/reading.sock");
        let itself = format!("GET /containers/{}/json", container.id);
        for line in [itself.as_str(), "GET /networks", "GET /events?until=1"] {
            for socket in [&full, &reading] {
                let (status, response) = request(socket, line);
                assert_eq!(status, 200, "{line}: {response}");
            }
        }
        let removal = "DELETE /volumes/muster-test-no-such-volume";
        assert_eq!(request(&full, removal).0, 404);
        assert_eq!(request(&reading, removal).0, 403);
        let (status, response) = request(&full, "GET /services");
        services.push((status, response.contains(r#""Name":"tool""#)));
    }
    services.sort_unstable();
    assert_eq!(services, [(200, true), (503, false)], "manager and worker");
}
