//! Leases that a new leader grants, and its knowledge of nodes that it never saw.

use muster_ca::NodeKey;
use muster_raft::platform::{
    clock::{Clock, WallClock},
    random::HostRandom,
};
use muster_types::node::NodeSpec;
use tokio::time::Instant;

use super::*;
use crate::bootstrap;

const SHORT: Duration = Duration::from_millis(600);
const LONG: Duration = Duration::from_secs(3);

fn spec(lease: Duration) -> ClusterSpec {
    ClusterSpec {
        heartbeat: SHORT / 6,
        lease,
        ..ClusterSpec::default()
    }
}

const WORKER: NodeId = NodeId::from_bits(7);

/// A cluster of this manager and a worker.
async fn begin(config: &Config) -> Manager {
    let key = NodeKey::generate().unwrap().public_der();
    let now = WallClock.now();
    let begun = bootstrap::begin(
        config.cluster_id,
        config.node_id,
        &key,
        (&config.cluster_key, None),
        spec(SHORT),
        now,
        &HostRandom,
    )
    .unwrap();
    let manager = Manager::open(config.clone(), host(), Start::Cluster(begun.bootstrap))
        .await
        .unwrap();
    let replica = manager.handle().replica().clone();
    let join = replica.read(|state| {
        muster_fixtures::admission(state, WORKER, NodeSpec::default(), "10.0.0.7:7377")
    });
    replica.propose(join).await.unwrap();
    manager
}

/// Waits until the worker's row has a last heartbeat time, or has none, and returns the time.
async fn noted(manager: &Manager, is_noted: bool) -> Option<Timestamp> {
    let replica = manager.handle().replica().clone();
    let mut metrics = manager.replication.raft.metrics();
    let inspect = async {
        loop {
            let last_seen = replica.read(|state| state.node(WORKER).unwrap().last_seen);
            if last_seen.is_some() == is_noted {
                return last_seen;
            }
            metrics.changed().await.expect("it runs");
        }
    };
    timeout(TIMEOUT, inspect).await.expect("a note")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_knows_since_when_a_node_is_gone() {
    let dir = TempDir::new().unwrap();
    let config = config(dir.path());
    let manager = begin(&config).await;
    manager.handle().leases().renew(WORKER, SHORT);
    let gone = noted(&manager, true).await.expect("waited for");
    let now = manager.handle().platform.clock.now();
    assert!(
        gone + SHORT / 2 < now,
        "{gone} is the expiry of the lease, and not the last heartbeat"
    );
    manager.close().await;

    let manager = Manager::open(config, host(), Start::Again).await.unwrap();
    let mut down = manager.handle().leases().down();
    timeout(TIMEOUT, down.wait_for(|down| down.contains(&WORKER)))
        .await
        .expect("the expiry of its lease")
        .unwrap();
    assert_eq!(
        manager.handle().leases().last_seen(WORKER),
        None,
        "this leader never saw it"
    );
    assert_eq!(noted(&manager, true).await, Some(gone));
    manager.handle().leases().renew(WORKER, TIMEOUT);
    assert_eq!(noted(&manager, false).await, None, "it is back");
    manager.close().await;
}

/// The new leader has the entry that extended the lease, but does not know that it is committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_reckons_with_a_lease_that_the_last_entry_made_longer() {
    let dir = TempDir::new().unwrap();
    let config = config(dir.path());
    let manager = begin(&config).await;
    let replica = manager.handle().replica().clone();
    let before = manager.replication.raft.metrics().borrow().last_applied;
    let version = replica.read(|state| state.cluster().unwrap().version);
    let longer = Command::UpdateCluster {
        version,
        spec: Box::new(spec(LONG)),
    };
    assert!(matches!(
        replica.propose(longer).await.unwrap(),
        CommandOutcome::Done { .. }
    ));
    manager.close().await;
    let mut opened = open_store(dir.path(), IfMissing::Fail);
    opened.log.save_committed(before).await.unwrap();
    drop(opened);

    let began = Instant::now();
    let manager = Manager::open(config, host(), Start::Again).await.unwrap();
    let mut down = manager.handle().leases().down();
    timeout(TIMEOUT, down.wait_for(|down| down.contains(&WORKER)))
        .await
        .expect("the expiry of its lease")
        .unwrap();
    assert!(began.elapsed() >= LONG, "down after {:?}", began.elapsed());
    manager.close().await;
}
