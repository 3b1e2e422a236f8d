//! Snapshots whose installation is interrupted at any step, because the sender gives up or the
//! power fails.

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use futures_util::future::BoxFuture;
use muster_core::state::State;
use muster_raft::{
    consensus::{
        SnapshotMeta, Vote,
        wire::{self, Offer},
    },
    platform::{Commits, Disk, Files},
    storage::disk::HostDisk,
};
use tokio::sync::Notify;

use super::*;

/// The host's disk, on which one piece of work takes as long as the test wants.
#[derive(Debug)]
struct BlockingDisk {
    /// Counts down to the piece of work that waits. With zero, none waits.
    after: AtomicU64,
    reached: Notify,
    release: Arc<Notify>,
}

impl Disk for BlockingDisk {
    fn inspect(
        &self,
        dir: &Path,
        missing: IfMissing,
    ) -> Result<Arc<dyn Store>, storage::OpenError> {
        HostDisk.inspect(dir, missing)
    }

    fn open(&self, dir: &Path) -> Result<Arc<dyn Store>, storage::OpenError> {
        HostDisk.open(dir)
    }

    fn commits(&self, store: Arc<dyn Store>) -> io::Result<Box<dyn Commits>> {
        HostDisk.commits(store)
    }

    fn files(&self) -> Arc<dyn Files> {
        HostDisk.files()
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if self.after.load(Ordering::SeqCst) == 0 || self.after.fetch_sub(1, Ordering::SeqCst) > 1 {
            return HostDisk.block(work);
        }
        self.reached.notify_one();
        let release = self.release.clone();
        Box::pin(async move {
            release.notified().await;
            HostDisk.block(work).await;
        })
    }
}

/// The snapshot that the first manager of a cluster would send.
struct SentSnapshot {
    vote: Vote,
    meta: SnapshotMeta,
    bytes: Vec<u8>,
    state: State,
}

async fn sent() -> SentSnapshot {
    let dir = TempDir::new().unwrap();
    let manager = Manager::open(config(dir.path()), host(), new_cluster())
        .await
        .unwrap();
    let replica = manager.handle().replica().clone();
    replica.propose(command()).await.unwrap();
    manager.replication.raft.trigger().snapshot().await.unwrap();
    let mut metrics = manager.replication.raft.metrics();
    let last = metrics.borrow().last_applied;
    timeout(TIMEOUT, metrics.wait_for(|now| now.snapshot >= last))
        .await
        .unwrap()
        .unwrap();
    let newest = manager.handle().inbox().snapshots.newest().unwrap();
    let bytes = fs::read(&newest.path).unwrap();
    let state = replica.read(Clone::clone);
    let vote = metrics.borrow().vote;
    manager.close().await;
    SentSnapshot {
        vote,
        meta: newest.meta,
        bytes,
        state,
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path: PathBuf = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, to).unwrap();
        }
    }
}

/// Returns false if the installation has no such step.
async fn survives_a_break_at(step: u64, sent: &SentSnapshot) -> bool {
    let dir = TempDir::new().unwrap();
    let crashed = TempDir::new().unwrap();
    let config = Config {
        raft_id: 2,
        node_id: NodeId::from_bits(3),
        ..config(dir.path())
    };
    let disk = Arc::new(BlockingDisk {
        after: AtomicU64::new(0),
        reached: Notify::new(),
        release: Arc::default(),
    });
    let platform = Platform {
        disk: disk.clone(),
        ..host()
    };
    let opened =
        storage::open(&platform.disk, &storage::dir(dir.path()), IfMissing::Create).unwrap();
    let mut log = opened.log.clone();
    let settings = consensus::config("c".into(), SnapshotEvery::default());
    let manager = start(config.clone(), platform, settings, opened)
        .await
        .unwrap();
    manager.settle(Start::Member).await.unwrap();

    let inbox = manager.handle().inbox().clone();
    let SentSnapshot {
        vote,
        meta,
        bytes,
        state,
    } = sent;
    let offer = Offer {
        vote: *vote,
        meta: meta.clone(),
        bytes: bytes.len() as u64,
    };
    let mut sealed = inbox.peers.seal(2, offer);
    sealed.from = 1;
    let mut receiving = inbox
        .receive_snapshot(&wire::encode(&sealed).unwrap(), None)
        .unwrap();
    receiving.write(bytes.clone()).await.unwrap();
    disk.after.store(step, Ordering::SeqCst);
    let mut installing = tokio::spawn(receiving.finish());
    tokio::select! {
        () = disk.reached.notified() => {}
        done = &mut installing => {
            done.unwrap().unwrap();
            manager.close().await;
            return false;
        }
    }
    // The copy has the files that a power failure would leave at this step, after a sync of the log
    // for any reason.
    log.save_vote(vote).await.unwrap();
    copy(dir.path(), crashed.path());
    drop(open_store(crashed.path(), IfMissing::Fail));

    installing.abort();
    assert!(installing.await.unwrap_err().is_cancelled());
    disk.release.notify_one();
    let replica = manager.handle().replica().clone();
    let mut applied = replica.changes();
    let arrived = async {
        while replica.read(State::applied) < state.applied() {
            applied.changed().await.unwrap();
        }
    };
    timeout(TIMEOUT, arrived).await.expect("the snapshot");
    manager.close().await;
    drop(log);
    let manager = Manager::open(config, host(), Start::Again).await.unwrap();
    assert_eq!(manager.handle().replica().read(Clone::clone), *state);
    manager.close().await;
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_whose_sender_breaks_off_at_any_step_is_installed_and_the_store_opens_again() {
    let sent = sent().await;
    let mut steps = 0;
    while survives_a_break_at(steps + 1, &sent).await {
        steps += 1;
    }
    assert!(steps >= 3, "{steps} steps");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_cannot_be_read_here_is_rejected_and_stops_nothing() {
    let SentSnapshot {
        vote,
        meta,
        mut bytes,
        ..
    } = sent().await;
    let dir = TempDir::new().unwrap();
    let config = Config {
        raft_id: 2,
        node_id: NodeId::from_bits(3),
        ..config(dir.path())
    };
    let manager = Manager::open(config, host(), Start::Member).await.unwrap();
    let inbox = manager.handle().inbox().clone();
    // The snapshot has a newer format and correct checksums.
    let header = 32;
    let at = bytes
        .windows(7)
        .position(|bytes| bytes == b"\xa6format")
        .unwrap()
        + 7;
    bytes[at] = 99;
    let sum = crc32fast::hash(&bytes[header..]).to_be_bytes();
    bytes[24..28].copy_from_slice(&sum);
    let sum = crc32fast::hash(&bytes[..28]).to_be_bytes();
    bytes[28..32].copy_from_slice(&sum);
    let mut sealed = inbox.peers.seal(
        2,
        Offer {
            vote,
            meta,
            bytes: 0,
        },
    );
    sealed.from = 1;
    let mut receiving = inbox
        .receive_snapshot(&wire::encode(&sealed).unwrap(), None)
        .unwrap();
    receiving.write(bytes).await.unwrap();
    let rejected = receiving.finish().await.unwrap_err().to_string();
    assert!(rejected.contains("has format 99"), "{rejected}");
    assert!(
        manager
            .replication
            .raft
            .metrics()
            .borrow()
            .running_state
            .is_ok()
    );
    assert_eq!(
        fs::read_dir(storage::dir(dir.path()).join("snapshots"))
            .unwrap()
            .count(),
        0
    );
    manager.close().await;
}
