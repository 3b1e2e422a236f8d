//! Published ports with real containers on several hosts. The application sees the client's address,
//! wherever its task runs.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use muster_lab::require;
use muster_tests::{
    binary,
    site::{self, HostCluster},
};

const PUBLISHED: u16 = 8080;
/// Time after which a lost datagram is sent again, and the number of attempts.
const REPEAT: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 60;

/// Creates a service of the demo app with one task on the second host.
fn create(site: &HostCluster, name: &str, flags: &[&str]) {
    let place = format!("node.id=={}", site.cluster[1].node_id());
    site.create(name, &[&["--constraint", &place], flags].concat());
}

/// Returns the client's address as the app sees it, and as this process does.
fn who(server: SocketAddr) -> (String, String) {
    let mut stream = TcpStream::connect(server).expect("the port is open");
    stream
        .write_all(b"GET /who HTTP/1.1\r\nConnection: close\r\n\r\n")
        .expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let own = stream.local_addr().expect("an address").ip().to_string();
    (response.lines().last().unwrap_or_default().to_owned(), own)
}

/// The same over UDP.
fn who_udp(server: SocketAddr) -> (String, String) {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    // Replies from another address or port are dropped.
    socket.connect(server).expect("a route");
    socket.set_read_timeout(Some(REPEAT)).expect("a duration");
    let own = socket.local_addr().expect("an address").ip().to_string();
    let mut response = [0; 100];
    for _ in 0..ATTEMPTS {
        let _ = socket.send(b"?");
        if let Ok(length) = socket.recv(&mut response) {
            let seen = String::from_utf8_lossy(&response[..length]);
            return (seen.trim().to_owned(), own);
        }
    }
    panic!("{server} does not respond");
}

#[muster_lab::test(gate(embedded), full(docker))]
fn applications_see_the_addresses_of_their_clients() {
    require!(site::present());
    let site = HostCluster::make(binary(), 2, 1);
    site.cluster[0].ok(&["network", "create", "app"]);
    for (name, flags) in [
        ("plain", &["-p", "8080:8000", "-p", "8080:8000/udp"][..]),
        (
            "networked",
            &["-p", "8081:8000", "-p", "8081:8000/udp", "--network", "app"],
        ),
    ] {
        create(&site, name, flags);
    }
    for host in [0, 1] {
        for port in [PUBLISHED, PUBLISHED + 1] {
            let (seen, own) = who((site.hosts.address(host), port).into());
            assert_eq!(seen, own, "port {port} of host {host}");
            let (seen, own) = who_udp((site.hosts.address(host), port).into());
            assert_eq!(seen, own, "port {port}/udp of host {host}");
        }
    }

    // In host mode the engine publishes the port, here on one address of the task's host.
    let address = site.hosts.address(1);
    let port = format!("mode=host,published=8082,target=8000,protocol=udp,host_ip={address}");
    create(&site, "on-one-address", &["-p", &port]);
    let (seen, own) = who_udp((address, 8082).into());
    assert_eq!(seen, own);
    let shown = site.cluster[0].ok(&["service", "ls"]);
    assert!(shown.contains("*:8080->8000/udp"), "{shown}");
    assert!(
        shown.contains(&format!("{address}:8082->8000/udp")),
        "{shown}"
    );
}
