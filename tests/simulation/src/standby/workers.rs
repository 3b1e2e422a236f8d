//! The nodes of a stack with a standby: their containers, disks, copies and fences. They know nothing of the replicated
//! state but what a leader has sent them, and measure time only on their own monotonic clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::volumes::standby_leases::LeaseVerdict;
use muster_types::{
    assignment::Assignment,
    id::{NodeId, StandbyId, TaskId},
    standby::{CopyReport, StandbyOrder, StandbyOrders, StandbyReport, StandbyStep, lease_span},
    task_state::{DesiredState, TaskState},
    version::Version,
    volume::{Claim, ExpectedContent, Marker},
};
use tokio::time::Instant;

use super::{MAX_LOSS, StandbyBug};
use crate::{
    cluster::WORKERS,
    invariants::{Invariants, promotion::PromotionHistory},
};

/// A fault of one node. It lasts until the nodes are repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkerFault {
    PowerOff,
    CutFromManagers,
    CutFromNodes,
    /// The node commits no round, as with a full disk.
    RoundsFail,
}

#[derive(Debug)]
pub(super) struct Workers {
    nodes: BTreeMap<NodeId, Worker>,
    faults: BTreeSet<(NodeId, WorkerFault)>,
    /// The standbys whose promotion a user has asked for.
    pub(super) requested: BTreeSet<StandbyId>,
    pub(super) history: PromotionHistory,
    invariants: Invariants,
    bug: Option<StandbyBug>,
}

#[derive(Debug, Default)]
struct Worker {
    /// Identifies the data of the volume.
    marker: Option<Marker>,
    tasks: BTreeMap<TaskId, TaskState>,
    /// The state from which the latest assignments come.
    version: Version,
    orders: StandbyOrders,
    leases: BTreeMap<StandbyId, Lease>,
    copies: BTreeMap<StandbyId, StoredCopy>,
}

#[derive(Debug)]
struct Lease {
    span: Duration,
    /// `None` until the first grant, which arms the fence.
    until: Option<Instant>,
}

impl Lease {
    fn renew(&mut self, sent: Instant) {
        self.until = self.until.max(Some(sent + self.span));
    }
}

#[derive(Debug)]
struct StoredCopy {
    moment: Option<Instant>,
    /// The host has rebooted since that moment.
    is_age_estimated: bool,
    granted_at: Instant,
}

impl Worker {
    fn has_running_task(&self) -> bool {
        let mut states = self.tasks.values();
        states.any(|state| *state == TaskState::Running)
    }

    fn is_frozen(&self) -> bool {
        let mut expiries = self.leases.values().filter_map(|lease| lease.until);
        expiries.any(|until| until <= Instant::now())
    }
}

impl Workers {
    pub(super) fn new(invariants: Invariants, bug: Option<StandbyBug>) -> Self {
        Self {
            nodes: WORKERS.map(|node| (node, Worker::default())).into(),
            faults: BTreeSet::new(),
            requested: BTreeSet::new(),
            history: PromotionHistory::default(),
            invariants,
            bug,
        }
    }

    fn worker(&mut self, node: NodeId) -> &mut Worker {
        self.nodes.entry(node).or_default()
    }

    fn has(&self, node: NodeId, fault: WorkerFault) -> bool {
        self.faults.contains(&(node, fault))
    }

    pub(super) fn reaches_managers(&self, node: NodeId) -> bool {
        !self.has(node, WorkerFault::PowerOff) && !self.has(node, WorkerFault::CutFromManagers)
    }

    fn reaches_nodes(&self, node: NodeId) -> bool {
        !self.has(node, WorkerFault::PowerOff) && !self.has(node, WorkerFault::CutFromNodes)
    }

    pub(super) fn inject(&mut self, node: NodeId, fault: WorkerFault) {
        self.faults.insert((node, fault));
        if fault == WorkerFault::PowerOff {
            for state in self.worker(node).tasks.values_mut() {
                if *state == TaskState::Running {
                    *state = TaskState::Failed;
                }
            }
        }
    }

    /// A host that boots has no lease, and does not know when it has last granted one.
    pub(super) fn repair(&mut self) {
        let now = Instant::now();
        for (node, fault) in std::mem::take(&mut self.faults) {
            if fault != WorkerFault::PowerOff {
                continue;
            }
            let worker = self.worker(node);
            for lease in worker.leases.values_mut() {
                lease.until = lease.until.map(|_| now);
            }
            for copy in worker.copies.values_mut() {
                copy.is_age_estimated = true;
                copy.granted_at = now;
            }
        }
    }

    /// Returns whether a task on this node takes writes.
    pub(super) fn serves(&self, node: NodeId) -> bool {
        let worker = &self.nodes[&node];
        worker.has_running_task()
            && (!worker.is_frozen() || self.bug == Some(StandbyBug::NeverFreezes))
    }

    pub(super) fn marker(&self, node: NodeId) -> Option<Marker> {
        self.nodes[&node].marker
    }

    /// Lets the tasks write, and the primaries renew their leases and send their rounds.
    pub(super) fn work(&mut self) {
        for node in WORKERS {
            if let Some(marker) = self.marker(node).filter(|_| self.serves(node)) {
                let result = self.history.write(node, marker.generation);
                self.invariants.check(result);
            }
            for order in self.nodes[&node].orders.sends.clone() {
                if self.reaches_nodes(node) && self.reaches_nodes(order.peer) {
                    self.contact_standby(node, &order);
                }
            }
        }
    }

