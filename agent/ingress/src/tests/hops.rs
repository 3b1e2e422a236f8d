//! Tests of connections to tasks on another node, with two and three nodes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use muster_types::id::NodeId;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    harness::{Client, DEADLINE, HERE, Server, ServerBehavior, TestIngress, task},
    load,
};
use crate::fake::{FakeNetwork, NodePresence};

pub(super) const THERE: NodeId = NodeId::from_bits(2);
const ELSEWHERE: NodeId = NodeId::from_bits(3);

/// Starts this node without a task, and another node with the given tasks.
pub(super) async fn here_and_there(
    tasks: &[u8],
) -> (Arc<FakeNetwork>, TestIngress, TestIngress, Vec<Server>) {
    let nodes = Arc::<FakeNetwork>::default();
    let [here, there] = <[TestIngress; 2]>::try_from(TestIngress::several(&nodes, &[HERE, THERE]))
        .ok()
        .expect("two");
    let mut servers = Vec::new();
    for &n in tasks {
        servers.push(there.serve(n, ServerBehavior::Proper).await);
        there.offer(n);
    }
    let all: Vec<_> = tasks.iter().map(|&n| (n, THERE)).collect();
    here.list(&all);
    there.list(&all);
    (nodes, here, there, servers)
}

pub(super) async fn stop(edges: impl IntoIterator<Item = TestIngress>) {
    for edge in edges {
        edge.stop().await;
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, wait)
        .await
        .unwrap_or_else(|_| panic!("{what}"));
}

