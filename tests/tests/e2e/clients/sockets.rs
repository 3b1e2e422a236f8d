//! The socket for reading, and requests that are broken before any route inspects them.

use std::{
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
};

use muster_lab::wait;
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
};
use serde_json::Value;

use super::{docker_socket, http};

fn connect(socket: &Path) -> UnixStream {
    wait::until("the daemon to listen", || UnixStream::connect(socket))
}

/// Sends a request whose header announces `length` bytes. Returns the status and the message.
fn rejection(socket: &Path, request: &str, length: usize, body: &[u8]) -> (String, String) {
    let mut stream = connect(socket);
    let head = format!("{request} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    // The daemon may respond and close before it has read everything.
    let _ = stream.write_all(&[head.as_bytes(), body].concat());
    if body.len() < length {
        stream.shutdown(Shutdown::Write).expect("a connection");
    }
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8(response).expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    let body: Value = serde_json::from_str(body).expect("JSON");
    let status = head.split(' ').nth(1).expect("a status");
    let message = body["message"].as_str().expect("a message");
    (status.to_owned(), message.to_owned())
}

#[muster_lab::test(gate)]
fn broken_requests_get_dockers_errors_and_change_nothing() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let socket = docker_socket(&daemon);
    let spec = br#"{"Name":"web","TaskTemplate":{"ContainerSpec":{"Image":"web:1"}}}"#;
    let large = [&spec[..], &[b' '; 5 << 20]].concat();
    let create = "POST /v1.41/services/create";
    for (request, length, body, status, words) in [
        ("GET /v1.41/nothing", 0, &[][..], "404", "page not found"),
        ("PUT /v1.41/services", 0, &[], "404", "page not found"),
        ("GET /v2.0/services", 0, &[], "400", "is too new"),
        ("GET /v1.12/services", 0, &[], "400", "is too old"),
        (create, spec.len() + 1, spec, "400", "is incomplete"),
        (create, large.len(), &large, "413", "is larger than"),
    ] {
        let (found, message) = rejection(&socket, request, length, body);
        let is_right = found == status && message.contains(words);
        assert!(is_right, "{request}: {found} {message}");
    }
    assert_eq!(daemon.ok(&["service", "ls", "--quiet"]), "");
}

#[muster_lab::test(gate)]
fn the_socket_for_reading_changes_nothing_and_shows_no_tokens() {
    let mut daemon = Daemon::cluster(binary(), Engine::Sim);
    daemon.ok(&["service", "create", "--quiet", "--name", "web", "web:1"]);
    let socket = daemon.dir.join("named/docker.sock");
    daemon.stop();
    daemon.add_flag(&format!("--api-read-only-socket={}", socket.display()));
    daemon.restart();
    daemon.wait_running("web", 1);

    let get = |path: &str| http::get(connect(&socket), path);
    let listed = &get("/v1.41/tasks")[0];
    let id = listed["ID"].as_str().expect("a task");
    let task = get(&format!("/v1.41/tasks/{id}"));
    assert_eq!(
        (&task["ID"], &task["Spec"]),
        (&listed["ID"], &listed["Spec"])
    );

    let full = http::get(connect(&docker_socket(&daemon)), "/v1.41/swarm");
    assert!(full.to_string().contains("MST-1-"), "{full}");
    assert!(!get("/v1.41/swarm").to_string().contains("MST-1-"));
    for request in ["DELETE /v1.41/services/web", "GET /v1.41/swarm/unlockkey"] {
        assert_eq!(rejection(&socket, request, 0, &[]).0, "403", "{request}");
    }
    assert_eq!(get("/v1.41/services")[0]["Spec"]["Name"], "web");
}
