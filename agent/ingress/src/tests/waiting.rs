//! Tests of clients for which no backend accepts connections.

use super::*;
use crate::dial::HOLD_MAX;

async fn until(what: &str, reached: impl Fn() -> bool) {
    let wait = async {
        while !reached() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, wait).await.expect(what);
}

/// A service that is down must not block the clients of services that are up.
#[tokio::test]
async fn clients_that_wait_take_half_of_the_permits_and_none_once_they_have_given_up() {
    let edge = TestIngress::start();
    edge.publish(&[]);
    let shared = edge.handle.proxy().expect("in this process").shared.clone();
    let room = shared.waiting_permits.available_permits();
    assert!(2 * room <= shared.permits.available_permits());
    let all_but_one = shared
        .waiting_permits
        .try_acquire_many(u32::try_from(room).expect("few") - 1)
        .expect("nobody waits");

    let mut waits = edge.connect().await;
    waits.send("GET / HTTP/1.1\r\n\r\n").await;
    until("the client to wait", || {
        shared.waiting_permits.available_permits() == 0
    })
    .await;
    assert_eq!(
        edge.connect().await.response().await,
        None,
        "one too many is rejected"
    );

    // Only this task advances the clock, and not far enough for the client's wait to time out.
    tokio::time::pause();
    drop(waits);
    let deadline = std::time::Instant::now() + DEADLINE;
    let last = tokio::time::Instant::now() + HOLD_MAX / 2;
    while shared.waiting_permits.available_permits() == 0 {
        assert!(
            std::time::Instant::now() < deadline,
            "the closed connection keeps its permit"
        );
        tokio::time::advance(Duration::from_millis(u64::from(
            tokio::time::Instant::now() < last,
        )))
        .await;
    }
    tokio::time::resume();
    let _server = edge.serve(11, ServerBehavior::Proper).await;
    let mut next = edge.connect().await;
    next.send("GET / HTTP/1.1\r\n\r\n").await;
    until("the next client to wait", || {
        shared.waiting_permits.available_permits() == 0
    })
    .await;
    edge.publish(&[11]);
    assert_eq!(next.response().await.as_deref(), Some("11"));
    assert_eq!(
        shared.waiting_permits.available_permits(),
        1,
        "it waits no more"
    );
    drop(all_but_one);
    edge.stop().await;
}