    fn contact_standby(&mut self, node: NodeId, order: &StandbyOrder) {
        let now = Instant::now();
        let primary = &self.nodes[&node];
        let is_armed = primary
            .leases
            .get(&order.id)
            .is_some_and(|lease| lease.until.is_some());
        let can_send = is_armed
            && order
                .claims
                .iter()
                .all(|claim| primary.marker == Some(claim.marker))
            && !self.has(order.peer, WorkerFault::RoundsFail);
        let standby = self.worker(order.peer);
        let mut receives = standby.orders.receives.iter();
        let is_open = receives.any(|own| own.id == order.id && own.step == StandbyStep::Rounds);
        let Some(copy) = standby.copies.get_mut(&order.id).filter(|_| is_open) else {
            return;
        };
        if can_send {
            copy.moment = Some(now);
            copy.is_age_estimated = false;
        }
        if copy.moment.is_none() {
            return;
        }
        copy.granted_at = now;
        if let Some(lease) = self.worker(node).leases.get_mut(&order.id) {
            lease.renew(now);
        }
    }

    /// Returns the fences for which the node's next heartbeat asks.
    pub(super) fn fences(&self, node: NodeId) -> Vec<StandbyId> {
        self.nodes[&node].leases.keys().copied().collect()
    }

    /// Takes the leader's response to a heartbeat that was sent at this time.
    pub(super) fn take_verdict(
        &mut self,
        node: NodeId,
        id: StandbyId,
        verdict: LeaseVerdict,
        sent: Instant,
    ) {
        let worker = self.worker(node);
        match verdict {
            LeaseVerdict::Granted => {
                if let Some(lease) = worker.leases.get_mut(&id) {
                    lease.renew(sent);
                }
            }
            LeaseVerdict::Withheld => {}
            LeaseVerdict::Obsolete if worker.has_running_task() => {}
            LeaseVerdict::Released | LeaseVerdict::Obsolete => {
                worker.leases.remove(&id);
            }
        }
    }

    pub(super) fn take_orders(&mut self, node: NodeId, orders: StandbyOrders) -> StandbyReport {
        let now = Instant::now();
        let bug = self.bug;
        let worker = self.worker(node);
        if orders.version >= worker.orders.version {
            worker.orders = orders;
        }
        let orders = &worker.orders;
        worker.copies.retain(|id, _| {
            orders.kept.contains(&id.upload())
                || orders.receives.iter().any(|order| order.id == *id)
        });
        for order in &orders.sends {
            let span = lease_span(order.fence.expect("the stack has max_loss"));
            let lease = Lease { span, until: None };
            worker.leases.entry(order.id).or_insert(lease);
        }
        let mut report = StandbyReport::default();
        for order in &orders.receives {
            let copy = worker.copies.entry(order.id).or_insert(StoredCopy {
                moment: None,
                is_age_estimated: false,
                granted_at: now,
            });
            let silence = now - copy.granted_at;
            let age = match bug {
                Some(StandbyBug::CopySeemsCurrent) => copy.moment.map(|_| silence),
                Some(StandbyBug::NeverFreezes) | None => copy.moment.map(|moment| now - moment),
            };
            let sealed = match order.step {
                StandbyStep::Seal(version) => Some(version),
                StandbyStep::Rounds | StandbyStep::LastRound(_) => None,
            };
            let own = CopyReport {
                age,
                is_age_estimated: copy.is_age_estimated,
                silence,
                is_ready: true,
                sealed,
                ..CopyReport::default()
            };
            report.copies.insert(order.id, own);
        }
        report
    }

    /// Starts and stops the node's tasks, and returns the state of each.
    pub(super) fn take_assignments(
        &mut self,
        node: NodeId,
        version: Version,
        assignments: &BTreeMap<TaskId, Assignment>,
    ) -> BTreeMap<TaskId, TaskState> {
        let worker = self.worker(node);
        if version < worker.version {
            return worker.tasks.clone();
        }
        worker.version = version;
        worker.tasks.retain(|id, _| assignments.contains_key(id));
        for (id, assignment) in assignments {
            let present = self.nodes[&node].tasks.get(id).copied();
            let next = match (assignment.desired, present) {
                (_, Some(state)) if state.is_final() => state,
                (DesiredState::Shutdown | DesiredState::Remove, _) => TaskState::Shutdown,
                (DesiredState::Running, Some(TaskState::Running)) => TaskState::Running,
                (DesiredState::Ready, _) => TaskState::Ready,
                (DesiredState::Running, _) if assignment.awaits_volumes => TaskState::Ready,
                (DesiredState::Running, _) => {
                    let mut claims = assignment.volumes.iter();
                    if claims.all(|claim| self.claim(node, claim)) {
                        TaskState::Running
                    } else {
                        TaskState::Rejected
                    }
                }
            };
            self.worker(node).tasks.insert(*id, next);
        }
        self.nodes[&node].tasks.clone()
    }

    /// The rules of the agent's `VolumeDirectory`. Returns false if the node lacks the data.
    fn claim(&mut self, node: NodeId, claim: &Claim) -> bool {
        let present = self.marker(node);
        if present.is_some_and(|own| own.generation >= claim.marker.generation) {
            return present == Some(claim.marker);
        }
        match claim.content {
            ExpectedContent::New => {}
            ExpectedContent::Imported(upload) => {
                let id = StandbyId::from_bits(upload.bits());
                let copy = self.worker(node).copies.remove(&id);
                let Some(moment) = copy.and_then(|copy| copy.moment) else {
                    return false;
                };
                let max_loss = (!self.requested.contains(&id)).then_some(MAX_LOSS);
                let generation = claim.marker.generation;
                let result = self.history.starts_on_copy(generation, moment, max_loss);
                self.invariants.check(result);
            }
            ExpectedContent::Reset | ExpectedContent::Existing | ExpectedContent::Marked => {
                return false;
            }
        }
        self.worker(node).marker = Some(claim.marker);
        true
    }
}
