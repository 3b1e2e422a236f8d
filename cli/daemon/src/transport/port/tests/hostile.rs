//! Hostile peers, and peers that speak another protocol. Each of them fails, and legitimate peers
//! are served in the meantime.

use std::convert::Infallible;

use futures_util::future::join_all;
use muster_ca::{Authority, PeerIdentity};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::node::Role;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::watch,
};
use tonic::{Code, body::Body};

use super::{
    super::HttpService,
    site::{CLUSTER, MANAGER, SESSION, TestPort, WORKER, call, hold, send, soon},
};

/// Number of permits for unauthenticated connections from one address.
const PERMITS: usize = 64;

async fn connect(site: &TestPort) -> TcpStream {
    soon("connecting", TcpStream::connect(site.address))
        .await
        .expect("accepted")
}

/// Waits until the other end closes or resets the connection.
async fn expect_closed(stream: &mut TcpStream) {
    let mut response = Vec::new();
    // A TLS alert may arrive first.
    let read = soon("EOF", stream.read_to_end(&mut response)).await;
    assert!(read.is_err() || response.len() < 64, "{response:?}");
}

#[tokio::test]
async fn bytes_that_are_no_handshake_close_the_connection() {
    let site = TestPort::start().await;
    let random: Vec<u8> = (0..100_000).map(|_| rand::random()).collect();
    let begun = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0xff; 600]].concat();
    let http = b"GET / HTTP/1.1\r\nHost: muster\r\n\r\n".to_vec();
    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    for bytes in [random, begun, http, http2, vec![0; 70_000]] {
        let mut stream = connect(&site).await;
        // The connection may be closed before it has taken all bytes.
        drop(stream.write_all(&bytes).await);
        expect_closed(&mut stream).await;
    }
    site.still_serves().await;
    site.stop().await;
}

#[tokio::test]
async fn a_handshake_that_is_never_finished_is_given_up() {
    let site = TestPort::start().await;
    let mut stream = connect(&site).await;
    stream.write_all(&[0x16, 3, 1]).await.expect("taken");
    let mut silent = connect(&site).await;
    expect_closed(&mut stream).await;
    expect_closed(&mut silent).await;
    site.still_serves().await;
    site.stop().await;
}

#[tokio::test]
async fn a_thousand_that_say_nothing_keep_nobody_out() {
    let site = TestPort::start().await;
    let mut silent = Vec::new();
    for _ in 0..1_000 {
        silent.push(connect(&site).await);
    }
    site.still_serves().await;
    let joining = site.nobody().await;
    assert_eq!(
        call(&joining, "muster.v1.Membership/Join").await.code(),
        Code::Ok
    );
    // All but the last few have lost their permits to later connections, long before the handshake
    // timeout.
    let early = silent.len() - PERMITS;
    soon(
        "EOF on each",
        join_all(silent[..early].iter_mut().map(expect_closed)),
    )
    .await;
    site.stop().await;
}

#[tokio::test]
async fn strangers_that_stay_lose_their_permits_to_others() {
    let site = TestPort::start().await;
    let first = site.nobody().await;
    let (held, ()) = tokio::join!(hold_as_stranger(&first), async {
        for _ in 0..2 * PERMITS {
            let next = site.nobody().await;
            assert_eq!(
                call(&next, "muster.v1.Membership/Join").await.code(),
                Code::Ok
            );
            // Keep the connection open.
            std::mem::forget(next);
        }
    });
    assert_eq!(held.code(), Code::Unavailable, "{held}");
    site.still_serves().await;
    site.stop().await;
}

async fn hold_as_stranger(channel: &tonic::transport::Channel) -> tonic::Status {
    send(channel, "muster.v1.Membership/Join", &[("hold", "yes")]).await
}

#[tokio::test]
async fn endless_metadata_reaches_nothing() {
    let site = TestPort::start().await;
    let worker = site.channel(&site.keeper(WORKER, Role::Worker));
    let value = "x".repeat(1 << 10);
    let names: Vec<String> = (0..64).map(|number| format!("name-{number}")).collect();
    let headers: Vec<(&str, &str)> = names
        .iter()
        .map(|name| (name.as_str(), value.as_str()))
        .collect();
    let rejected = send(&worker, SESSION, &headers).await;
    assert_ne!(rejected.code(), Code::Ok, "{rejected}");
    site.still_serves().await;
    site.stop().await;
}

/// Each call is a stream that a manager keeps open.
#[tokio::test]
async fn a_worker_has_few_calls_at_once() {
    let arrived = watch::Sender::new((0_usize, 0_usize));
    let counted = arrived.clone();
    let services = HttpService::new(tower::service_fn(move |request: http::Request<Body>| {
        let by = request
            .extensions()
            .get::<PeerIdentity>()
            .map(|peer| peer.role);
        counted.send_modify(|(workers, managers)| match by {
            Some(Role::Worker) => *workers += 1,
            Some(Role::Manager) => *managers += 1,
            None => {}
        });
        std::future::pending::<Result<http::Response<Body>, Infallible>>()
    }));
    let site = TestPort::start_with(
        Authority::create(CLUSTER, WallClock.now()).expect("a CA"),
        services,
    )
    .await;
    let held = |node, role| {
        let channel = site.channel(&site.keeper(node, role));
        async move { join_all((0..64).map(|_| call(&channel, SESSION))).await }
    };
    let mut seen = arrived.subscribe();
    let counts = async {
        soon(
            "a worker's calls",
            seen.wait_for(|(workers, _)| *workers >= 16),
        )
        .await
        .expect("counted");
        // The manager's calls come after the worker's, and all of them arrive.
        tokio::select! {
            _responded = held(MANAGER, Role::Manager) => panic!("no call gets a response"),
            all = soon("a manager's calls", seen.wait_for(|(_, managers)| *managers == 64)) => *all.expect("counted"),
        }
    };
    tokio::select! {
        _responded = held(WORKER, Role::Worker) => panic!("no call gets a response"),
        counts = counts => assert_eq!(counts, (16, 64)),
    }
    site.stop().await;
}

#[tokio::test]
async fn calls_that_are_given_up_at_once_keep_nobody_out() {
    let site = TestPort::start().await;
    let worker = site.channel(&site.keeper(WORKER, Role::Worker));
    for _ in 0..2_000 {
        tokio::select! {
            biased;
            held = hold(&worker) => assert_ne!(held.code(), Code::Ok),
            () = tokio::task::yield_now() => {}
        }
    }
    site.still_serves().await;
    site.stop().await;
}

#[tokio::test]
async fn a_call_that_never_finishes_does_not_block_shutdown() {
    let site = TestPort::start().await;
    let worker = site.channel(&site.keeper(WORKER, Role::Worker));
    assert_eq!(call(&worker, SESSION).await.code(), Code::Ok);
    let (held, ()) = tokio::join!(hold(&worker), async { site.stop().await });
    assert_ne!(held.code(), Code::Ok, "{held}");
}
