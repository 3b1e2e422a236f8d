//! Tests of published UDP ports, with one and with two nodes.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use muster_types::id::NodeId;
use tokio::{
    net::UdpSocket,
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::harness::{DEADLINE, HERE, TARGET, TestIngress, task};
use crate::fake::FakeNetwork;

const THERE: NodeId = NodeId::from_bits(2);
/// Time after which a lost datagram is sent again.
const REPEAT: Duration = Duration::from_millis(200);
/// Payload of the largest datagram that IPv4 allows, in bytes.
const LARGEST: usize = 65_507;

/// Replies to each datagram with the number of the task in front of the same bytes, or without the last
/// byte of the largest datagrams.
struct Echo(JoinHandle<()>);

impl Drop for Echo {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Echo {
    async fn start(edge: &TestIngress, n: u8) -> Self {
        let socket = UdpSocket::bind((edge.ip(n), TARGET)).await.expect("free");
        Self(tokio::spawn(async move {
            let mut bytes = vec![0; LARGEST + 1];
            while let Ok((length, client)) = socket.recv_from(&mut bytes[1..]).await {
                bytes[0] = n;
                let reply = &bytes[..(length + 1).min(LARGEST)];
                let _ = socket.send_to(reply, client).await;
            }
        }))
    }
}

struct Client {
    socket: UdpSocket,
    port: SocketAddr,
}

impl Client {
    async fn new(edge: &TestIngress) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        let port = edge.address();
        // Replies from another address or port are dropped.
        socket.connect(port).await.expect("an address");
        Self { socket, port }
    }

    /// Sends until a reply to this request comes. Returns the task and the rest.
    async fn request(&self, padding: usize) -> (u8, Vec<u8>) {
        static QUESTIONS: AtomicU32 = AtomicU32::new(0);
        let number = QUESTIONS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let question = [&number[..], &vec![7; padding]].concat();
        let begin = Instant::now();
        let mut reply = vec![0; LARGEST];
        while begin.elapsed() < DEADLINE {
            // The port may not be open yet.
            let _ = self.socket.send(&question).await;
            let received = async {
                while let Ok(length) = self.socket.recv(&mut reply).await {
                    if reply[1..length].starts_with(&number) {
                        return Some(length);
                    }
                }
                None
            };
            if let Ok(Some(length)) = timeout(REPEAT, received).await {
                return (reply[0], reply[1..length].to_vec());
            }
        }
        panic!("{} does not respond", self.port);
    }
}

#[tokio::test]
async fn a_flow_stays_with_its_task_until_that_drains() {
    let edge = TestIngress::start();
    let _tasks = [
        Echo::start(&edge, 11).await,
        Echo::start(&edge, 12).await,
        Echo::start(&edge, 13).await,
    ];
    edge.publish(&[11, 12, 13]);
    let mut clients = Vec::new();
    for _ in 0..6 {
        let client = Client::new(&edge).await;
        let (first, _) = client.request(0).await;
        clients.push((client, first));
    }
    let tasks: BTreeSet<u8> = clients.iter().map(|(_, first)| *first).collect();
    assert_eq!(tasks, BTreeSet::from([11, 12, 13]), "flows are balanced");
    for (client, first) in &clients {
        assert_eq!(client.request(0).await.0, *first);
    }
    // A drain waits for no client.
    edge.drained(11).await;
    for (client, first) in &clients {
        let (now, _) = client.request(0).await;
        assert_ne!(now, 11);
        assert!(*first == 11 || now == *first, "others stay");
    }
    edge.stop().await;
}

#[tokio::test]
async fn tasks_of_another_node_get_datagrams_whole_and_flows_leave_a_drained_one() {
    let nodes = Arc::<FakeNetwork>::default();
    let [here, there] = <[TestIngress; 2]>::try_from(TestIngress::several(&nodes, &[HERE, THERE]))
        .ok()
        .expect("two");
    let _tasks = [Echo::start(&there, 21).await, Echo::start(&there, 22).await];
    for edge in [&here, &there] {
        edge.list(&[(21, THERE), (22, THERE)]);
    }
    there.offer(21);
    there.offer(22);
    let client = Client::new(&here).await;
    let (first, _) = client.request(0).await;
    for padding in [0, 1, 1_400, LARGEST - 4] {
        let (task, reply) = client.request(padding).await;
        assert_eq!(task, first);
        assert_eq!(reply.len(), (4 + padding).min(LARGEST - 1));
        assert!(reply[4..].iter().all(|byte| *byte == 7));
    }
    // Only the task's own node knows of the drain.
    there.drained(first).await;
    assert_eq!(client.request(0).await.0, 43 - first);
    here.stop().await;
    there.stop().await;
}

#[tokio::test]
async fn datagrams_wait_a_moment_for_the_next_task() {
    let edge = TestIngress::start();
    let _tasks = [Echo::start(&edge, 11).await, Echo::start(&edge, 12).await];
    edge.publish(&[11]);
    let client = Client::new(&edge).await;
    assert_eq!(client.request(0).await.0, 11);
    edge.drained(11).await;
    client.socket.send(b"once").await.expect("it is sent");
    edge.publish(&[12]);
    let mut reply = [0; 10];
    // The client may have repeated its first request.
    let received = async {
        loop {
            let length = client.socket.recv(&mut reply).await.expect("a response");
            if reply[..length].ends_with(b"once") {
                break length;
            }
        }
    };
    let length = timeout(DEADLINE, received).await.expect("in time");
    assert_eq!(&reply[..length], b"\x0conce");
    assert_eq!(task(12), task(reply[0]));
    edge.stop().await;
}
