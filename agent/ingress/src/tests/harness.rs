//! Test harness: a separate loopback network for each test, small servers on it, and a client with
//! minimal HTTP support.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use muster_types::{
    assignment::{Backend, IngressService},
    endpoint::{PortConfig, Protocol, PublishMode},
    id::{NodeId, ServiceId, TaskId},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Handle, Ingress,
    fake::{FakeNetwork, NodePresence},
};

pub(super) const PUBLISHED: u16 = 8000;
pub(super) const TARGET: u16 = 8080;
const SERVICE: ServiceId = ServiceId::from_bits(1);
pub(super) const HERE: NodeId = NodeId::from_bits(1);

/// Limit for each wait. All operations are fast, but the machine may be slow.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);

pub(super) fn task(n: u8) -> TaskId {
    TaskId::from_bits(u128::from(n))
}

/// A running ingress on 127.x.y.1. Its backends are at 127.x.y.n.
pub(super) struct TestIngress {
    pub(super) handle: Handle,
    node: NodeId,
    network: [u8; 3],
    shutdown: CancellationToken,
    running: JoinHandle<()>,
}

impl TestIngress {
    pub(super) fn start() -> Self {
        Self::on(network(), HERE, &Arc::default())
    }

    /// Starts the ingresses of several nodes. Each has its own network, and they can reach each
    /// other.
    pub(super) fn several(nodes: &Arc<FakeNetwork>, ids: &[NodeId]) -> Vec<Self> {
        let edge = |id: &NodeId| {
            let edge = Self::on(network(), *id, nodes);
            nodes.set(*id, NodePresence::Up(edge.handle.clone()));
            edge
        };
        ids.iter().map(edge).collect()
    }

    fn on(network: [u8; 3], node: NodeId, nodes: &Arc<FakeNetwork>) -> Self {
        let ingress = Ingress::new(Config {
            node,
            dial: nodes.seen_from(node),
            ips: vec![ip(network, 1)],
            removed_nodes: tokio::sync::watch::Sender::default().subscribe(),
            process: None,
        });
        let handle = ingress.handle();
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(ingress.run(shutdown.clone()));
        Self {
            handle,
            node,
            network,
            shutdown,
            running,
        }
    }

