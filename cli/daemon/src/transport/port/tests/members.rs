//! Connections of members: relays, and closing connections when a node is no longer a member.

use std::time::Duration;

use muster_agent::dial::{DialNode as _, IdleGrace};
use muster_ca::{Authority, CertifiedRole, Credentials, IdentityKeeper, NODE_VALIDITY};
use muster_manager::api::authorization::NodeMembership;
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::node::Role;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;

use super::site::{
    CLUSTER, DEMOTED, MANAGER, MYSELF, NEW, REMOVED, SESSION, TestPort, WORKER, call, hold, issue,
    soon,
};
use crate::transport::dial::TlsDialer;

#[tokio::test]
async fn a_connection_that_an_agent_passes_on_arrives_with_its_bytes_and_its_node() {
    let site = TestPort::start().await;
    for (node, role) in [
        (WORKER, Role::Worker),
        (MANAGER, Role::Manager),
        (NEW, Role::Worker),
    ] {
        let keeper = site.keeper(node, role);
        let mut here = site.relay(&keeper).await;
        here.write_all(b"ping").await.expect("sends");
        here.shutdown().await.expect("closes its half");
        let (from, mut there) = soon("arriving", async { site.relayed.lock().await.recv().await })
            .await
            .expect("one");
        assert_eq!(from, node);
        let mut received = String::new();
        soon("the bytes", there.read_to_string(&mut received))
            .await
            .expect("read");
        assert_eq!(received, "ping");
        there.write_all(b"pong").await.expect("sends");
        there.shutdown().await.expect("closes its half");
        received.clear();
        soon("the response", here.read_to_string(&mut received))
            .await
            .expect("read");
        assert_eq!(received, "pong");
    }
    site.stop().await;
}

#[tokio::test]
async fn connections_of_strangers_are_not_relayed() {
    let site = TestPort::start().await;
    let strangers = [
        site.foreign(),
        site.expired(WORKER).await,
        site.keeper(REMOVED, Role::Worker),
    ];
    for keeper in strangers {
        let mut stream = site.relay(&keeper).await;
        let finished = soon("EOF", stream.read_to_end(&mut Vec::new())).await;
        assert!(
            matches!(finished, Ok(0) | Err(_)),
            "{keeper:?}: {finished:?}"
        );
        assert!(site.relayed.lock().await.try_recv().is_err());
    }
    site.stop().await;
}

#[tokio::test]
async fn a_removed_node_is_disconnected_at_once_and_notified_when_it_returns() {
    let site = TestPort::start().await;
    let keeper = site.keeper(WORKER, Role::Worker);
    let channel = site.channel(&keeper);
    assert_eq!(call(&channel, SESSION).await.code(), Code::Ok);
    let mut relayed = site.relay(&keeper).await;
    let (_, mut there) = soon("arriving", async { site.relayed.lock().await.recv().await })
        .await
        .expect("one");

    let (held, ()) = tokio::join!(hold(&channel), async {
        site.roll.write(WORKER, NodeMembership::Removed);
        soon("EOF there", there.read_u8()).await.expect_err("cut");
        drop(there);
        soon("EOF here", relayed.read_u8()).await.expect_err("cut");
    });
    assert_ne!(held.code(), Code::Ok, "{held}");

    let rejected = call(&channel, SESSION).await;
    assert_eq!(rejected.code(), Code::PermissionDenied, "{rejected}");
    assert!(
        rejected
            .message()
            .contains("was removed from this cluster; run `muster leave --force` there"),
        "{rejected}"
    );
    site.stop().await;
}

#[tokio::test]
async fn a_demoted_manager_is_cut_off_and_may_do_what_a_worker_may() {
    let site = TestPort::start().await;
    let channel = site.channel(&site.keeper(MANAGER, Role::Manager));
    assert_eq!(
        call(&channel, "muster.v1.Control/ListNodes").await.code(),
        Code::Ok
    );
    let (held, ()) = tokio::join!(hold(&channel), async {
        site.roll
            .write(MANAGER, NodeMembership::Member(Role::Worker));
    });
    assert_ne!(held.code(), Code::Ok, "{held}");
    assert_eq!(
        call(&channel, "muster.v1.Control/ListNodes").await.code(),
        Code::PermissionDenied
    );
    assert_eq!(
        call(&channel, "muster.v1.Membership/Renew").await.code(),
        Code::Ok
    );
    site.stop().await;
}

/// The bytes belong to a client, for which the role of the relaying node does not matter.
#[tokio::test]
async fn a_demoted_managers_clients_are_served_on() {
    let site = TestPort::start().await;
    let keeper = site.keeper(MANAGER, Role::Manager);
    let channel = site.channel(&keeper);
    assert_eq!(call(&channel, SESSION).await.code(), Code::Ok);
    let mut here = site.relay(&keeper).await;
    let (_, mut there) = soon("arriving", async { site.relayed.lock().await.recv().await })
        .await
        .expect("one");
    let (held, ()) = tokio::join!(hold(&channel), async {
        site.roll
            .write(MANAGER, NodeMembership::Member(Role::Worker));
    });
    assert_ne!(held.code(), Code::Ok, "calls were cut off: {held}");
    there.write_all(b"still here").await.expect("sends");
    there.shutdown().await.expect("closes its half");
    let mut received = String::new();
    soon("the bytes", here.read_to_string(&mut received))
        .await
        .expect("read");
    assert_eq!(received, "still here");
    site.stop().await;
}

