//! Creates a cluster of one manager from a single copy: the store of a survivor, or a backup.
//! Called by the daemon while no manager runs on this directory.
//!
//! Everything in a survivor's store is used, even entries that the store does not know to be
//! committed, because an acknowledged one may be among them. The new store is created beside the
//! current one and replaces it in steps that can be repeated, so a crash leaves one or the other.
//! The former store is kept as `manager.former`.
//!
//! The futures are boxed for the same reason as those of [`crate::replication`].

pub mod alive;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use muster_core::{
    cluster::{recovery, recovery::Survivor},
    formats::LOG_FORMAT,
    rejection::Rejection,
    state::State,
    volumes::unreported,
};
use muster_types::{time::Timestamp, version::RaftId};
use openraft::{
    CommittedLeaderId, EntryPayload, Membership, RaftLogReader, storage::RaftLogStorage,
};

use crate::{
    consensus::{
        LogId, Peer, SnapshotMeta, StorageError, StoredMembership, Vote, raft_term,
        state_machine::apply_batch, term_of,
    },
    platform::{Disk, disk::IfMissing},
    storage::{self, OpenError, disk::HostDisk, files},
};

const NEW: &str = "manager.new";
const FORMER: &str = "manager.former";

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Storage(#[from] OpenError),
    #[error(
        "this manager's log cannot be read to its end: {0}; recover on another manager, or restore a backup"
    )]
    Unreadable(#[source] StorageError),
    #[error("the cluster cannot continue from this manager's data: {0}")]
    State(#[from] Rejection),
    #[error(
        "the recovered store could not be written; make room on the disk and repeat the command"
    )]
    Unwritten(#[source] io::Error),
    #[error("the recovery broke off; repeat the command")]
    BrokenOff,
}

/// The cluster after its recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredCluster {
    pub raft_id: RaftId,
    pub incarnation: u64,
    /// Addresses of the former managers.
    pub former_managers: Vec<String>,
    pub services: usize,
    pub nodes: usize,
    pub pinned_volumes: usize,
    /// Tasks with pinned volumes wait for the reports of other nodes.
    pub awaits_nodes: bool,
}

/// Contents of a manager's directory, up to the end of its log.
struct LocalCopy {
    state: State,
    term: u64,
    index: u64,
}

/// Creates the new store beside the current one. Must be followed by [`put_in_place`].
pub fn prepare<'a>(
    data_dir: &'a Path,
    survivor: &'a Survivor,
    now: Timestamp,
) -> BoxFuture<'a, Result<RecoveredCluster, RecoveryError>> {
    Box::pin(async move {
        let copy = read(data_dir).await?;
        make(data_dir.join(NEW), copy, survivor, now).await
    })
}

/// Creates the store of a manager that begins with a copy from elsewhere.
pub fn found<'a>(
    data_dir: &Path,
    mut state: State,
    survivor: &'a Survivor,
    now: Timestamp,
) -> BoxFuture<'a, Result<RecoveredCluster, RecoveryError>> {
    recovery::inherit(&mut state);
    let copy = LocalCopy {
        term: raft_term(state.applied().term),
        index: state.applied().index,
        state,
    };
    Box::pin(make(storage::dir(data_dir), copy, survivor, now))
}

/// Replaces the current store with the new one. After a crash, a repeated call continues where the
/// first one stopped. Once complete, it does nothing.
pub fn put_in_place(data_dir: &Path) -> Result<(), RecoveryError> {
    let new = data_dir.join(NEW);
    let present = storage::dir(data_dir);
    let former = data_dir.join(FORMER);
    if !new.exists() {
        return Ok(());
    }
    let steps = || {
        if present.exists() {
            files::remove_dir(&former)?;
            fs::rename(&present, &former)?;
        }
        fs::rename(&new, &present)?;
        // Events from before the loss are of interest now. The manager can do without them.
        let [from, to] = [&former, &present].map(|store| store.join(storage::EVENTS_DIR));
        if let Err(why) = fs::rename(from, to) {
            tracing::debug!("the history of events is not taken over: {why}");
        }
        files::make_names_durable(data_dir)
    };
    steps().map_err(RecoveryError::Unwritten)
}

/// Removes a prepared store that is not wanted.
pub fn discard(data_dir: &Path) -> Result<(), RecoveryError> {
    files::remove_dir(&data_dir.join(NEW)).map_err(RecoveryError::Unwritten)
}

/// Removes the prepared store and the one that was replaced, because the host leaves its cluster.
pub fn erase(data_dir: &Path) -> Result<(), RecoveryError> {
    discard(data_dir)?;
    files::remove_dir(&data_dir.join(FORMER)).map_err(RecoveryError::Unwritten)
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(HostDisk)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RecoveryError> + Send + 'static,
) -> Result<T, RecoveryError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or(Err(RecoveryError::BrokenOff))
}

