//! Tests of joins that fail, and of membership changes whose caller goes away.

use std::{fs, net::SocketAddr, path::Path, pin::pin, time::Duration};

use muster_ca::NodeKey;
use muster_proto::{
    join_token::JoinToken,
    unlock_key::UnlockKey,
    v1::{control_client::ControlClient, local_server::Local},
};
use muster_types::{
    node::{Availability, Role},
    trust::Digest,
};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Request;

use super::*;
use crate::{
    api::local::Service,
    identity::record::{Lock, WrongKey},
    transitions::restore::RestoredTokens,
    transport::manager_addresses::ManagerAddresses,
};

/// Much longer than it takes to acquire a free lock.
const DEADLINE: Duration = Duration::from_secs(60);

async fn host(dir: &Path) -> Host {
    Host::open(settings(dir), muster_agent::ingress::Sockets::new())
        .await
        .unwrap()
}

/// Returns the flags of a daemon at an address that no other test uses.
fn settings(dir: &Path) -> Settings {
    let [a, b, c] = rand::random();
    let place = SocketAddr::from(([127, a, b, c | 1], 7377));
    Settings {
        listen_addr: place.into(),
        ..Settings::for_tests(dir, &place.to_string())
    }
}

fn token() -> JoinToken {
    JoinToken {
        ca: Digest([1; 32]),
        secret: "0".repeat(25).parse().unwrap(),
    }
}

/// Returns a join request for an address where nothing listens.
async fn in_vain() -> v1::JoinClusterRequest {
    let nobody = muster_lab::reserve_address();
    v1::JoinClusterRequest {
        token: token().to_string(),
        address: nobody.to_string(),
        ..v1::JoinClusterRequest::default()
    }
}

#[tokio::test]
async fn a_first_join_that_reaches_nobody_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    host.join(&in_vain().await).await.unwrap_err();
    assert_eq!(Record::read(&host.data_dir.member()).unwrap(), None);
}

#[tokio::test]
async fn a_repeated_join_keeps_what_the_cluster_may_know_of_this_host() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let request = in_vain().await;
    let wish = JoinArgs {
        token: token(),
        address: request.address.clone(),
        availability: Availability::Active,
    };
    // The response to this attempt was lost.
    let first = join::newcomer(None, &wish, "127.0.0.1:7377".to_owned()).unwrap();
    first.write(&host.data_dir.member()).unwrap();
    host.join(&request).await.unwrap_err();
    let kept = Record::read(&host.data_dir.member())
        .unwrap()
        .expect("the record of the first attempt");
    assert_eq!(
        (kept.node_id, &kept.identity.key),
        (first.node_id, &first.identity.key)
    );
    // A user who has given up on the join runs `muster leave`.
    let said = host.leave(Force::No).await.unwrap_err().to_string();
    assert!(said.contains("in no cluster"), "{said}");
    assert_eq!(Record::read(&host.data_dir.member()).unwrap(), None);
}

#[tokio::test]
async fn a_host_describes_itself_while_it_joins() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let joining = host.member.lock().await;
    let reported = tokio::time::timeout(DEADLINE, host.describe())
        .await
        .expect("does not wait for the join")
        .unwrap();
    assert!(reported.0.is_none());
    drop(joining);
}

#[tokio::test]
async fn a_question_during_init_leaves_the_executor_alone() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let record = host.init("", false).await.unwrap();
    host.stop().await;
    // As it is until a new member is complete.
    host.announce(None);
    fs::remove_dir_all(host.data_dir.member()).unwrap();
    let before = host.executor(&record).await.unwrap();
    let (membership, view, _) = host.describe().await.unwrap();
    assert!(membership.is_none() && Arc::ptr_eq(&view.executor.unwrap(), &before));
    let after = host.executor(&record).await.unwrap();
    assert!(Arc::ptr_eq(&before, &after));
}

#[tokio::test]
async fn credentials_are_available_during_a_membership_change() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(host(dir.path()).await);
    host.init("", false).await.unwrap();
    let login = v1::StoreLoginRequest {
        login: Some(v1::Login {
            registry: "127.0.0.1:1".to_owned(),
            username: "ci".to_owned(),
            secret: Some(v1::LoginSecret {
                password: "secret".to_owned(),
                identity_token: String::new(),
            }),
        }),
    };
    let mut users = ControlClient::new(host.proxy());
    users.store_login(login).await.unwrap();
    let changing = host.member.lock().await;
    let found = host.credentials_for("127.0.0.1:1/web").unwrap();
    assert_eq!(found.unwrap().username, "ci");
    drop(changing);
    host.stop().await;
}

