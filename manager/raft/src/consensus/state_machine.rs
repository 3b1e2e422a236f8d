//! The state machine: committed entries go through `muster_core::apply`, in order, into the state
//! in memory. The log and the snapshots preserve the state across a restart.
//!
//! An entry of an unknown format stops the manager. Skipping the entry would make this copy differ
//! from the others.

use std::{
    io,
    sync::{Arc, RwLock},
    time::Duration,
};

use muster_ca::ClusterKey;
use muster_core::{
    apply::{TouchedObjects, apply_with_events},
    cluster::audit::AuditedRows,
    formats::LOG_FORMAT,
    state::{CommandOutcome, LogPosition, State},
};
use muster_types::lock::RwLockExt;
use openraft::{
    AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError,
    storage::RaftStateMachine,
};
use tokio::sync::watch;

use crate::{
    changes::{ChangeScope, Publisher, merge_touched},
    consensus::{
        Batch, LogId, Outcomes, SnapshotFile, SnapshotMeta, StorageError, StoredMembership,
        TypeConfig, shared::SharedState, term_of,
    },
    events::{self, History, PositionedEvent, attribution::Attribution},
    failure::Failure,
    storage::{
        audit::AuditLog,
        snapshots::{SavedSnapshot, Snapshots},
    },
};

/// Delay before a snapshot for which there was no room is tried again.
const DISK_FULL_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct StateMachine {
    shared: Arc<SharedState>,
    snapshots: Arc<Snapshots>,
    history: History,
    pub(crate) attribution: Attribution,
    cluster_key: Option<ClusterKey>,
    failure: Failure,
    applied: Option<LogId>,
    membership: StoredMembership,
}

/// A consistent copy of the state, taken between two entries. Encoding and writing it holds nothing
/// up.
#[derive(Debug)]
pub(crate) struct Builder {
    snapshots: Arc<Snapshots>,
    audit: AuditLog,
    failure: Failure,
    meta: SnapshotMeta,
    state: State,
}

impl StateMachine {
    /// Starts with the newest snapshot. Openraft applies the entries that were committed since.
    pub(crate) fn new(snapshots: Arc<Snapshots>, history: History, failure: Failure) -> Self {
        let meta = snapshots
            .newest()
            .map(|saved| saved.meta)
            .unwrap_or_default();
        let shared = SharedState {
            state: RwLock::new(snapshots.take_opened().unwrap_or_default()),
            applied: watch::Sender::new(meta.last_log_id.map_or(0, |last| last.index)),
            changes: Publisher::default(),
        };
        shared.read(|state| history.begin(state));
        Self {
            shared: Arc::new(shared),
            snapshots,
            history,
            attribution: Attribution::default(),
            cluster_key: None,
            failure,
            applied: meta.last_log_id,
            membership: meta.last_membership,
        }
    }

    /// From now on, `key` encrypts as the state says.
    pub(crate) fn attach_key(&mut self, key: ClusterKey) {
        self.cluster_key = Some(key);
        self.shared.read(|state| self.select_key(state));
    }

    fn select_key(&self, state: &State) {
        if let Some(key) = &self.cluster_key {
            key.encrypt_with(state.keys().current());
        }
    }

    pub(crate) fn shared(&self) -> Arc<SharedState> {
        self.shared.clone()
    }

    fn apply_batch(
        &mut self,
        at: LogId,
        batch: &Batch,
    ) -> Result<(Vec<CommandOutcome>, TouchedObjects), StorageError> {
        if let Some(newer) = batch
            .entries()
            .iter()
            .find(|entry| entry.format > LOG_FORMAT)
        {
            let why = format!(
                "the cluster's log has an entry of format {}, this muster reads {LOG_FORMAT}; run a newer muster here",
                newer.format
            );
            self.failure.note(why.clone());
            return Err(StorageIOError::apply(at, AnyError::error(why)).into());
        }
        let mut positioned = Vec::new();
        let mut state = self.shared.state.write_locked();
        let applied = apply_batch(
            &mut state,
            at,
            batch,
            &mut self.attribution,
            &mut positioned,
        );
        // The lock is still held so that a reader who sees a change also finds its events.
        self.history.add(positioned);
        self.select_key(&state);
        Ok(applied)
    }

    fn snapshot_failed(&self, why: &std::io::Error) -> StorageError {
        snapshot_failed(&self.failure, why)
    }
}

