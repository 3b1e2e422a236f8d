//! Tests of streams between nodes that carry one client after another.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use muster_types::endpoint::Protocol;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    net::TcpListener,
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{
    harness::{DEADLINE, HERE, ServerBehavior, TARGET, task},
    hops::{THERE, here_and_there, stop},
};
use crate::{
    IdleGrace, Proxy,
    dial::{self, DialFailure, NODE_CONNECT_TIMEOUT},
    fake::{FakeNetwork, NodePresence},
    hop::{self, HopHeader, HopMode, HopResult, framed::FramedStream, pool::NodeStream},
    upstream::Link,
};

/// Puts a stream with a grace into the pool, and returns its other end.
fn pool_stream(proxy: &Proxy) -> DuplexStream {
    let (near, far) = duplex(1_024);
    let stream = NodeStream {
        stream: Box::new(near),
        grace: IdleGrace::default(),
        opened_at: Instant::now(),
    };
    stream.grace.grant(DEADLINE);
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    proxy.shared.hops.put(THERE, stream, permit);
    far
}

fn header() -> HopHeader {
    HopHeader {
        protocol: Protocol::Tcp,
        task_id: task(21),
        target: TARGET,
        client: None,
        mode: HopMode::Framed,
    }
}

async fn open(proxy: &Proxy) -> Result<Link, DialFailure> {
    dial::through(&proxy.shared, THERE, "", header()).await
}

fn stream_to(proxy: &Proxy) -> DuplexStream {
    let (near, far) = duplex(1_024);
    proxy.accept_relay(HERE, Box::new(far), &IdleGrace::default());
    near
}

/// Returns whether the stream has carried a connection without bytes.
async fn carries_client(stream: &mut DuplexStream) -> bool {
    let Ok(response) = hop::request(stream, header()).await else {
        return false;
    };
    assert!(matches!(response, HopResult::Accepted { .. }));
    let mut framed = FramedStream::new(stream);
    let mut all = Vec::new();
    framed.shutdown().await.unwrap();
    let read = framed.read_to_end(&mut all);
    timeout(DEADLINE, read).await.unwrap().unwrap();
    true
}

#[tokio::test]
async fn a_superseded_process_takes_no_further_client_on_a_stream() {
    let (_nodes, here, there, _servers) = here_and_there(&[21]).await;
    assert_eq!(there.connect().await.get("/").await.as_deref(), Some("21"));
    let proxy = there.handle.proxy().unwrap();
    let mut stream = stream_to(proxy);
    for _ in 0..2 {
        assert!(carries_client(&mut stream).await);
    }
    proxy.shared.has_sockets.store(false, Relaxed);
    assert!(!carries_client(&mut stream).await);
    stop([here, there]).await;
}

#[tokio::test]
async fn the_node_of_the_task_limits_the_age_of_a_stream() {
    let (_nodes, here, there, _servers) = here_and_there(&[21]).await;
    assert_eq!(there.connect().await.get("/").await.as_deref(), Some("21"));
    let mut stream = stream_to(there.handle.proxy().unwrap());
    // An open connection keeps the stream from its idle timeout.
    hop::request(&mut stream, header()).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(2 * hop::pool::AGE_MAX).await;
    tokio::time::resume();
    let mut framed = FramedStream::new(&mut stream);
    framed.shutdown().await.unwrap();
    framed.read_to_end(&mut Vec::new()).await.unwrap();
    assert!(!carries_client(&mut stream).await);
    stop([here, there]).await;
}

#[tokio::test]
async fn an_idle_stream_does_not_keep_the_last_permit() {
    let (_nodes, here, there, _servers) = here_and_there(&[21]).await;
    assert_eq!(there.connect().await.get("/").await.as_deref(), Some("21"));
    let proxy = there.handle.proxy().unwrap();
    let permits = &proxy.shared.relayed_permits;
    permits.forget_permits(permits.available_permits() - 1);
    for _ in 0..2 {
        let mut stream = stream_to(proxy);
        assert!(carries_client(&mut stream).await);
        assert!(!carries_client(&mut stream).await);
    }
    stop([here, there]).await;
}

