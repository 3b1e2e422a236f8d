//! Data that the stages of one pass share: their input, the draft, and the wake-up times.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    node::{EngineHealth, NodeState},
    restart::RestartRecord,
    service::Service,
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
    version::TemplateVersion,
    waiting::WaitingOn,
};

use super::{
    dirty,
    draft::Draft,
    input::{IdSource, PlanInput},
    outage::Outage,
    output::Plan,
    schedule::{Placer, StartCondition},
};
use crate::{
    cluster::liveness::{ClusterView, Liveness},
    services::{members::DisruptionBudget, task_steps::NewTask},
};

pub(super) struct PlanPass<'a, 'i> {
    pub(super) draft: Draft<'a>,
    pub(super) liveness: &'a Liveness,
    pub(super) now: Timestamp,
    pub(super) again: BTreeSet<ServiceId>,
    pub(super) outage: Outage,
    /// A slot of this pass has a task on a node that this leader has not seen yet.
    pub(super) is_guessing: bool,
    /// Services in this pass with a rollout. It may be over.
    pub(super) rollouts: BTreeSet<ServiceId>,
    /// Services with a slot that migrates or has to.
    pub(super) migrating: BTreeSet<ServiceId>,
    /// Tasks that wait for something other than a predecessor on a node that is up.
    pub(super) held: BTreeMap<TaskId, WaitingOn>,
    /// Successors that this plan creates for tasks that leave their node. Each uses a turn of its
    /// slot.
    pub(super) leaving: Vec<(ServiceId, TaskId)>,
    /// Services that are planned further once this plan is applied. Until then, their tasks get no
    /// node.
    pub(super) put_off: BTreeSet<ServiceId>,
    pub(super) placer: Placer<'a>,
    /// The disruption budgets that this pass has needed.
    budgets: BTreeMap<ServiceId, Option<DisruptionBudget<'a>>>,
    wake: BTreeMap<ServiceId, Timestamp>,
    ids: &'i mut dyn IdSource,
}

impl fmt::Debug for PlanPass<'_, '_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Pass")
            .field("draft", &self.draft)
            .field("now", &self.now)
            .finish_non_exhaustive()
    }
}

impl<'a, 'i> PlanPass<'a, 'i> {
    pub(super) fn new(input: PlanInput<'a>, ids: &'i mut dyn IdSource) -> Self {
        Self {
            draft: Draft::new(input.state, input.now).knowing(input.liveness),
            liveness: input.liveness,
            now: input.now,
            again: BTreeSet::new(),
            outage: Outage::of(input.state, input.liveness, input.now),
            is_guessing: false,
            rollouts: BTreeSet::new(),
            migrating: dirty::migrating(input.state),
            held: BTreeMap::new(),
            leaving: Vec::new(),
            put_off: BTreeSet::new(),
            placer: Placer::new(input.state, input.liveness, input.now),
            budgets: BTreeMap::new(),
            wake: BTreeMap::new(),
            ids,
        }
    }

    pub(super) fn into_plan(mut self) -> Plan {
        // A rollout depends on where its tasks are, and this has changed.
        if !self.draft.is_empty() {
            self.again.append(&mut self.rollouts);
        }
        // A successor of a leaving task found no node. Another slot may get its turn.
        for (service, id) in &self.leaving {
            let successor = self.draft.task(*id);
            if successor.is_none_or(|task| task.node_id.is_none()) {
                self.again.insert(*service);
            }
        }
        let (actions, steps) = self.draft.into_actions();
        Plan {
            actions,
            wake: self.wake,
            again: self.again,
            steps,
        }
    }

    /// Schedules another pass over the service at this time. A time that has passed is ignored,
    /// because this pass covers it.
    pub(super) fn wake_at(&mut self, service: ServiceId, at: Timestamp) {
        if at > self.now {
            self.wake
                .entry(service)
                .and_modify(|earlier| *earlier = at.min(*earlier))
                .or_insert(at);
        }
    }

    /// Must precede each stop that leaves a slot without a running task.
    pub(super) fn spend_budget<'t>(
        &mut self,
        service: &Service,
        tasks: impl Iterator<Item = &'t Task>,
    ) -> Result<(), WaitingOn> {
        let draft = &self.draft;
        let state = self.draft.state();
        let budget = self.budgets.entry(service.id).or_insert_with(|| {
            let rows = state
                .tasks_of_service(service.id)
                .filter_map(|task| draft.task(task.id));
            DisruptionBudget::of(
                state,
                Some(ClusterView {
                    state,
                    liveness: self.liveness,
                    now: self.now,
                }),
                service,
                rows,
            )
        });
        let spent = budget.as_mut().map_or(Ok(()), |budget| budget.spend(tasks));
        if let Some(at) = budget
            .as_ref()
            .and_then(|budget| budget.changes_at)
            .filter(|_| spent.is_err())
        {
            self.wake_at(service.id, at);
        }
        spent.map_err(|exceeded| WaitingOn::Budget(Box::new(exceeded)))
    }

    pub(super) fn is_down(&self, node: Option<NodeId>) -> bool {
        node.is_some_and(|node| self.liveness.of(node) == NodeState::Down)
    }

    /// Returns whether the node's host is shutting down. This counts once the state has the node's engine
    /// as unavailable, because successors could be placed on the same node before.
    pub(super) fn is_shutting_down(&self, node: Option<NodeId>) -> bool {
        node.filter(|node| self.liveness.shutting_down().contains(node))
            .and_then(|node| self.draft.node(node)?.description.as_ref())
            .is_some_and(|description| description.engine_health != EngineHealth::Ok)
    }

    /// Returns where a serving task is to move, unless this pass has cancelled the move.
    pub(super) fn destination(&self, task: &Task) -> Option<NodeId> {
        let to = task
            .moves_to
            .filter(|_| task.is_active() && task.status.state == TaskState::Running)?;
        self.draft
            .task(task.id)
            .and_then(|row| row.moves_to)
            .filter(|kept| *kept == to)
    }

    pub(super) fn create(&mut self, service: &Service, slot: Slot, next: NextTask) -> TaskId {
        if let StartCondition::At(at) = next.start {
            self.wake_at(service.id, at);
        }
        let (desired, start_after) = next.start.into_desired();
        let id = self.ids.task_id();
        let new = NewTask {
            id,
            service_id: service.id,
            slot,
            template_version: next.template,
            desired,
            start_after,
            restarts: next.restarts,
        };
        self.draft.create(&new);
        id
    }
}

/// Parameters of a slot's next task.
#[derive(Clone, Debug)]
pub(super) struct NextTask {
    pub(super) template: TemplateVersion,
    pub(super) start: StartCondition,
    pub(super) restarts: RestartRecord,
}
