//! Tests of the numbers that monitoring reads.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::harness::{DEADLINE, PUBLISHED, ServerBehavior, TestIngress};
use crate::traffic::PortTraffic;

/// Waits until the published TCP port has these numbers: clients, open connections, failures and responses.
/// A response reaches the client before it is counted.
async fn shows(edge: &TestIngress, expected: [u64; 4]) {
    let numbers = || {
        let ports = edge.handle.traffic();
        let is_tcp = |of: &&PortTraffic| of.protocol == super::Protocol::Tcp;
        let of = ports.iter().find(is_tcp)?;
        assert_eq!(of.port, Some(PUBLISHED));
        Some([
            of.accepted,
            of.open,
            of.failed,
            of.waits.classes.iter().sum(),
        ])
    };
    let settled = async {
        while numbers() != Some(expected) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let settled = timeout(DEADLINE, settled).await;
    assert!(settled.is_ok(), "{:?} instead of {expected:?}", numbers());
}

#[tokio::test]
async fn clients_and_responses_are_counted() {
    let edge = TestIngress::start();
    let _server = edge.serve(11, ServerBehavior::Proper).await;
    edge.publish(&[11]);
    let mut client = edge.connect().await;
    for responses in 1..=3 {
        client.get("/").await.expect("a response");
        shows(&edge, [1, 1, 0, responses]).await;
    }
    drop(client);
    shows(&edge, [1, 0, 0, 3]).await;
    edge.stop().await;
}

#[tokio::test]
async fn request_without_a_response_is_a_failure() {
    let edge = TestIngress::start();
    let _server = edge.serve(11, ServerBehavior::DiesOnSecond).await;
    edge.publish(&[11]);
    let mut client = edge.connect().await;
    client.get("/").await.expect("a response");
    // Only requests that change nothing are sent again.
    client
        .send("POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n")
        .await;
    assert_eq!(client.response().await, None);
    drop(client);
    shows(&edge, [1, 0, 1, 1]).await;
    edge.stop().await;
}

#[tokio::test]
async fn a_client_that_reaches_no_task_is_a_failure() {
    let edge = TestIngress::start();
    // Nothing listens at this address.
    edge.publish(&[11]);
    let mut client = edge.connect().await;
    client.send("GET / HTTP/1.1\r\n\r\n").await;
    assert_eq!(client.response().await, None);
    shows(&edge, [1, 0, 1, 0]).await;
    edge.stop().await;
}