#[tokio::test]
async fn remote_task_responds_and_large_bodies_pass_whole() {
    let (_nodes, here, there, _servers) = here_and_there(&[21]).await;
    let mut client = here.connect().await;
    assert_eq!(client.get("/").await.as_deref(), Some("21"));
    assert_eq!(
        client.get("/chunked").await.as_deref(),
        Some("21"),
        "on the same connection"
    );
    let body: String = (0..1024 * 1024)
        .map(|n| char::from(b'a' + u8::try_from(n * 7 % 26).expect("small")))
        .collect();
    let head = format!(
        "POST /echo HTTP/1.1\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    client.send(&(head + &body)).await;
    assert!(client.response().await == Some(body));
    stop([here, there]).await;
}

#[tokio::test]
async fn a_stream_that_is_not_http_passes_both_ways_with_its_half_closes() {
    let (_nodes, here, there, _servers) = here_and_there(&[]).await;
    let _server = there.serve(21, ServerBehavior::Counts).await;
    there.offer(21);
    here.list(&[(21, THERE)]);
    there.list(&[(21, THERE)]);
    let mut client = here.connect().await;
    client.send("\u{1}not http").await;
    client.stream.shutdown().await.expect("half closed");
    let mut response = String::new();
    timeout(DEADLINE, client.stream.read_to_string(&mut response))
        .await
        .expect("in time")
        .expect("text");
    assert_eq!(response, "9 bytes");
    there.drained(21).await;
    stop([here, there]).await;
}

#[tokio::test]
async fn a_drain_waits_for_relayed_requests_and_rejects_new_ones_of_a_node_that_is_behind() {
    let (nodes, here, there, servers) = here_and_there(&[21, 22]).await;
    let mut client = here.connect().await;
    let n: u8 = client
        .get("/")
        .await
        .expect("a response")
        .parse()
        .expect("a number");
    client.send("GET /gated HTTP/1.1\r\n\r\n").await;
    let server = &servers[usize::from(n) - 21];
    until("the request has arrived", || server.seen() == 2).await;

    // Only the task's own node knows of the drain so far.
    let mut drain = Box::pin(there.handle.drain(task(n)));
    assert!(
        drain.as_mut().now_or_never().is_none(),
        "its request has no response yet"
    );
    for _ in 0..8 {
        let other = here
            .connect()
            .await
            .get("/")
            .await
            .expect("rejected there, and tried elsewhere");
        assert_ne!(other, n.to_string());
    }
    server.gate.add_permits(1);
    assert_eq!(client.response().await, Some(n.to_string()));
    assert_eq!(
        client.get("/").await,
        Some(n.to_string()),
        "the connection is still its own, and served"
    );
    assert!(drain.as_mut().now_or_never().is_none());

    // The new list arrives. The idle connection moves to the other task, and the drained task may
    // then stop.
    here.list(&[(43 - n, THERE)]);
    timeout(DEADLINE, drain).await.expect("the drain finishes");
    assert_eq!(
        client.get("/").await,
        Some((43 - n).to_string()),
        "unseen by the client"
    );
    assert_eq!(nodes.dialled(HERE), 0);
    stop([here, there]).await;
}

#[tokio::test]
async fn a_client_waits_for_the_list_when_the_only_task_has_just_gone() {
    let (_nodes, here, there, _servers) = here_and_there(&[21, 22]).await;
    here.list(&[(21, THERE)]);
    there.drained(21).await;
    let mut client = here.connect().await;
    client.send("GET / HTTP/1.1\r\n\r\n").await;
    here.list(&[(21, THERE), (22, THERE)]);
    assert_eq!(client.response().await.as_deref(), Some("22"));
    stop([here, there]).await;
}

#[tokio::test]
async fn a_connection_that_comes_before_its_task_is_known_waits_a_moment() {
    let (_nodes, here, there, _servers) = here_and_there(&[]).await;
    let _server = there.serve(21, ServerBehavior::Proper).await;
    here.list(&[(21, THERE)]);
    let mut client = here.connect().await;
    client.send("GET / HTTP/1.1\r\n\r\n").await;
    there.offer(21);
    there.list(&[(21, THERE)]);
    assert_eq!(client.response().await.as_deref(), Some("21"));
    stop([here, there]).await;
}

#[tokio::test]
async fn refusing_or_silent_node_costs_no_request_and_is_avoided() {
    let nodes = Arc::<FakeNetwork>::default();
    let edges = TestIngress::several(&nodes, &[HERE, THERE, ELSEWHERE]);
    let _servers = (
        edges[0].serve(11, ServerBehavior::Proper).await,
        edges[2].serve(31, ServerBehavior::Proper).await,
    );
    edges[0].offer(11);
    edges[2].offer(31);
    for edge in &edges {
        edge.list(&[(11, HERE), (21, THERE), (22, THERE), (31, ELSEWHERE)]);
    }
    for presence in [None, Some(NodePresence::Silent)] {
        match presence {
            None => nodes.remove(THERE),
            Some(presence) => nodes.set(THERE, presence),
        }
        let before = nodes.dialled(THERE);
        let mut open = Vec::new();
        while open.len() < 32 || nodes.dialled(THERE) == before {
            let mut client = edges[0].connect().await;
            let response = client.get("/").await.expect("another node responds");
            assert!(["11", "31"].contains(&response.as_str()), "{response}");
            open.push(client);
            if open.len() >= 32 {
                // The node is avoided for a second, and a proxy accepts as few as 128 connections.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        assert!(
            (nodes.dialled(THERE) - before) * 2 < open.len(),
            "it is tried now and then"
        );
    }
    stop(edges).await;
}

#[tokio::test]
async fn the_only_node_may_be_away_for_as_long_as_its_daemon_takes_to_start() {
    let (nodes, here, there, _servers) = here_and_there(&[21]).await;
    nodes.remove(THERE);
    let mut client = here.connect().await;
    client.send("GET / HTTP/1.1\r\n\r\n").await;
    until("it was tried", || nodes.dialled(THERE) > 1).await;
    nodes.set(THERE, NodePresence::Up(there.handle.clone()));
    assert_eq!(client.response().await.as_deref(), Some("21"));
    stop([here, there]).await;
}

/// The node's agent has restarted, and responds before it has found its running tasks.
#[tokio::test]
async fn task_that_its_node_finds_late_is_retried() {
    let (nodes, here, there, _servers) = here_and_there(&[]).await;
    let _server = there.serve(21, ServerBehavior::Proper).await;
    here.list(&[(21, THERE)]);
    there.list(&[(21, THERE)]);
    let mut client = here.connect().await;
    client.send("GET / HTTP/1.1\r\n\r\n").await;
    until("it was rejected and is tried again", || {
        nodes.dialled(THERE) > 1
    })
    .await;
    there.offer(21);
    assert_eq!(client.response().await.as_deref(), Some("21"));
    stop([here, there]).await;
}

#[tokio::test]
async fn garbage_and_silence_from_a_peer_are_let_go_and_other_ports_are_closed() {
    let (nodes, here, there, _servers) = here_and_there(&[21]).await;
    let dial = nodes.seen_from(HERE);
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[1, 0], &[9, 1, 0]] {
        let mut wire = dial
            .node(THERE, "", crate::IdleGrace::default())
            .await
            .expect("a connection");
        wire.write_all(garbage).await.expect("taken");
        wire.flush().await.expect("sent");
        let mut rest = Vec::new();
        // The peer may also close in the middle of the exchange, so an error is accepted.
        let _ = timeout(DEADLINE, wire.read_to_end(&mut rest))
            .await
            .expect("let go");
        assert!(rest.is_empty() || rest == [4], "{rest:?}");
    }
    let mut wire = dial
        .node(THERE, "", crate::IdleGrace::default())
        .await
        .expect("a connection");
    let ssh = crate::hop::HopHeader {
        protocol: muster_types::endpoint::Protocol::Tcp,
        task_id: task(21),
        target: 22,
        client: None,
        mode: crate::hop::HopMode::Plain,
    };
    let response = timeout(DEADLINE, crate::hop::request(&mut wire, ssh))
        .await
        .expect("responded")
        .expect("read");
    assert_eq!(response, crate::hop::HopResult::NotHere);
    stop([here, there]).await;
}

/// Each list reaches one of the two nodes late: sometimes the task's own node, sometimes the other
/// one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_while_tasks_are_replaced_on_two_nodes_under_load_on_both() {
    let nodes = Arc::<FakeNetwork>::default();
    let edges = TestIngress::several(&nodes, &[HERE, THERE]);
    let place = |n: u8| usize::from(n % 2);
    let node = |n: u8| [HERE, THERE][place(n)];
    let mut live: BTreeMap<u8, Server> = BTreeMap::new();
    for n in 10..14 {
        live.insert(n, edges[place(n)].serve(n, ServerBehavior::Proper).await);
        edges[place(n)].offer(n);
    }
    let publish = |edge: &TestIngress, live: &[u8]| {
        edge.list(&live.iter().map(|&n| (n, node(n))).collect::<Vec<_>>())
    };
    let all: Vec<u8> = live.keys().copied().collect();
    edges.iter().for_each(|edge| publish(edge, &all));
    for edge in &edges {
        drop::<Client>(edge.connect().await);
    }
    let stop_load = CancellationToken::new();
    let responses = Arc::new(AtomicUsize::new(0));
    let mut clients = JoinSet::new();
    edges
        .iter()
        .for_each(|edge| load(edge, &mut clients, &stop_load, &responses));
    for n in 14..30 {
        let leaving = n - 4;
        live.insert(n, edges[place(n)].serve(n, ServerBehavior::Proper).await);
        edges[place(n)].offer(n);
        let with: Vec<u8> = live.keys().copied().collect();
        let without: Vec<u8> = with.iter().copied().filter(|at| *at != leaving).collect();
        let first = usize::from(n % 4 < 2);
        publish(&edges[first], &with);
        if n % 3 == 0 {
            publish(&edges[first], &without);
        }
        let drained = edges[place(leaving)].handle.drain(task(leaving));
        publish(&edges[1 - first], &with);
        let before = responses.load(Ordering::SeqCst);
        until("load goes on", || {
            responses.load(Ordering::SeqCst) > before + 20
        })
        .await;
        edges.iter().for_each(|edge| publish(edge, &without));
        timeout(DEADLINE, drained).await.expect("drained");
        live.remove(&leaving);
    }
    stop_load.cancel();
    while let Some(finished) = clients.join_next().await {
        finished.expect("no request failed");
    }
    stop(edges).await;
}