    pub(super) fn ip(&self, n: u8) -> IpAddr {
        ip(self.network, n)
    }

    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip(1), PUBLISHED)
    }

    /// Offers and lists these backends, all of them on this node.
    pub(super) fn publish(&self, backends: &[u8]) {
        backends.iter().for_each(|&n| self.offer(n));
        self.list(&backends.iter().map(|&n| (n, self.node)).collect::<Vec<_>>());
    }

    pub(super) fn offer(&self, n: u8) {
        self.handle.offer(task(n), SERVICE, self.ip(n), false);
    }

    /// Applies a managers' list with these backends.
    pub(super) fn list(&self, backends: &[(u8, NodeId)]) {
        let backends = backends.iter().map(|&(n, node_id)| Backend {
            task_id: task(n),
            node_id,
            address: self.ip(n),
            node_address: "node:7377".to_owned(),
        });
        self.handle.set(vec![IngressService {
            service_id: SERVICE,
            ports: [Protocol::Tcp, Protocol::Udp].map(port).into(),
            backends: backends.collect(),
            is_primary: false,
        }]);
    }

    pub(super) async fn serve(&self, n: u8, manners: ServerBehavior) -> Server {
        Server::start(SocketAddr::new(self.ip(n), TARGET), n, manners).await
    }

    pub(super) async fn connect(&self) -> Client {
        let begin = Instant::now();
        loop {
            match TcpStream::connect(self.address()).await {
                Ok(stream) => {
                    return Client {
                        stream,
                        read: Vec::new(),
                    };
                }
                Err(error) => assert!(begin.elapsed() < DEADLINE, "the port never opened: {error}"),
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    pub(super) async fn drained(&self, n: u8) {
        timeout(DEADLINE, self.handle.drain(task(n)))
            .await
            .expect("the drain finishes");
    }

    pub(super) async fn stop(self) {
        self.shutdown.cancel();
        timeout(DEADLINE, self.running)
            .await
            .expect("the ingress stops")
            .expect("and does not panic");
    }
}

fn port(protocol: Protocol) -> PortConfig {
    PortConfig {
        protocol,
        target: TARGET,
        published: PUBLISHED,
        mode: PublishMode::Ingress,
        host_ip: None,
    }
}

/// Returns a network that no other test has. A socket claims it until the process ends.
fn network() -> [u8; 3] {
    let process = u8::try_from(std::process::id() % 250).expect("a remainder of 250 fits") + 2;
    let claim = |network| std::net::UdpSocket::bind((ip(network, 254), PUBLISHED - 1));
    (1..=u8::MAX)
        .map(|third| [127, process, third])
        .find(|network| claim(*network).map(std::mem::forget).is_ok())
        .expect("a free network")
}

fn ip(network: [u8; 3], n: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(network[0], network[1], network[2], n))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerBehavior {
    Proper,
    /// Closes each connection after its first response, without announcing it.
    ClosesIdle,
    /// Serves the first request of a connection, and closes the connection at the second request.
    DiesOnSecond,
    /// Does not speak HTTP. Reads to EOF, then responds with the number of bytes.
    Counts,
}

/// A server that responds with its number. Dropping it closes all of its connections.
pub(super) struct Server {
    pub(super) requests: Arc<AtomicUsize>,
    /// `/gated` takes a permit before it responds.
    pub(super) gate: Arc<Semaphore>,
    accepting: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Server {
    async fn start(address: SocketAddr, n: u8, manners: ServerBehavior) -> Self {
        let listener = TcpListener::bind(address)
            .await
            .expect("a loopback address of our own is free");
        let requests = Arc::new(AtomicUsize::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let shared = (requests.clone(), gate.clone());
        let accepting = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let connection = Connection {
                    stream,
                    read: Vec::new(),
                    n,
                    shared: shared.clone(),
                };
                connections.spawn(connection.serve(manners));
            }
        });
        Self {
            requests,
            gate,
            accepting,
        }
    }

    pub(super) fn seen(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

struct Connection {
    stream: TcpStream,
    read: Vec<u8>,
    n: u8,
    shared: (Arc<AtomicUsize>, Arc<Semaphore>),
}

impl Connection {
    /// Serves requests until an error. The client's side of the test notices errors.
    async fn serve(mut self, manners: ServerBehavior) -> Option<()> {
        if manners == ServerBehavior::Counts {
            let mut all = Vec::new();
            self.stream.read_to_end(&mut all).await.ok()?;
            return self
                .stream
                .write_all(format!("{} bytes", all.len()).as_bytes())
                .await
                .ok();
        }
        for count in 1.. {
            let head = until(&mut self.stream, &mut self.read, b"\r\n\r\n").await?;
            if manners == ServerBehavior::DiesOnSecond && count == 2 {
                return None;
            }
            let body = exactly(&mut self.stream, &mut self.read, length(&head)).await?;
            self.shared.0.fetch_add(1, Ordering::SeqCst);
            self.respond(&head, &body).await?;
            if manners == ServerBehavior::ClosesIdle {
                return None;
            }
        }
        None
    }

    async fn respond(&mut self, head: &str, body: &[u8]) -> Option<()> {
        let mut words = head.split_ascii_whitespace();
        let method = words.next()?;
        let path = words.next()?;
        let text = match path.split_once('/')?.1 {
            "chunked" => {
                let chunks = format!(
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
                    self.n
                );
                return self.stream.write_all(chunks.as_bytes()).await.ok();
            }
            "upgrade" => {
                self.stream
                    .write_all(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: echo\r\n\r\n")
                    .await
                    .ok()?;
                let (mut from, mut to) = self.stream.split();
                return tokio::io::copy(&mut from, &mut to).await.ok().map(drop);
            }
            "gated" => {
                self.shared.1.acquire().await.ok()?.forget();
                self.n.to_string().into_bytes()
            }
            "echo" => body.to_vec(),
            _ => self.n.to_string().into_bytes(),
        };
        let start = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", text.len());
        self.stream.write_all(start.as_bytes()).await.ok()?;
        if method == "HEAD" {
            Some(())
        } else {
            self.stream.write_all(&text).await.ok()
        }
    }
}

pub(super) struct Client {
    pub(super) stream: TcpStream,
    read: Vec<u8>,
}

impl Client {
    pub(super) async fn new(address: SocketAddr) -> Self {
        Self {
            stream: TcpStream::connect(address).await.expect("the port is open"),
            read: Vec::new(),
        }
    }

    pub(super) async fn get(&mut self, path: &str) -> Option<String> {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
            .await;
        self.response().await
    }

    pub(super) async fn send(&mut self, text: &str) {
        self.stream
            .write_all(text.as_bytes())
            .await
            .expect("the ingress takes it");
    }

    /// Returns the body of the next response, or None if the connection closes.
    pub(super) async fn response(&mut self) -> Option<String> {
        let head = self.head().await?;
        let body = if head.contains("chunked") {
            let text = until(&mut self.stream, &mut self.read, b"0\r\n\r\n").await?;
            text.split("\r\n").nth(1)?.to_owned().into_bytes()
        } else {
            timeout(
                DEADLINE,
                exactly(&mut self.stream, &mut self.read, length(&head)),
            )
            .await
            .expect("in time")?
        };
        Some(String::from_utf8(body).expect("text"))
    }

    pub(super) async fn head(&mut self) -> Option<String> {
        timeout(
            DEADLINE,
            until(&mut self.stream, &mut self.read, b"\r\n\r\n"),
        )
        .await
        .expect("a response in time")
    }
}

fn length(head: &str) -> usize {
    let field = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    field.map_or(0, |value| value.parse().expect("a number"))
}

async fn more(stream: &mut TcpStream, read: &mut Vec<u8>) -> Option<()> {
    match stream.read_buf(read).await {
        Ok(0) | Err(_) => None,
        Ok(_) => Some(()),
    }
}

async fn until(stream: &mut TcpStream, read: &mut Vec<u8>, end: &[u8]) -> Option<String> {
    loop {
        if let Some(at) = read.windows(end.len()).position(|window| window == end) {
            let rest = read.split_off(at + end.len());
            return String::from_utf8(std::mem::replace(read, rest)).ok();
        }
        more(stream, read).await?;
    }
}

async fn exactly(stream: &mut TcpStream, read: &mut Vec<u8>, length: usize) -> Option<Vec<u8>> {
    while read.len() < length {
        more(stream, read).await?;
    }
    let rest = read.split_off(length);
    Some(std::mem::replace(read, rest))
}
