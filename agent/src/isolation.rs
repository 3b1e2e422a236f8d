//! Tracks whether this node can reach the managers, for tasks that must not run while it cannot
//! (`--on-isolation stop`).
//!
//! The node's lease runs on the boot clock, from the *sending* of the last heartbeat that was
//! acknowledged. The lease here is longer than the one that managers grant by [`ISOLATION_SLACK`]. The
//! managers wait for this time too before they replace such a task, so the lease expires here before
//! it expires for them. The session renews the lease. Actors check [`Isolation::outages`] before and
//! while their container runs, and the [`sentinel`] wakes them when the lease expires. If this agent
//! is paused or dead, a separate process ([`crate::guard`]) stops the tasks. It relies on the
//! [`stamp`] on disk.
//!
//! This module deliberately stops nothing itself, and tasks that keep running in isolation do not
//! use it.

pub(crate) mod lease;
pub(crate) mod sentinel;
pub(crate) mod stamp;

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use lease::Lease;
use muster_types::{isolation::ISOLATION_SLACK, lock::MutexExt};
use tokio::sync::watch;

use crate::clock::Clock;

/// State of the guard, which stops tasks without this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GuardReadiness {
    /// The guard has not been checked yet.
    Unknown,
    Ready,
    Hindered(String),
}

/// The node's lease, as all parts of the agent share it. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Isolation {
    shared: Arc<IsolationState>,
}

#[derive(Debug)]
struct IsolationState {
    clock: Arc<dyn Clock>,
    lease: Mutex<Lease>,
    outages: watch::Sender<u64>,
    /// Number of active tasks that must not outlast the lease.
    guarded: watch::Sender<usize>,
    readiness: watch::Sender<GuardReadiness>,
}

/// Registration of a task that must not outlast the lease. Dropping it cancels the registration.
#[derive(Debug)]
pub(crate) struct GuardRegistration(Isolation);

impl Drop for GuardRegistration {
    fn drop(&mut self) {
        self.0.shared.guarded.send_modify(|count| *count -= 1);
    }
}

impl Isolation {
    /// `until` is the expiry of the lease that an earlier daemon was granted, if it is known.
    pub(crate) fn new(clock: Arc<dyn Clock>, until: Option<Duration>) -> Self {
        let isolation = Self {
            shared: Arc::new(IsolationState {
                clock,
                lease: Mutex::new(Lease::new(until)),
                outages: watch::Sender::new(0),
                guarded: watch::Sender::new(0),
                readiness: watch::Sender::new(GuardReadiness::Unknown),
            }),
        };
        isolation.outages();
        isolation
    }

    fn lease(&self) -> MutexGuard<'_, Lease> {
        self.shared.lease.locked()
    }

    pub(crate) fn now(&self) -> Duration {
        self.shared.clock.since_boot()
    }

    /// Renews the lease after a manager acknowledged a message that was sent at `sent_at`. Checks first
    /// whether the lease has expired in the meantime, because this agent may have been paused and its
    /// tasks replaced.
    pub(crate) fn renew(&self, sent_at: Duration, span: Duration) {
        let now = self.now();
        let mut lease = self.lease();
        lease.check(now);
        lease.renew(sent_at, span.saturating_add(ISOLATION_SLACK), now);
        self.publish(&lease);
    }

    /// Returns how often the lease has run out up to this moment.
    pub(crate) fn outages(&self) -> u64 {
        let now = self.now();
        let mut lease = self.lease();
        lease.check(now);
        self.publish(&lease);
        lease.outages()
    }

    /// Returns the number of outages up to this moment if the lease holds. `None` while it is over.
    pub(crate) fn held(&self) -> Option<u64> {
        let outages = self.outages();
        (!self.lease().is_over()).then_some(outages)
    }

    /// Returns the time since the lease last expired.
    pub(crate) fn since_outage(&self) -> Duration {
        self.now().saturating_sub(self.lease().expired_at())
    }

    fn publish(&self, lease: &Lease) {
        self.shared.outages.send_if_modified(|published| {
            std::mem::replace(published, lease.outages()) != lease.outages()
        });
    }

    /// Returns a receiver that wakes whenever the lease has run out once more.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.shared.outages.subscribe()
    }

    pub(crate) fn guard(&self) -> GuardRegistration {
        self.shared.guarded.send_modify(|count| *count += 1);
        GuardRegistration(self.clone())
    }

    pub(crate) fn readiness(&self) -> watch::Receiver<GuardReadiness> {
        self.shared.readiness.subscribe()
    }
}
