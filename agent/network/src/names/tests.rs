//! The DNS servers with real sockets. Each test has addresses of its own, so tests can use the
//! same port, even in two processes.

use std::{net::SocketAddr, path::Path, sync::Arc};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{RData, Record, RecordType, rdata::A},
};
use tempfile::TempDir;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::mpsc,
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use super::{
    CONNECTIONS_MAX, DnsPorts, DnsServer, FORWARDED_MAX,
    fixture::{at, bytes, data, ip, local, message, network, query, service, view},
    frame,
    socket::{Sockets, converse},
};
use crate::View;

/// Port of the DNS servers under test, and of those that they query.
const OWN: u16 = 15_353;
const FORWARD: u16 = 15_354;

/// A node with one network. Its addresses begin with 127, a number of this process, and `net`.
struct Node {
    net: u8,
    names: DnsServer,
    shutdown: CancellationToken,
    run: JoinHandle<()>,
    dir: TempDir,
}

impl Node {
    fn start(net: u8) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = DnsPorts {
            own: OWN,
            forward: FORWARD,
        };
        let names = DnsServer::with_ports(dir.path().join("resolv.conf"), ports);
        let shutdown = CancellationToken::new();
        let running = names.clone();
        let stop = shutdown.clone();
        Self {
            net,
            names,
            shutdown,
            run: tokio::spawn(async move { running.run(stop).await }),
            dir,
        }
    }

    fn address(&self, last: u8) -> String {
        let process = 1 + std::process::id() % 250;
        format!("127.{process}.{}.{last}", self.net)
    }

    fn gateway(&self) -> SocketAddr {
        (ip(&self.address(1)), OWN).into()
    }

    /// Returns a view with task 10, and service `db` with this virtual address.
    fn view(&self, virtual_address: u8) -> View {
        let mut view = view();
        view.networks = vec![network(1, &self.address(1))];
        let virtual_address = self.address(virtual_address);
        view.services = vec![service(1, &["db"], Some(&virtual_address), &[])];
        view.tasks = vec![local(10, &[at(1, &self.address(10))], &[])];
        view
    }

    /// Applies a view, and waits until the DNS server responds.
    async fn set(&self, view: View) {
        self.names.set(Arc::new(view));
        while TcpStream::connect(self.gateway()).await.is_err() {
            tokio::task::yield_now().await;
        }
    }

    fn use_servers(&self, servers: &[u8]) {
        let line = |last: &u8| format!("nameserver {}\n", self.address(*last));
        let text: String = servers.iter().map(line).collect();
        write(self.dir.path(), &text);
    }

    async fn udp(&self, query: &Message) -> Message {
        let socket = self.client().await;
        socket.send(&bytes(query)).await.expect("sent");
        receive(&socket).await
    }

    /// Returns a socket of task 10 that is connected to its DNS server.
    async fn client(&self) -> UdpSocket {
        let socket = UdpSocket::bind((ip(&self.address(10)), 0)).await;
        let socket = socket.expect("a socket");
        socket.connect(self.gateway()).await.expect("connected");
        socket
    }

    async fn connect(&self) -> TcpStream {
        let socket = TcpSocket::new_v4().expect("a socket");
        let own = (ip(&self.address(10)), 0).into();
        socket.bind(own).expect("an address");
        socket.connect(self.gateway()).await.expect("connected")
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.run.await.expect("no panic");
    }
}

fn write(dir: &Path, text: &str) {
    std::fs::write(dir.join("resolv.conf"), text).expect("written");
}

async fn receive(socket: &UdpSocket) -> Message {
    let mut buffer = vec![0; 65_536];
    let length = socket.recv(&mut buffer).await.expect("a response");
    message(&buffer[..length])
}

async fn tcp(stream: &mut TcpStream, query: &Message) -> Message {
    frame::write(stream, &bytes(query)).await.expect("sent");
    message(&frame::read(stream).await.expect("a response"))
}

fn response_to(query: &Message, address: &str) -> Message {
    let mut response = query.clone().into_response();
    let name = query.queries[0].name.clone();
    response.add_answer(Record::from_rdata(name, 300, RData::A(A(ip(address)))));
    response
}

fn failed(query: &Message, code: ResponseCode) -> Message {
    let mut response = query.clone().into_response();
    response.metadata.response_code = code;
    response
}

/// Starts another DNS server, which sends what `responses` returns. The receiver gets the queries.
async fn upstream(
    address: &str,
    responses: impl Fn(&Message) -> Vec<Message> + Send + 'static,
) -> mpsc::UnboundedReceiver<Message> {
    let socket = UdpSocket::bind((ip(address), FORWARD)).await.expect("free");
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let query = message(&buffer[..length]);
            for response in responses(&query) {
                socket.send_to(&bytes(&response), from).await.expect("sent");
            }
            let _closed = sender.send(query);
        }
    });
    receiver
}

