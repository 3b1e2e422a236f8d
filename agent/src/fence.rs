//! The fence of standby copies (ADR 45). A task whose volumes may be promoted on another node runs only while this node
//! holds a lease, which the leader or the standby's node grants.
//!
//! The sender of a copy calls [`Fence::enforce`] before it commits a round. The session and [`grants`] renew the
//! [`leases`]. The [`keeper`] freezes the tasks whose lease has expired, and thaws them at the next grant. The
//! [`guard`] does the same from the [`stamp`], so the fence holds while this daemon is paused or dead.
//!
//! Invariants:
//! - A fence is on disk before a round is committed. It ends only if the leader says so, or if no round was committed.
//! - No task starts without its leases, or before the guard knows its container.
//! - A frozen task that is to stop is killed, and never runs again.
//!
//! This module deliberately knows nothing of rounds and promotions. Without a fence it has no file and no timer.

mod freezer;
mod grants;
pub(crate) mod guard;
mod keeper;
mod leases;
mod stamp;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_proto::v1::{agent_message::StandbyFence, manager_message::HeartbeatAck};
use muster_types::{
    assignment::Assignment,
    id::{StandbyId, TaskId},
    standby::StandbyOrder,
};
use tokio::{sync::watch, time::timeout};

use self::leases::{FenceTerms, Leases};
pub(crate) use self::{
    grants::{Grants, LEASE_GREETING},
    keeper::{FenceFiles, FenceKeeper},
};
use crate::{clock::Clock, executor::ContainerId, task::order::TaskOrder};

/// Maximum wait for the first grant, the disk and the guard. The sender then reports the obstacle, and tries again.
const ENFORCE_TIMEOUT: Duration = Duration::from_secs(20);

/// The fences of this node, as all parts of the agent share them. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Fence {
    /// The leases that this node grants to other primaries.
    pub(crate) grants: Grants,
    clock: Arc<dyn Clock>,
    state: Arc<watch::Sender<FenceState>>,
    /// The tasks whose lease has expired.
    frozen: Arc<watch::Sender<BTreeSet<TaskId>>>,
}

#[derive(Debug, Default)]
struct FenceState {
    leases: Leases,
    /// All tasks of the node that have not finished.
    tasks: BTreeMap<TaskId, UnfinishedTask>,
    /// The fences that are certainly on disk.
    stored: BTreeMap<StandbyId, FenceTerms>,
    store_error: Option<String>,
    guarded: GuardCoverage,
}

#[derive(Debug)]
struct UnfinishedTask {
    orders: watch::Receiver<TaskOrder>,
    is_stopping: bool,
}

/// What a running guard finds in the stamp.
#[derive(Debug, Default, PartialEq, Eq)]
struct GuardCoverage {
    fences: BTreeSet<StandbyId>,
    containers: BTreeSet<ContainerId>,
    /// Why it covers nothing.
    error: Option<String>,
}

/// Whether the fence lets a task start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartPermission {
    Given,
    /// The guard is about to learn of the container.
    Pending,
    /// Has the reason.
    Denied(String),
}

impl UnfinishedTask {
    fn volumes(&self) -> BTreeSet<String> {
        let order = self.orders.borrow();
        let claims = order.assignment.volumes.iter();
        claims.map(|claim| claim.name.clone()).collect()
    }
}

impl FenceState {
    /// Returns whether the fence would hold without this daemon, and after a reboot.
    fn is_durable(&self, id: StandbyId) -> bool {
        self.leases.is_armed(id)
            && self.stored.contains_key(&id)
            && self.guarded.fences.contains(&id)
    }
}

impl Fence {
    pub(crate) fn new(clock: Arc<dyn Clock>, grants: Grants) -> Self {
        Self {
            grants,
            clock,
            state: Arc::new(watch::Sender::new(FenceState::default())),
            frozen: Arc::new(watch::Sender::new(BTreeSet::new())),
        }
    }

    /// Returns once a round of this standby may be committed, with true if none may have been so far. The error is a
    /// sentence for the standby's report.
    pub(crate) async fn enforce(&self, order: &StandbyOrder) -> Result<bool, String> {
        let Some(terms) = FenceTerms::of(order) else {
            return Ok(false);
        };
        let id = order.id;
        self.state
            .send_modify(|state| state.leases.request(id, terms));
        let mut changes = self.state.subscribe();
        let settled = changes.wait_for(|state| state.is_durable(id) || !state.leases.contains(id));
        drop(timeout(ENFORCE_TIMEOUT, settled).await);
        let mut result = Ok(false);
        self.state.send_modify(|state| {
            if state.is_durable(id) {
                result = Ok(state.leases.confirm(id));
                return;
            }
            let error = state.store_error.as_ref().or(state.guarded.error.as_ref());
            let reason = error.map_or("it has no lease", String::as_str);
            result = Err(format!(
                "the primary cannot ensure that it stops before a failover: {reason}"
            ));
            state.leases.cancel(id);
        });
        result
    }