async fn read(data_dir: &Path) -> Result<LocalCopy, RecoveryError> {
    let dir = storage::dir(data_dir);
    let mut opened = blocking(move || Ok(storage::open(&disk(), &dir, IfMissing::Fail)?)).await?;
    let snapshot = opened
        .snapshots
        .newest()
        .and_then(|saved| saved.meta.last_log_id);
    let mut state = opened.snapshots.take_opened().unwrap_or_default();
    let bounds = opened
        .log
        .get_log_state()
        .await
        .map_err(RecoveryError::Unreadable)?;
    let vote = opened
        .log
        .read_vote()
        .await
        .map_err(RecoveryError::Unreadable)?;
    let mut last = snapshot;
    // A log that ends in an earlier term than the snapshot was overtaken by it, including the
    // entries after the snapshot.
    let end = bounds
        .last_log_id
        .filter(|last| Some(*last) > snapshot)
        .map_or(0, |last| last.index + 1);
    let mut next = snapshot.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = opened
            .log
            .limited_get_log_entries(next, end)
            .await
            .map_err(RecoveryError::Unreadable)?;
        if entries.is_empty() {
            return Err(RecoveryError::BrokenOff);
        }
        for entry in entries {
            next = entry.log_id.index + 1;
            last = Some(entry.log_id);
            match &entry.payload {
                // A newer format was rejected when the store was opened.
                EntryPayload::Normal(batch) => {
                    drop(apply_batch(
                        &mut state,
                        entry.log_id,
                        batch,
                        &mut Default::default(),
                        &mut Vec::new(),
                    ));
                }
                EntryPayload::Blank | EntryPayload::Membership(_) => {}
            }
        }
    }
    let voted = vote.map_or(0, |vote| vote.leader_id().term);
    let term = last.map_or(0, |last| last.leader_id.term).max(voted);
    // Closing the log waits for its thread, and must finish before another log may be opened on the
    // directory.
    blocking(move || {
        drop(opened);
        Ok(())
    })
    .await?;
    Ok(LocalCopy {
        state,
        term,
        index: last.map_or(0, |last| last.index),
    })
}

/// Creates a store with an empty log after one snapshot, in which the survivor is the only voter.
async fn make(
    dir: PathBuf,
    copy: LocalCopy,
    survivor: &Survivor,
    now: Timestamp,
) -> Result<RecoveredCluster, RecoveryError> {
    let former = copy
        .state
        .managers()
        .filter(|node| node.id != survivor.id)
        .map(|node| node.address.clone())
        .collect();
    let term = copy.term + 1;
    let (state, raft_id) = recovery::recovered(
        copy.state,
        survivor,
        now,
        term_of(CommittedLeaderId::new(term, 0)),
    )?;
    let recovered = RecoveredCluster {
        raft_id,
        incarnation: state.cluster().map_or(0, |cluster| cluster.incarnation),
        former_managers: former,
        services: state.services().count(),
        nodes: state.nodes().count(),
        pinned_volumes: state.volumes().pinned().count(),
        awaits_nodes: state.volumes().unreported().len() > 1
            && !unreported::waiting(&state).is_empty(),
    };
    let last = LogId::new(CommittedLeaderId::new(term, raft_id.0), copy.index + 1);
    let voters = BTreeSet::from([raft_id.0]);
    let me = Peer {
        node_id: survivor.id,
        address: survivor.address.clone(),
    };
    let membership = Membership::new(vec![voters], BTreeMap::from([(raft_id.0, me)]));
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
        snapshot_id: last.to_string(),
    };
    let mut opened = blocking(move || {
        files::remove_dir(&dir).map_err(RecoveryError::Unwritten)?;
        let opened = storage::open(&disk(), &dir, IfMissing::Create)?;
        opened
            .snapshots
            .save(meta, &state)
            .map_err(RecoveryError::Unwritten)?;
        Ok(opened)
    })
    .await?;
    opened
        .log
        .purge(last)
        .await
        .map_err(RecoveryError::Unreadable)?;
    // The vote becomes durable together with everything before it.
    opened
        .log
        .save_vote(&Vote::new(term, raft_id.0))
        .await
        .map_err(RecoveryError::Unreadable)?;
    blocking(move || {
        drop(opened);
        Ok(())
    })
    .await?;
    tracing::info!(%raft_id, incarnation = recovered.incarnation, format = LOG_FORMAT, "the cluster continues here");
    Ok(recovered)
}
