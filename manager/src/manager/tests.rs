//! Tests of a manager whose disk or log fails, and of a log that is purged behind a snapshot.

mod installs;
mod leases;

use std::{
    io,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use async_trait::async_trait;
use muster_ca::ClusterKey;
use muster_core::{
    command::{Command, CommandEntry},
    formats::LOG_FORMAT,
    state::CommandOutcome,
};
use muster_raft::{
    consensus::{self, Batch, alone::SingleNodeTransport},
    platform::{Pair, Platform, SnapshotEvery, Store, Write, disk::IfMissing},
    replica::ProposeError,
    storage::{self, OpenedStorage, journal::Journal, log::Log, snapshots::Snapshots},
};
use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    election_timeout::ElectionTimeout,
    endpoint::Protocol,
    id::{ClusterId, NodeId, ServiceId, TaskId},
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
    task::TaskStatus,
    task_state::TaskState,
    time::Timestamp,
    version::Fence,
};
use openraft::storage::RaftLogStorage;
use tempfile::TempDir;
use tokio::time::timeout;

use super::*;
use crate::{handle::Config, manager::open::start, preflight::Preflight};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct NoHost;

#[async_trait]
impl Preflight for NoHost {
    async fn resolve_image(
        &self,
        image: &str,
        _credentials: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        Err(ResolveError::Unknown(format!("nobody here knows {image}")))
    }

    async fn check_login(
        &self,
        _credentials: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        Ok(None)
    }

    async fn check_ingress_port(
        &self,
        _protocol: Protocol,
        _port: u16,
        _ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        Ok(())
    }
}

/// A journal on a disk whose syncs can be made to fail.
#[derive(Debug)]
struct FailingJournal {
    journal: Journal,
    fails: AtomicBool,
}

impl Store for FailingJournal {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.journal.get(key)
    }
    fn range(&self, from: &[u8], to: &[u8], bytes_max: usize) -> io::Result<Vec<Pair>> {
        self.journal.range(from, to, bytes_max)
    }
    fn keys(&self, from: &[u8], to: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.journal.keys(from, to)
    }
    fn write(&self, batch: Vec<Write>) -> io::Result<()> {
        self.journal.write(batch)
    }
    fn make_durable(&self) -> io::Result<()> {
        if self.fails.load(Ordering::SeqCst) {
            Err(io::Error::other("input/output error"))
        } else {
            self.journal.make_durable()
        }
    }
}

fn config(dir: &Path) -> Config {
    Config {
        data_dir: dir.to_owned(),
        cluster_id: ClusterId::from_bits(1),
        node_id: NodeId::from_bits(2),
        raft_id: 1,
        advertise_addr: "127.0.0.1:7377".into(),
        cluster_key: ClusterKey::generate().expect("random bytes"),
        preflight: Arc::new(NoHost),
        election_timeout: ElectionTimeout::DEFAULT,
    }
}

fn new_cluster() -> Start {
    Start::Cluster(Bootstrap {
        spec: ClusterSpec::default(),
        trust: muster_fixtures::initial_trust(),
    })
}

fn host() -> Platform {
    Platform::of_host(Arc::new(SingleNodeTransport))
}

fn open_store(dir: &Path, missing: IfMissing) -> OpenedStorage {
    storage::open(&host().disk, &storage::dir(dir), missing).unwrap()
}

/// A command that changes nothing, but takes a place in the log.
fn command() -> Command {
    Command::RemoveService {
        id: ServiceId::from_bits(9),
    }
}