    /// Ends a fence for which [`Self::enforce`] has returned true, after an attempt that has committed nothing.
    pub(crate) fn withdraw(&self, id: StandbyId) {
        self.state.send_modify(|state| {
            state.leases.release(id);
            state.guarded.fences.remove(&id);
        });
    }

    /// Returns the fences for which a heartbeat requests leases.
    pub(crate) fn requests(&self) -> Vec<StandbyFence> {
        let state = self.state.borrow();
        let fences = state.leases.terms().map(|(id, terms)| StandbyFence {
            id: id.to_string(),
            volumes: terms.volumes.iter().cloned().collect(),
        });
        fences.collect()
    }

    /// Takes in the leader's response to the heartbeat that was sent at `sent_at`, on the boot clock.
    pub(crate) fn acknowledge(&self, sent_at: Duration, ack: &HeartbeatAck) {
        self.state.send_if_modified(|state| {
            if state.leases.is_empty() {
                return false;
            }
            for id in ids(&ack.granted_fences) {
                state.leases.renew(id, sent_at);
            }
            for id in ids(&ack.released_fences) {
                state.leases.release(id);
            }
            for id in ids(&ack.obsolete_fences) {
                let volumes = state.tasks.values().flat_map(UnfinishedTask::volumes);
                state.leases.release_unless_used(id, &volumes.collect());
            }
            true
        });
    }

    /// Records that the standby's node has granted a request that was sent at `sent_at`, on the boot clock.
    fn renew(&self, id: StandbyId, sent_at: Duration) {
        self.state
            .send_modify(|state| state.leases.renew(id, sent_at));
    }

    /// Records a task until [`Self::note_finished`]. A daemon that stops thereby thaws nothing.
    pub(crate) fn note_task(&self, orders: watch::Receiver<TaskOrder>) {
        let id = orders.borrow().assignment.task_id;
        let task = UnfinishedTask {
            orders,
            is_stopping: false,
        };
        self.state.send_modify(|state| {
            state.tasks.insert(id, task);
        });
    }

    /// Adds the claims of `known` that `new` lacks, if a fence applies to their volumes.
    pub(crate) fn keep_claims(&self, known: &Assignment, new: &mut Assignment) {
        let state = self.state.borrow();
        for claim in &known.volumes {
            let mut fences = state.leases.terms();
            if fences.any(|(_, terms)| terms.volumes.contains(&claim.name))
                && new.volumes.iter().all(|kept| kept.name != claim.name)
            {
                new.volumes.push(claim.clone());
            }
        }
    }

    /// Lets the fence kill the task in place of freezing it.
    pub(crate) fn note_stopping(&self, task: TaskId) {
        self.state.send_modify(|state| {
            if let Some(task) = state.tasks.get_mut(&task) {
                task.is_stopping = true;
            }
        });
    }

    pub(crate) fn note_finished(&self, task: TaskId) {
        self.state.send_modify(|state| {
            state.tasks.remove(&task);
        });
    }

    pub(crate) fn may_start(&self, task: TaskId, container: &ContainerId) -> StartPermission {
        let state = self.state.borrow();
        let task = state.tasks.get(&task);
        let Some(until) = task.and_then(|task| state.leases.expiry(&task.volumes())) else {
            return StartPermission::Given;
        };
        if until <= self.clock.since_boot() {
            return StartPermission::Denied(
                "waits for the managers or the standby's node to confirm that its volumes have not been promoted"
                    .to_owned(),
            );
        }
        match &state.guarded.error {
            Some(error) => StartPermission::Denied(error.clone()),
            None if state.guarded.containers.contains(container) => StartPermission::Given,
            None => StartPermission::Pending,
        }
    }

    /// Returns once the task is frozen, or once it is not.
    pub(crate) async fn until_frozen_is(&self, task: TaskId, is_frozen: bool) {
        let mut changes = self.frozen.subscribe();
        let reached = changes.wait_for(|frozen| frozen.contains(&task) == is_frozen);
        drop(reached.await);
    }
}

fn ids(texts: &[String]) -> impl Iterator<Item = StandbyId> {
    texts.iter().filter_map(|text| text.parse().ok())
}