#[tokio::test]
async fn a_task_that_ignores_the_close_of_its_client_still_drains() {
    let (_nodes, here, there, _servers) = here_and_there(&[]).await;
    let listener = TcpListener::bind((there.ip(21), TARGET)).await.unwrap();
    there.publish(&[21]);
    open(here.handle.proxy().unwrap()).await.unwrap().release();
    let _kept_open = listener.accept().await.unwrap();
    there.drained(21).await;
    stop([here, there]).await;
}

#[tokio::test]
async fn clients_share_streams_whichever_side_closes_first() {
    const CLIENTS: usize = 40;
    for (behavior, request) in [
        (ServerBehavior::Proper, "GET / HTTP/1.1\r\n\r\n"),
        (ServerBehavior::ClosesIdle, "GET / HTTP/1.1\r\n\r\n"),
        (
            ServerBehavior::ClosesIdle,
            "GET / HTTP/1.1\r\nConnection: close\r\n\r\n",
        ),
        (ServerBehavior::Counts, "\u{1}not http"),
    ] {
        let (nodes, here, there, _servers) = here_and_there(&[]).await;
        let _server = there.serve(21, behavior).await;
        there.publish(&[21]);
        here.list(&[(21, THERE)]);
        for _ in 0..CLIENTS {
            let mut client = here.connect().await;
            client.send(request).await;
            if behavior == ServerBehavior::Counts {
                client.stream.shutdown().await.unwrap();
                let mut response = String::new();
                let read = client.stream.read_to_string(&mut response);
                timeout(DEADLINE, read).await.unwrap().unwrap();
                assert_eq!(response, "9 bytes");
            } else {
                assert_eq!(client.response().await.as_deref(), Some("21"));
            }
        }
        assert!(
            nodes.dialled(THERE) < CLIENTS / 2,
            "{behavior:?} {request:?}"
        );
        there.drained(21).await;
        stop([here, there]).await;
    }
}

#[tokio::test]
async fn a_closed_or_silent_stream_is_replaced_without_a_failure() {
    let (nodes, here, there, _servers) = here_and_there(&[21]).await;
    assert_eq!(there.connect().await.get("/").await.as_deref(), Some("21"));
    let proxy = Proxy::new(HERE, nodes.seen_from(HERE), false);
    drop(pool_stream(&proxy));
    assert!(open(&proxy).await.is_ok());
    let _silent = pool_stream(&proxy);
    assert!(open(&proxy).await.is_ok());
    assert_eq!(nodes.dialled(THERE), 2);
    stop([here, there]).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_to_a_dead_host_does_not_extend_the_connect_timeout() {
    let nodes = Arc::<FakeNetwork>::default();
    nodes.set(THERE, NodePresence::Silent);
    let proxy = Proxy::new(HERE, nodes.seen_from(HERE), false);
    let _silent = [pool_stream(&proxy), pool_stream(&proxy)];
    let limit = NODE_CONNECT_TIMEOUT + Duration::from_millis(10);
    let opened = timeout(limit, open(&proxy)).await;
    assert!(matches!(opened, Ok(Err(DialFailure::Node(_)))));
}

#[tokio::test(start_paused = true)]
async fn the_response_decides_about_frames_and_no_grace_carries_over() {
    let proxy = Proxy::new(HERE, Arc::<FakeNetwork>::default().seen_from(HERE), false);
    for (response, has_frames) in [(vec![0_u8], false), (vec![5, 1, 9], true)] {
        let mut far = pool_stream(&proxy);
        far.write_all(&response).await.unwrap();
        let link = open(&proxy).await.unwrap();
        assert_eq!(matches!(link, Link::Reusable(_)), has_frames);
        assert_eq!(link.grace().unwrap().get(), None);
    }
}