/// Returns a manager that was started again and waits for its key, and its record with the key.
async fn locked(dir: &Path) -> (Host, Record) {
    let place = settings(dir);
    let begun = Host::open(place.clone(), muster_agent::ingress::Sockets::new())
        .await
        .unwrap();
    let record = begun.init("", true).await.unwrap();
    drop(begun.stop().await);
    drop(begun);
    (
        Host::open(place, muster_agent::ingress::Sockets::new())
            .await
            .unwrap(),
        record,
    )
}

#[tokio::test]
async fn a_locked_manager_waits_for_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let (host, record) = locked(dir.path()).await;
    let Lock::With(key) = record.identity.lock.clone() else {
        panic!("{:?}", record.identity.lock);
    };
    assert!(host.is_locked() && host.membership().await.is_none());
    let reported = host.describe().await.unwrap().0.expect("a member");
    assert_eq!(reported.record.node_id, record.node_id);
    let begins = host.init("", false).await;
    let leaves = host.leave(Force::No).await;
    for rejected in [begins.unwrap_err(), leaves.unwrap_err()] {
        assert!(
            rejected.to_string().contains("`muster unlock`"),
            "{rejected}"
        );
    }
    let wrong = host.unlock(UnlockKey::from_bytes([1; 32])).await;
    assert!(wrong.unwrap_err().is::<WrongKey>() && host.is_locked());

    assert_eq!(host.unlock(key.clone()).await.unwrap(), record);
    assert!(!host.is_locked() && host.membership().await.is_some());
    let again = host.unlock(key).await.unwrap_err().to_string();
    assert!(again.contains("no locked manager"), "{again}");
    host.stop().await;
}

#[tokio::test]
async fn a_manager_whose_key_is_lost_can_leave() {
    let dir = tempfile::tempdir().unwrap();
    let (host, _) = locked(dir.path()).await;
    let left = host.leave(Force::Yes).await.unwrap();
    assert!(left.warnings[0].contains("muster node rm"), "{left:?}");
    assert!(!host.is_locked());
    host.init("", false).await.expect("nothing is left");
    host.stop().await;
}

#[tokio::test]
async fn the_keys_on_the_disk_follow_the_clusters_lock() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(host(dir.path()).await);
    let end = CancellationToken::new();
    let following = tokio::spawn(locking::follow(Arc::clone(&host), end.clone()));
    host.init("", false).await.unwrap();
    let mut users = ControlClient::new(host.proxy());
    for change in [
        v1::LockChange::On,
        v1::LockChange::Rotate,
        v1::LockChange::Off,
    ] {
        let change = change.into();
        let response = users.get_unlock_key(v1::GetUnlockKeyRequest { change });
        let key: Option<UnlockKey> = response
            .await
            .unwrap()
            .into_inner()
            .key
            .map(|key| key.parse().unwrap());
        timeout(DEADLINE, async {
            loop {
                let stored = Record::read(&host.data_dir.member()).unwrap().unwrap();
                let is_adopted = match &key {
                    Some(key) => stored.is_locked() && stored.unlocked(key.clone()).is_ok(),
                    None => !stored.is_locked(),
                };
                if is_adopted {
                    return;
                }
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap_or_else(|_| panic!("{key:?} is not adopted"));
    }
    end.cancel();
    following.await.unwrap();
    host.stop().await;
}

#[tokio::test]
async fn a_host_that_has_not_left_one_cluster_enters_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let wish = JoinArgs {
        token: token(),
        address: "127.0.0.1:1".to_owned(),
        availability: Availability::Active,
    };
    let record = join::newcomer(None, &wish, "127.0.0.1:7377".to_owned()).unwrap();
    assert!(NodeKey::from_pem(&record.identity.key).is_ok());
    for (phase, words) in [
        (Phase::Leaving, "repeat `muster leave`"),
        (Phase::Member, "start its daemon again"),
    ] {
        Record {
            phase,
            ..record.clone()
        }
        .write(&host.data_dir.member())
        .unwrap();
        for said in [
            host.init("", false).await.unwrap_err(),
            host.join(&in_vain().await).await.unwrap_err(),
        ] {
            assert!(said.to_string().contains(words), "{said}");
        }
        assert_eq!(
            Record::read(&host.data_dir.member())
                .unwrap()
                .map(|kept| kept.phase),
            Some(phase)
        );
    }
    // Repeating a leave finishes it if not everything could be removed before.
    Record {
        phase: Phase::Leaving,
        ..record
    }
    .write(&host.data_dir.member())
    .unwrap();
    assert_eq!(host.leave(Force::No).await.unwrap().containers_removed, 0);
    assert_eq!(Record::read(&host.data_dir.member()).unwrap(), None);
}

#[tokio::test]
async fn a_daemon_with_another_engine_leaves_the_membership_alone() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    host.init("", false).await.unwrap();
    drop(host.stop().await);
    drop(host);
    let path = crate::storage::data_dir::member(dir.path());
    let record = Record::read(&path).unwrap().unwrap();
    let has_containers = Record {
        engine: Some(engine::Choice {
            kind: engine::EngineKind::Docker,
            reason: engine::ChoiceReason::DockerAnswered,
        }),
        ..record
    };
    has_containers.write(&path).unwrap();
    let rejected = Host::open(settings(dir.path()), muster_agent::ingress::Sockets::new())
        .await
        .unwrap_err();
    assert!(
        rejected.to_string().contains("run `muster leave`"),
        "{rejected}"
    );
    assert_eq!(Record::read(&path).unwrap(), Some(has_containers));
}