#[tokio::test]
async fn a_change_counts_from_the_next_query() {
    let node = Node::start(1);
    node.set(node.view(200)).await;
    let request = query("db", RecordType::A);
    assert_eq!(data(&node.udp(&request).await), [node.address(200)]);
    node.names.set(Arc::new(node.view(201)));
    assert_eq!(data(&node.udp(&request).await), [node.address(201)]);
    node.stop().await;
}

#[tokio::test]
async fn a_connection_takes_several_queries() {
    let node = Node::start(2);
    node.set(node.view(200)).await;
    let mut stream = node.connect().await;
    for _ in 0..3 {
        let response = tcp(&mut stream, &query("db", RecordType::A)).await;
        assert_eq!(data(&response), [node.address(200)]);
    }
    node.stop().await;
}

#[tokio::test]
async fn other_names_are_forwarded() {
    let node = Node::start(3);
    node.set(node.view(200)).await;
    let mut queries = upstream(&node.address(53), |query| {
        // Responses with another id or another question are not for this query.
        let mut other_id = response_to(query, "192.0.2.66");
        other_id.metadata.id = !query.id;
        let mut other_question = response_to(query, "192.0.2.67");
        other_question.queries = super::fixture::query("evil.", RecordType::A).queries;
        vec![other_id, other_question, response_to(query, "192.0.2.1")]
    })
    .await;
    node.use_servers(&[53]);
    let request = query("example.com.", RecordType::A);
    let response = node.udp(&request).await;
    assert_eq!(response, response_to(&request, "192.0.2.1"));
    let forwarded = queries.recv().await.expect("a query");
    assert_eq!(forwarded.queries, request.queries);
    node.stop().await;
}

#[tokio::test]
async fn the_second_server_is_queried_if_the_first_fails() {
    let node = Node::start(4);
    node.set(node.view(200)).await;
    let request = query("example.com.", RecordType::A);
    let _first = upstream(&node.address(53), |query| {
        vec![failed(query, ResponseCode::Refused)]
    })
    .await;
    let _second = upstream(&node.address(54), |query| {
        vec![response_to(query, "192.0.2.1")]
    })
    .await;
    let _silent = upstream(&node.address(55), |_query| Vec::new()).await;
    // No server has the address that ends with 56. The file is read again after each change.
    for first in [53, 55, 56] {
        node.use_servers(&[first, 54]);
        assert_eq!(data(&node.udp(&request).await), ["192.0.2.1"], "{first}");
    }
    node.use_servers(&[53, 56]);
    let response = node.udp(&request).await;
    assert_eq!(response, failed(&request, ResponseCode::Refused));
    node.stop().await;
}

/// The first server responds only after the second one was queried, which never responds.
#[tokio::test]
async fn the_late_response_of_an_earlier_server_counts() {
    let node = Node::start(31);
    node.set(node.view(200)).await;
    let slow = UdpSocket::bind((ip(&node.address(53)), FORWARD))
        .await
        .expect("free");
    let mut silent = upstream(&node.address(54), |_query| Vec::new()).await;
    node.use_servers(&[53, 54]);
    let respond = async {
        let mut buffer = vec![0; 512];
        let (length, from) = slow.recv_from(&mut buffer).await.expect("a query");
        silent.recv().await.expect("the same query");
        let response = response_to(&message(&buffer[..length]), "192.0.2.1");
        slow.send_to(&bytes(&response), from).await.expect("sent");
    };
    let request = query("example.com.", RecordType::A);
    let (response, ()) = tokio::join!(node.udp(&request), respond);
    assert_eq!(data(&response), ["192.0.2.1"]);
    node.stop().await;
}

#[tokio::test]
async fn without_a_server_other_names_fail() {
    let node = Node::start(5);
    node.set(node.view(200)).await;
    let request = query("example.com.", RecordType::A);
    let code = async || node.udp(&request).await.response_code;
    assert_eq!(code().await, ResponseCode::ServFail);
    // The node's own address is no server either: the query would come back.
    let mut queries = upstream(&node.address(1), |query| {
        vec![response_to(query, "192.0.2.1")]
    })
    .await;
    node.use_servers(&[1]);
    assert_eq!(code().await, ResponseCode::ServFail);
    assert!(queries.try_recv().is_err());
    node.stop().await;
}

#[tokio::test]
async fn queries_over_tcp_are_forwarded_over_tcp() {
    let node = Node::start(6);
    let mut view = node.view(200);
    view.tasks[0].name_servers = vec![ip(&node.address(53)).into()];
    node.set(view).await;
    let listener = TcpListener::bind((ip(&node.address(53)), FORWARD)).await;
    let listener = listener.expect("free");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let query = message(&frame::read(&mut stream).await.expect("a query"));
        let response = bytes(&response_to(&query, "192.0.2.1"));
        frame::write(&mut stream, &response).await.expect("sent");
    });
    let request = query("example.com.", RecordType::A);
    let response = tcp(&mut node.connect().await, &request).await;
    assert_eq!(response, response_to(&request, "192.0.2.1"));
    node.stop().await;
}