/// Longer than a host may stay silent.
const DELAY: Duration = Duration::from_secs(12);

#[tokio::test]
async fn a_client_may_take_its_time_to_read() {
    let site = TestPort::start().await;
    let keeper = site.keeper(WORKER, Role::Worker);
    let dialled =
        TlsDialer::new(keeper).node(MYSELF, &site.address.to_string(), IdleGrace::default());
    let mut here = soon("dialling", dialled).await.expect("is secured");
    let (_, mut there) = soon("arriving", async { site.relayed.lock().await.recv().await })
        .await
        .expect("one");
    let body: Vec<u8> = (0..=250).cycle().take(64 << 20).collect();
    let sent = body.clone();
    let sending = tokio::spawn(async move {
        there.write_all(&sent).await?;
        there.shutdown().await
    });
    // The delay itself is under test: bytes must survive it while they wait.
    tokio::time::sleep(DELAY).await;
    let mut received = Vec::new();
    soon("the body", here.read_to_end(&mut received))
        .await
        .expect("whole");
    assert!(received == body);
    sending.await.expect("no panic").expect("sent");
    site.stop().await;
}

#[tokio::test]
async fn a_node_that_is_behind_does_not_cut_off_an_unknown_manager() {
    let site = TestPort::start().await;
    let channel = site.channel(&site.keeper(DEMOTED, Role::Manager));
    let (first, ()) = tokio::join!(hold_until(&channel, &site), async {
        for membership in [
            NodeMembership::Unlisted,
            NodeMembership::Member(Role::Worker),
        ] {
            site.roll.write(DEMOTED, membership);
            assert_eq!(
                call(&channel, "muster.v1.Raft/Append").await.code(),
                Code::Ok
            );
        }
        site.shutdown.cancel();
    });
    assert_ne!(first.code(), Code::Ok, "the port has stopped");
    soon("stopping", site.running)
        .await
        .expect("no panic")
        .expect("a clean close");
}

/// Holds a call until the port stops. A connection that is cut earlier fails the test.
async fn hold_until(channel: &tonic::transport::Channel, site: &TestPort) -> tonic::Status {
    let held = hold(channel).await;
    assert!(site.shutdown.is_cancelled(), "cut before its time: {held}");
    held
}

#[tokio::test]
async fn a_connection_ends_with_the_root_that_signed_its_certificate() {
    let site = TestPort::start().await;
    let next = Authority::create(CLUSTER, WallClock.now()).expect("a CA");
    let old = site.authority.cert_pem().to_owned();
    let new = next.cert_pem().to_owned();
    let crossed = site
        .authority
        .certify(&next, WallClock.now())
        .expect("certified");
    let trusting = |node, role, roots: String, chain: &str| {
        let mut credentials = issue(&next, node, role, NODE_VALIDITY);
        credentials.ca_pem = roots;
        credentials.cert_pem.push_str(chain);
        credentials
    };
    let keeper = site.keeper(WORKER, Role::Worker);
    let behind = site.channel(&keeper);
    let mut here = site.relay(&keeper).await;
    let (_, mut there) = soon("arriving", async { site.relayed.lock().await.recv().await })
        .await
        .expect("one");
    let renewed = trusting(MANAGER, Role::Manager, format!("{new}{old}"), &crossed);
    let renewed = site.channel(&IdentityKeeper::new(renewed).expect("a keeper"));
    let exchange = |roots: String| {
        site.keeper
            .replace(trusting(MYSELF, Role::Manager, roots, &crossed))
            .expect("the same node");
    };
    let (held, ()) = tokio::join!(hold(&behind), async {
        exchange(format!("{new}{old}"));
        for channel in [&behind, &renewed] {
            assert_eq!(
                call(channel, SESSION).await.code(),
                Code::Ok,
                "both are trusted"
            );
        }
        exchange(new.clone());
    });
    assert_ne!(held.code(), Code::Ok, "{held}");
    assert_eq!(call(&renewed, SESSION).await.code(), Code::Ok);
    here.write_all(b"!").await.expect("sends");
    assert_eq!(
        soon("the byte", there.read_u8())
            .await
            .expect("a client's is left to finish"),
        b'!'
    );
    site.stop().await;
}

#[tokio::test]
async fn a_connection_ends_with_the_certificate_that_it_was_opened_with() {
    let site = TestPort::start().await;
    let short = Credentials::issue(
        &site.authority,
        WORKER,
        CertifiedRole::Worker,
        WallClock.now(),
        Duration::from_secs(2),
    )
    .expect("issued");
    let keeper = IdentityKeeper::new(short).expect("a keeper");
    let channel = site.channel(&keeper);
    let held = hold(&channel).await;
    assert_ne!(held.code(), Code::Ok, "{held}");
    let rejected = call(&channel, SESSION).await;
    assert_eq!(rejected.code(), Code::Unauthenticated, "{rejected}");
    assert_eq!(
        call(&channel, "muster.v1.Membership/Renew").await.code(),
        Code::Ok
    );

    // The same keeper continues with the next certificate. A new channel makes sure that the old
    // connection is not used.
    let next = Credentials::issue(
        &site.authority,
        WORKER,
        CertifiedRole::Worker,
        WallClock.now(),
        NODE_VALIDITY,
    )
    .expect("issued");
    keeper.replace(next).expect("the same node");
    let channel = site.channel(&keeper);
    assert_eq!(call(&channel, SESSION).await.code(), Code::Ok);
    site.stop().await;
}