/// Applies a batch whose formats are known, and adds the events for users to `positioned`.
pub(crate) fn apply_batch(
    state: &mut State,
    at: LogId,
    batch: &Batch,
    attribution: &mut Attribution,
    positioned: &mut Vec<PositionedEvent>,
) -> (Vec<CommandOutcome>, TouchedObjects) {
    let mut touched = TouchedObjects::default();
    let outcomes = batch.entries().iter().map(|entry| {
        // Each command has an index of its own, because versions and fences must differ between two
        // commands of one batch.
        let position = LogPosition {
            term: term_of(at.leader_id),
            index: state.applied().index + 1,
        };
        let mut happened = Vec::new();
        let is_repeated = entry
            .request
            .is_some_and(|id| state.first_outcome(id).is_some());
        let audited = entry
            .call
            .as_ref()
            .and_then(|_| AuditedRows::before(state, &entry.command));
        let (outcome, more) = apply_with_events(state, position, entry, &mut happened);
        if !is_repeated {
            // The event of a new leader is not the caller's.
            let mut own = happened.split_off(usize::from(
                happened
                    .first()
                    .is_some_and(|event| event.action == muster_types::event::Action::Lead),
            ));
            attribution.note(state, entry, audited, &outcome, &mut own);
            happened.append(&mut own);
        }
        positioned.extend(events::of_command(state, happened));
        merge_touched(&mut touched, &more, true);
        outcome
    });
    (outcomes.collect(), touched)
}

fn snapshot_failed(failure: &Failure, why: &std::io::Error) -> StorageError {
    failure.note(format!(
        "a snapshot could not be kept ({why}); check the disk, then restart the daemon"
    ));
    StorageIOError::write_snapshot(None, AnyError::new(why)).into()
}

fn as_snapshot(saved: SavedSnapshot) -> Snapshot<TypeConfig> {
    Snapshot {
        meta: saved.meta,
        snapshot: Box::new(SnapshotFile { path: saved.path }),
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = openraft::Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut responses = Vec::new();
        for entry in entries {
            let outcomes = match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
                EntryPayload::Normal(batch) => {
                    let (outcomes, touched) = self.apply_batch(entry.log_id, &batch)?;
                    if touched != TouchedObjects::default() {
                        self.shared.changes.publish(&ChangeScope::Some(touched));
                    }
                    outcomes
                }
            };
            self.applied = Some(entry.log_id);
            self.shared.applied.send_replace(entry.log_id.index);
            responses.push(Outcomes(outcomes));
        }
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let state = self.shared.state.read_locked().clone();
        self.history.keep(&state);
        let last = self
            .applied
            .map_or_else(|| "empty".to_owned(), |last| last.to_string());
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id: last,
        };
        Builder {
            snapshots: self.snapshots.clone(),
            audit: self.attribution.log.clone(),
            failure: self.failure.clone(),
            meta,
            state,
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError> {
        Ok(Box::new(self.snapshots.begin_receiving()))
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        file: Box<SnapshotFile>,
    ) -> Result<(), StorageError> {
        self.attribution.log.sync().await;
        let installed = self
            .snapshots
            .run(move |snapshots| snapshots.install(&file))
            .await;
        let (meta, state) = installed.map_err(|why| self.snapshot_failed(&why))?;
        self.select_key(&state);
        let history = self.history.clone();
        let shared = Arc::clone(&self.shared);
        // Comparing large states takes a while. The events come first so that a reader who sees
        // the new state also finds them.
        let replaced = self.snapshots.run(move |_| {
            history.bridge(&shared.read(State::clone), &state);
            Ok(shared.replace(state))
        });
        let former = replaced.await.map_err(|why| self.snapshot_failed(&why))?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership;
        self.shared.changes.publish(&ChangeScope::Everything);
        self.shared
            .applied
            .send_replace(self.applied.map_or(0, |last| last.index));
        // Dropping a large state takes a while.
        let taken_apart = self.snapshots.run(move |_| {
            drop(former);
            Ok(())
        });
        taken_apart.await.map_err(|why| self.snapshot_failed(&why))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        Ok(self.snapshots.newest().map(as_snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        self.audit.sync().await;
        let state = Arc::new(std::mem::take(&mut self.state));
        loop {
            let meta = self.meta.clone();
            let state = state.clone();
            match self
                .snapshots
                .run(move |snapshots| snapshots.save(meta, &state))
                .await
            {
                Ok(saved) => return Ok(as_snapshot(saved)),
                // Meanwhile the log keeps everything. It accepts no further entries once it has no
                // room either; see [`crate::storage::disk_space`].
                Err(why) if why.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!("there is no room for a snapshot on the disk; trying again");
                    tokio::time::sleep(DISK_FULL_DELAY).await;
                }
                Err(why) => return Err(snapshot_failed(&self.failure, &why)),
            }
        }
    }
}