#[tokio::test]
async fn a_leave_completes_after_its_client_disconnects() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(host(dir.path()).await);
    host.init("", false).await.unwrap();
    let service = Service::new(
        Arc::clone(&host),
        TaskTracker::new(),
        CancellationToken::new(),
    );
    let mut changes = host.changes();
    let gone = async {
        let mut leave = pin!(service.leave(Request::new(v1::LeaveRequest { force: true })));
        // Run only the first step of the call.
        assert!(futures_util::poll!(&mut leave).is_pending());
    };
    gone.await;
    let left = timeout(DEADLINE, changes.wait_for(Option::is_none)).await;
    left.expect("this host to be in no cluster").unwrap();
    host.init("", false)
        .await
        .expect("nothing of before is left");
    host.stop().await;
}

#[tokio::test]
async fn the_membership_of_a_stopping_daemon_does_not_change() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(host(dir.path()).await);
    let changes = TaskTracker::new();
    let shutdown = CancellationToken::new();
    let service = Service::new(Arc::clone(&host), changes.clone(), shutdown.clone());
    let stopped = host.stop().await;
    let mut init = pin!(service.init(Request::new(v1::InitRequest::default())));
    assert!(futures_util::poll!(&mut init).is_pending());
    shutdown.cancel();
    drop(stopped);
    let rejected = timeout(DEADLINE, init)
        .await
        .expect("a response")
        .unwrap_err();
    assert!(rejected.message().contains("is stopping"), "{rejected}");
    changes.close();
    timeout(DEADLINE, changes.wait()).await.expect("completion");
    assert_eq!(Record::read(&host.data_dir.member()).unwrap(), None);
}

#[tokio::test]
async fn a_node_that_others_know_is_not_recovered_at_an_address_of_its_own_host() {
    let dir = tempfile::tempdir().unwrap();
    let begun = host(dir.path()).await;
    let record = begun.init("", false).await.unwrap();
    drop(begun.stop().await);
    drop(begun);
    let known = Record {
        advertise_addr: "10.0.0.1:7377".to_owned(),
        ..record
    };
    known.write(&dir.path().join("member")).unwrap();
    let host = Host::open(
        Settings {
            advertise_addr: None,
            ..settings(dir.path())
        },
        muster_agent::ingress::Sockets::new(),
    )
    .await
    .unwrap();
    let rejected = host
        .recover(Force::Yes, "127.0.0.1:7377")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        rejected.contains("leads every host to itself"),
        "{rejected}"
    );
    assert_eq!(Record::read(&host.data_dir.member()).unwrap(), Some(known));
    host.stop().await;
}

#[tokio::test]
async fn a_host_that_is_not_at_its_address_begins_nothing_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let nobody = muster_lab::reserve_address().to_string();
    let rejections = [
        host.init(&nobody, false).await.map(drop),
        host.check_restore(&nobody).await,
        host.restore(&nobody, Force::No, RestoredTokens::Kept, Vec::new())
            .await
            .map(drop),
    ];
    for rejected in rejections {
        let said = rejected.unwrap_err().to_string();
        assert!(
            said.contains(&format!("{nobody} does not lead to this host")),
            "{said}"
        );
        assert_eq!(Record::read(&host.data_dir.member()).unwrap(), None);
    }
    let record = host.init("", false).await.unwrap();
    let said = host
        .recover(Force::Yes, &nobody)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        said.contains(&format!("{nobody} does not lead to this host")),
        "{said}"
    );
    assert_eq!(
        Record::read(&host.data_dir.member()).unwrap(),
        Some(record.clone())
    );
    host.recover(Force::Yes, &record.advertise_addr)
        .await
        .expect("this host is there");
    host.stop().await;
}