async fn exit_reason(manager: Manager) -> String {
    let run = timeout(TIMEOUT, manager.run(CancellationToken::new()));
    run.await
        .expect("it stops by itself")
        .unwrap_err()
        .to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_stops_the_manager_and_acknowledges_nothing_more() {
    let dir = TempDir::new().unwrap();
    let path = storage::dir(dir.path());
    drop(open_store(dir.path(), IfMissing::Create));
    let store = Arc::new(FailingJournal {
        journal: Journal::open(&path).unwrap(),
        fails: AtomicBool::new(false),
    });
    let log = Log::open(
        store.clone(),
        host().disk.commits(store.clone()).unwrap(),
        &path,
        None,
    )
    .unwrap();
    let snapshots = Arc::new(Snapshots::open(host().disk, path.join("snapshots"), None).unwrap());
    let manager = start(
        config(dir.path()),
        host(),
        consensus::config("c".into(), SnapshotEvery::default()),
        OpenedStorage { log, snapshots },
    )
    .await
    .unwrap();
    manager.settle(new_cluster()).await.unwrap();
    let replica = manager.handle().replica().clone();
    replica.propose(command()).await.unwrap();

    store.fails.store(true, Ordering::SeqCst);
    let rejected = replica.propose(command()).await.unwrap_err();
    assert!(matches!(rejected, ProposeError::Failed(_)), "{rejected}");
    store.fails.store(false, Ordering::SeqCst);
    replica.propose(command()).await.unwrap_err();
    assert_eq!(
        exit_reason(manager).await,
        "this manager has stopped: the log could not be written (input/output error); check the disk, then restart \
         the daemon"
    );
}

/// Runs on one thread so that the submissions wait together.
#[tokio::test]
async fn an_agent_that_sends_too_much_does_not_hold_up_the_reports_of_others() {
    let dir = TempDir::new().unwrap();
    let manager = Manager::open(config(dir.path()), host(), new_cluster())
        .await
        .unwrap();
    let reports = manager.handle().reports().clone();
    let report = |message: String| TaskReport {
        task_id: TaskId::from_bits(5),
        fence: Fence(1),
        status: TaskStatus::new(TaskState::Running, Timestamp::EPOCH, message),
    };
    let submissions = (0..64).map(|number| {
        let message = "x".repeat(if number == 32 { 2 << 20 } else { 1 });
        reports.submit(NodeId::from_bits(number), vec![report(message)])
    });
    let settled = futures_util::future::join_all(submissions).await;
    for (number, settled) in (0..64).zip(settled) {
        match number {
            32 => assert!(
                matches!(settled, Err(ProposeError::TooLarge { .. })),
                "{settled:?}"
            ),
            _ => assert!(settled.is_ok(), "{number}: {settled:?}"),
        }
    }
    manager.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_init_cut_short_is_completed_by_the_next_one() {
    let dir = TempDir::new().unwrap();
    drop(open_store(dir.path(), IfMissing::Create));
    let rejected = Manager::open(config(dir.path()), host(), Start::Again)
        .await
        .unwrap_err();
    assert!(matches!(rejected, OpenError::Unfinished), "{rejected}");

    let opened = open_store(dir.path(), IfMissing::Create);
    let manager = start(
        config(dir.path()),
        host(),
        consensus::config("c".into(), SnapshotEvery::default()),
        opened,
    )
    .await
    .unwrap();
    let me = consensus::Peer {
        node_id: NodeId::from_bits(2),
        address: "127.0.0.1:7377".into(),
    };
    manager
        .replication
        .raft
        .initialize(std::collections::BTreeMap::from([(1, me)]))
        .await
        .unwrap();
    manager.close().await;

    let manager = Manager::open(config(dir.path()), host(), new_cluster())
        .await
        .unwrap();
    assert!(
        manager
            .handle()
            .replica()
            .read(|state| state.cluster().is_some())
    );
    manager.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_of_a_newer_format_stops_the_manager() {
    let dir = TempDir::new().unwrap();
    let manager = Manager::open(config(dir.path()), host(), new_cluster())
        .await
        .unwrap();
    let newer = CommandEntry {
        call: None,
        format: LOG_FORMAT + 1,
        at: Timestamp::EPOCH,
        request: None,
        command: command(),
    };
    manager
        .replication
        .raft
        .client_write(Batch::new(vec![newer]))
        .await
        .unwrap_err();
    let said = exit_reason(manager).await;
    assert!(
        said.contains(&format!("an entry of format {}", LOG_FORMAT + 1))
            && said.contains("run a newer muster"),
        "{said}"
    );
    let rejected = Manager::open(config(dir.path()), host(), Start::Again)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        rejected.contains(&format!("an entry of format {}", LOG_FORMAT + 1)),
        "{rejected}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_cut_behind_a_snapshot_brings_back_the_same_state() {
    let dir = TempDir::new().unwrap();
    let mut settings = (*consensus::config("c".into(), SnapshotEvery::default())).clone();
    settings.snapshot_policy = openraft::SnapshotPolicy::LogsSinceLast(10);
    let opened = open_store(dir.path(), IfMissing::Create);
    let manager = start(config(dir.path()), host(), Arc::new(settings), opened)
        .await
        .unwrap();
    manager.settle(new_cluster()).await.unwrap();
    let replica = manager.handle().replica().clone();
    let metrics = manager.replication.raft.data_metrics();
    let cut = async {
        while metrics
            .borrow()
            .purged
            .is_none_or(|purged| purged.index < 10)
        {
            assert!(matches!(
                replica.propose(command()).await.unwrap(),
                CommandOutcome::Rejected(_)
            ));
        }
    };
    timeout(TIMEOUT, cut).await.expect("a purge");
    let before = replica.read(Clone::clone);
    drop(metrics);
    manager.close().await;

    let mut opened = open_store(dir.path(), IfMissing::Fail);
    assert!(
        opened
            .log
            .get_log_state()
            .await
            .unwrap()
            .last_purged_log_id
            .is_some()
    );
    drop(opened);
    let manager = Manager::open(config(dir.path()), host(), Start::Again)
        .await
        .unwrap();
    let replica = manager.handle().replica().clone();
    replica.barrier().await.unwrap();
    assert_eq!(replica.read(Clone::clone), before);
    manager.close().await;
}
