//! Invariants, one a file. Some are checked during the run, for example whenever a command is
//! applied, and others once the cluster has healed.

pub mod acknowledged;
pub mod agreement;
pub mod damage;
pub mod election;
pub mod jobs;
pub mod lease;
pub mod log_matching;
pub mod promotion;
pub mod stamps;
pub mod stopping;
pub mod volumes;

use std::sync::{Arc, Mutex, MutexGuard};

use muster_manager::Handle;
use muster_raft::{
    consensus::promise::{self, Promise},
    platform::Store,
};
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::{sync::watch, time::Instant};

use crate::trace::Trace;

/// Observations so far, and the violations found in them.
#[derive(Clone, Debug)]
pub struct Invariants(Arc<Mutex<Observations>>, Trace);

#[derive(Debug, Default)]
struct Observations {
    election: election::ElectionObservations,
    agreement: agreement::AgreementObservations,
    stamps: stamps::StampObservations,
    lease: lease::LeaseObservations,
    broken: Vec<String>,
}

impl Invariants {
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        Self(Arc::default(), trace)
    }

    #[must_use]
    pub fn broken(&self) -> Vec<String> {
        self.seen().broken.clone()
    }

    pub fn check(&self, result: Result<(), String>) {
        if let Err(what) = result {
            self.1.event(format_args!("BROKEN: {what}"));
            self.seen().broken.push(what);
        }
    }

    fn seen(&self) -> MutexGuard<'_, Observations> {
        self.0.locked()
    }

    /// Records that the cluster has formed and that this many managers vote.
    pub fn formed(&self, voters: u64) {
        self.seen().election.formed(voters);
    }

    /// Checks a promise that a manager has made to another.
    pub fn promises(&self, raft_id: u64, promise: Promise) {
        let result = self.seen().election.promises(raft_id, promise);
        self.check(result);
    }

    /// Checks a heartbeat of which the node knows that it was acknowledged.
    pub fn renewed(&self, node: NodeId, raft_id: u64, sent: Instant) {
        let result = self.seen().lease.renewed(node, raft_id, sent);
        self.check(result);
    }

    /// Checks the vote on a manager's disk when the manager starts.
    pub fn starts(&self, raft_id: u64, store: &dyn Store) {
        let kept = promise::kept(store)
            .map_err(|why| format!("manager {raft_id} starts without its vote: {why}"));
        let result = kept.and_then(|kept| self.seen().election.starts(raft_id, kept));
        self.check(result);
    }

    /// Observes one process until it exits.
    pub async fn watch(self, raft_id: u64, handle: Handle) {
        tokio::join!(
            self.watch_leadership(raft_id, &handle),
            self.watch_state(raft_id, &handle)
        );
    }

    async fn watch_leadership(&self, raft_id: u64, handle: &Handle) {
        let mut leadership = handle.replica().leadership();
        loop {
            let leading = leadership.borrow_and_update().leading();
            if let Some(term) = leading {
                self.1
                    .event(format_args!("{raft_id}: leads in term {term}"));
                self.seen().lease.leads(term, raft_id);
                let result = self.seen().election.leads(term, raft_id);
                self.check(result);
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    async fn watch_state(&self, raft_id: u64, handle: &Handle) {
        let mut changes: watch::Receiver<u64> = handle.replica().changes();
        // A new process may begin with an older state than its predecessor had.
        let mut before = None;
        loop {
            changes.borrow_and_update();
            let (applied, stamp) = handle
                .replica()
                .read(|state| (state.applied(), state.stamped()));
            let once = handle
                .replica()
                .read(|state| jobs::run_once(raft_id, state));
            self.check(once);
            let result = self
                .seen()
                .stamps
                .applied(raft_id, &mut before, applied.index, stamp);
            self.check(result);
            if self.seen().agreement.wants(applied.index) {
                let digest = handle
                    .replica()
                    .state_digest()
                    .map_err(|why| why.to_string());
                let result =
                    digest.and_then(|digest| self.seen().agreement.applied(raft_id, digest));
                self.check(result);
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