#[tokio::test]
async fn a_manager_rejects_a_new_address_that_does_not_lead_to_it() {
    let dir = tempfile::tempdir().unwrap();
    let begun = host(dir.path()).await;
    let record = begun.init("", false).await.unwrap();
    drop(begun.stop().await);
    drop(begun);
    let place = settings(dir.path());
    let elsewhere = settings(dir.path());
    let moved = Settings {
        listen_addr: place.listen_addr,
        ..elsewhere.clone()
    };
    let said = Host::open(moved, muster_agent::ingress::Sockets::new())
        .await
        .unwrap_err()
        .to_string();
    assert!(said.contains("does not lead to this host"), "{said}");
    assert_eq!(
        Record::read(&dir.path().join("member")).unwrap(),
        Some(record)
    );
    let host = Host::open(elsewhere.clone(), muster_agent::ingress::Sockets::new())
        .await
        .unwrap();
    let reported = host.describe().await.unwrap().0.unwrap().record;
    assert_eq!(Some(reported.advertise_addr), elsewhere.advertise_addr);
    host.stop().await;
}

#[tokio::test]
async fn a_member_whose_parts_did_not_start_is_shown_as_one() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let reported = async || {
        host.describe()
            .await
            .unwrap()
            .0
            .map(|reported| reported.record)
    };
    assert_eq!(reported().await, None);
    let record = host.init("", false).await.unwrap();
    host.stop().await;
    host.announce(None);
    assert_eq!(reported().await, Some(record.clone()));
    // Written as an agent would write it.
    let known = concat!(
        r#"{"format":1,"managers":["c:1","b:1"],"incarnation":1,"removed":[]}"#,
        "\ncrc32 ba43a4ac\n"
    );
    fs::write(host.data_dir.agent().join("managers.json"), known).unwrap();
    let reported_now = host.describe().await.unwrap().0.unwrap();
    assert_eq!(reported_now.managers(), ["c:1", "b:1"]);
    let candidates = ManagerAddresses::remembered(&host.data_dir.agent(), &record).all();
    assert_eq!(candidates, ["c:1", "b:1", &*record.managers[0]]);
    Record {
        phase: Phase::Leaving,
        ..record
    }
    .write(&host.data_dir.member())
    .unwrap();
    assert_eq!(reported().await, None);
}

#[tokio::test]
async fn a_new_node_is_shown_by_its_name_at_once() {
    let first_dir = tempfile::tempdir().unwrap();
    let second_dir = tempfile::tempdir().unwrap();
    let first = host(first_dir.path()).await;
    let second = host(second_dir.path()).await;
    let begun = first.init("", false).await.unwrap();
    let mut users = ControlClient::new(first.proxy());
    let requested = v1::GetJoinTokenRequest {
        role: v1::Role::Worker.into(),
        ..v1::GetJoinTokenRequest::default()
    };
    let token = users
        .get_join_token(requested)
        .await
        .unwrap()
        .into_inner()
        .token;
    let wish = v1::JoinClusterRequest {
        token,
        address: begun.advertise_addr,
        ..v1::JoinClusterRequest::default()
    };
    let joined = second.join(&wish).await.unwrap().record;
    let found = users
        .get_node(v1::GetNodeRequest {
            node: joined.node_id.to_string(),
        })
        .await;
    let node = found.unwrap().into_inner().node.unwrap();
    assert!(
        node.description.is_some() && node.state() == v1::NodeState::Ready,
        "{node:?}"
    );
    second.stop().await;
    first.stop().await;
}

/// A router may forward other hosts' connections to this host, but not the host's own.
#[tokio::test]
async fn a_worker_accepts_a_new_address_that_it_cannot_reach_itself() {
    let dir = tempfile::tempdir().unwrap();
    let place = settings(dir.path());
    let elsewhere = settings(dir.path());
    let begun = Host::open(place.clone(), muster_agent::ingress::Sockets::new())
        .await
        .unwrap();
    let record = begun.init("", false).await.unwrap();
    drop(begun.stop().await);
    drop(begun);
    fs::remove_dir_all(dir.path().join("manager")).unwrap();
    let worker = Record {
        role: Role::Worker,
        raft_id: None,
        ..record
    };
    worker.write(&dir.path().join("member")).unwrap();
    let host = Host::open(
        Settings {
            listen_addr: place.listen_addr,
            ..elsewhere.clone()
        },
        muster_agent::ingress::Sockets::new(),
    )
    .await
    .unwrap();
    let reported = host.describe().await.unwrap().0.unwrap().record;
    assert_eq!(Some(reported.advertise_addr), elsewhere.advertise_addr);
    host.stop().await;
}

/// The backup contains a manager at this host's own address, where no manager responds during the
/// restore.
#[tokio::test]
async fn a_backup_is_restored_on_the_host_of_a_manager_that_it_knows() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path()).await;
    let record = host.init("", false).await.unwrap();
    let mut chunks = ControlClient::new(host.proxy())
        .backup(v1::BackupRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut backup = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        backup.extend(chunk.bytes);
    }
    host.leave(Force::Yes).await.unwrap();
    let (restored, _) = host
        .restore("", Force::No, RestoredTokens::Kept, backup)
        .await
        .unwrap();
    assert_eq!(restored.cluster_id, record.cluster_id);
    host.stop().await;
}