#[tokio::test]
async fn a_port_that_another_server_holds_is_reported_until_it_is_free() {
    let node = Node::start(7);
    let other = std::net::UdpSocket::bind((ip(&node.address(1)), OWN)).expect("free");
    let mut problems = node.names.problems();
    node.names.set(Arc::new(node.view(200)));
    let known = problems.wait_for(|problems| !problems.is_empty()).await;
    let known = known.expect("running").clone();
    let expected = format!(
        "names of network net1 cannot be served on {}: another process on this host holds port \
         {OWN} there; let it listen only on the addresses that it needs, or stop it",
        node.address(1)
    );
    assert_eq!(known, [expected]);
    drop(other);
    let free = problems.wait_for(Vec::is_empty).await.map(drop);
    free.expect("running");
    let response = node.udp(&query("db", RecordType::A)).await;
    assert_eq!(data(&response), [node.address(200)]);
    node.stop().await;
}

#[tokio::test]
async fn the_next_process_takes_over_without_a_gap() {
    let old = Node::start(8);
    let next = Node::start(8);
    old.set(old.view(200)).await;
    next.names.set(Arc::new(next.view(201)));
    let request = query("db", RecordType::A);
    // Both respond for a while. The kernel chooses by the port of the client.
    while data(&next.udp(&request).await) != [next.address(201)] {}
    old.stop().await;
    for _ in 0..20 {
        assert_eq!(data(&next.udp(&request).await), [next.address(201)]);
    }
    next.stop().await;
}

#[tokio::test]
async fn forwarded_queries_complete_before_shutdown() {
    let node = Node::start(9);
    node.set(node.view(200)).await;
    node.use_servers(&[53]);
    let server = UdpSocket::bind((ip(&node.address(53)), FORWARD)).await;
    let server = server.expect("free");
    let client = node.client().await;
    let request = query("example.com.", RecordType::A);
    client.send(&bytes(&request)).await.expect("sent");
    let mut buffer = vec![0; 65_536];
    let (length, from) = server.recv_from(&mut buffer).await.expect("a query");
    node.shutdown.cancel();
    let response = response_to(&message(&buffer[..length]), "192.0.2.1");
    server.send_to(&bytes(&response), from).await.expect("sent");
    assert_eq!(data(&receive(&client).await), ["192.0.2.1"]);
    node.stop().await;
}

#[tokio::test]
async fn a_removed_network_has_no_name_server() {
    let node = Node::start(10);
    node.set(node.view(200)).await;
    node.names.set(Arc::new(view()));
    while TcpStream::connect(node.gateway()).await.is_ok() {
        tokio::task::yield_now().await;
    }
    node.stop().await;
}

#[tokio::test]
async fn queries_above_the_limit_fail_at_once() {
    let node = Node::start(11);
    node.set(node.view(200)).await;
    let mut queries = upstream(&node.address(53), |query| {
        vec![response_to(query, "192.0.2.1")]
    })
    .await;
    node.use_servers(&[53]);
    let request = query("example.com.", RecordType::A);
    let limit = u32::try_from(FORWARDED_MAX).expect("small");
    let all = node.names.shared.forwarded.try_acquire_many(limit);
    let response = node.udp(&request).await;
    assert_eq!(response.response_code, ResponseCode::ServFail);
    assert!(queries.try_recv().is_err());
    drop(all);
    assert_eq!(data(&node.udp(&request).await), ["192.0.2.1"]);
    node.stop().await;
}

#[tokio::test]
async fn networks_without_clients_take_no_connections() {
    let node = Node::start(12);
    let other = Node::start(13);
    let all_but_one = u32::try_from(CONNECTIONS_MAX - 1).expect("small");
    let slots = node.names.shared.connections.clone();
    let _taken = slots.try_acquire_many_owned(all_but_one).expect("free");
    let mut view = node.view(200);
    view.networks.push(network(2, &other.address(1)));
    view.services
        .push(service(2, &["db"], Some("10.2.0.200"), &[]));
    node.set(view).await;
    let request = query("db", RecordType::A);
    let response = tcp(&mut node.connect().await, &request).await;
    assert_eq!(data(&response), [node.address(200)]);
    let response = tcp(&mut other.connect().await, &request).await;
    assert_eq!(data(&response), ["10.2.0.200"]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed() {
    let names = DnsServer::new("resolv.conf".into());
    let (mut client, server) = tokio::io::duplex(64);
    // A part of a message does not keep the connection open.
    client.write_all(&[0, 100, 1]).await.expect("sent");
    let stop = CancellationToken::new();
    let result = converse(server, at(1, "10.1.0.10"), 40_000, &names.shared, &stop).await;
    let error = result.expect_err("it has no complete query");
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn sockets_open_before_an_interface_has_the_address() {
    Sockets::open(ip("192.0.2.1"), OWN).expect("open");
}
