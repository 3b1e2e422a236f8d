//! Hints about what to check: services, and single slots of services. They never say what to do.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::ServiceId,
    node::Availability,
    service::{Mode, Service},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};

use crate::state::State;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirtySet {
    Everything,
    Services(BTreeMap<ServiceId, PlanScope>),
}

/// Part of a service to check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanScope {
    Whole,
    Slots(BTreeSet<Slot>),
}

impl Default for DirtySet {
    fn default() -> Self {
        DirtySet::Services(BTreeMap::new())
    }
}

impl DirtySet {
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        match self {
            DirtySet::Everything => false,
            DirtySet::Services(services) => services.is_empty(),
        }
    }

    /// Returns about how many slots a plan checks. The time for the plan grows with it. A hint
    /// about one slot counts as the whole service during a rollout. Migrations are left out, because
    /// the search for them takes as long as a short plan.
    #[must_use]
    pub fn slot_count(&self, state: &State) -> usize {
        let of_service = |id| {
            let present = state.counts_of_service(id).map_or(0, |of| of.rows.len());
            match state.service(id).map(|service| service.spec.mode) {
                Some(Mode::Replicated { replicas }) => {
                    present.max(usize::try_from(replicas).unwrap_or(usize::MAX))
                }
                Some(Mode::ReplicatedJob { completions, .. }) => {
                    present.max(usize::try_from(completions).unwrap_or(usize::MAX))
                }
                Some(Mode::Global | Mode::GlobalJob) | None => present,
            }
        };
        let of_part = |(id, part): (&ServiceId, &PlanScope)| match (part, state.service(*id)) {
            (PlanScope::Slots(_), Some(service)) if !has_independent_slots(state, service) => {
                of_service(*id)
            }
            (PlanScope::Slots(slots), _) => slots.len(),
            (PlanScope::Whole, _) => of_service(*id),
        };
        let counts: Box<dyn Iterator<Item = usize>> = match self {
            DirtySet::Everything => Box::new(state.service_ids().map(of_service)),
            DirtySet::Services(services) => Box::new(services.iter().map(of_part)),
        };
        counts.fold(0, usize::saturating_add)
    }

    /// Returns whether the whole service is to be checked.
    #[must_use]
    pub fn has_whole(&self, id: ServiceId) -> bool {
        match self {
            DirtySet::Everything => true,
            DirtySet::Services(services) => services.get(&id) == Some(&PlanScope::Whole),
        }
    }

    pub fn add_service(&mut self, id: ServiceId) {
        self.add_part(id, PlanScope::Whole);
    }

    pub fn add_slot(&mut self, id: ServiceId, slot: Slot) {
        self.add_part(id, PlanScope::Slots([slot].into()));
    }

    pub fn add(&mut self, more: DirtySet) {
        match more {
            DirtySet::Everything => *self = DirtySet::Everything,
            DirtySet::Services(services) => services
                .into_iter()
                .for_each(|(id, part)| self.add_part(id, part)),
        }
    }

    fn add_part(&mut self, id: ServiceId, more: PlanScope) {
        let DirtySet::Services(services) = self else {
            return;
        };
        let part = services
            .entry(id)
            .or_insert_with(|| PlanScope::Slots(BTreeSet::new()));
        match (&mut *part, more) {
            (PlanScope::Whole, _) => {}
            (PlanScope::Slots(_), PlanScope::Whole) => *part = PlanScope::Whole,
            (PlanScope::Slots(slots), PlanScope::Slots(more)) => slots.extend(more),
        }
    }
}

impl FromIterator<ServiceId> for DirtySet {
    fn from_iter<I: IntoIterator<Item = ServiceId>>(services: I) -> Self {
        DirtySet::Services(
            services
                .into_iter()
                .map(|id| (id, PlanScope::Whole))
                .collect(),
        )
    }
}

/// Returns the services with a slot that migrates or has to: a task leaves a drained node or is to
/// move, or has terminated there and its successor does not run yet.
pub(super) fn migrating(state: &State) -> BTreeSet<ServiceId> {
    let drained = state
        .nodes()
        .filter(|node| node.spec.availability == Availability::Drain);
    let called_home = state
        .stacks()
        .filter_map(|stack| stack.latest_move.as_ref())
        .flat_map(|latest_move| latest_move.step.tasks());
    drained
        .flat_map(|node| state.tasks_of_node(node.id))
        .filter(|task| task.is_active() || awaits_successor(state, task))
        .chain(state.moving_tasks())
        .map(|task| task.service_id)
        .chain(called_home.map(|moved| moved.service))
        .collect()
}

/// Returns whether the slot of an terminated task is wanted and no task runs there.
fn awaits_successor(state: &State, terminated: &Task) -> bool {
    let mut current = state
        .tasks_of_slot(terminated.service_id, terminated.slot)
        .filter(|task| task.desired <= DesiredState::Running)
        .peekable();
    current.peek().is_some() && current.all(|task| task.status.state != TaskState::Running)
}

/// Returns whether the slots of the service are independent of each other at present so that a
/// change of one cannot matter to another. They share the number of replicas, a rollout, a primary and a
/// disruption budget. Slots that migrate also share the turns of the service ([`migrating`]).
pub(super) fn has_independent_slots(state: &State, service: &Service) -> bool {
    let Some(counts) = state.counts_of_service(service.id) else {
        return false;
    };
    let is_complete = match service.spec.mode {
        Mode::Replicated { replicas } => usize::try_from(replicas) == Ok(counts.slots),
        // Its slots share the number of tasks at a time until nothing is left to do.
        Mode::ReplicatedJob { completions, .. } => service
            .run
            .as_ref()
            .is_some_and(|run| run.remaining(completions) == 0),
        Mode::Global | Mode::GlobalJob => true,
    };
    is_complete
        && service.spec.task.container.checks.primary.is_none()
        && crate::services::members::max_unavailable(state, service).is_none()
        && service
            .rollout
            .as_deref()
            .is_none_or(crate::services::predicates::is_over)
        && counts
            .versions
            .keys()
            .all(|version| *version == service.template_version)
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::NodeId, rollout::RolloutState, task_state::TaskState, version::TemplateVersion,
    };

    use super::*;
    use crate::{plan::schedule::fixture, services::task_steps};

    #[test]
    fn a_hint_about_one_slot_counts_as_the_whole_service_during_a_rollout() {
        let mut service = fixture::service(1);
        service.spec.mode = Mode::Replicated { replicas: 3 };
        let node = fixture::node(1);
        let tasks = (1..=3).map(|slot| fixture::task(slot.into(), &service, slot, &node));
        let (mut state, _) = fixture::cluster([node.clone()], tasks);
        state.put_service(service.clone());
        let mut dirty = DirtySet::default();
        dirty.add_slot(service.id, Slot::Number(2));
        assert_eq!(dirty.slot_count(&state), 1);
        service.rollout = Some(Box::new(task_steps::begin_rollout(
            RolloutState::Updating,
            TemplateVersion(1),
            fixture::NOW,
            String::new(),
        )));
        state.put_service(service);
        assert_eq!(dirty.slot_count(&state), 3);
    }

    #[test]
    fn terminated_tasks_on_a_drained_node_do_not_join_the_slots() {
        let mut drained = fixture::node(1);
        let other = fixture::node(2);
        drained.spec.availability = Availability::Drain;
        let service = fixture::service(1);
        let mut terminated = fixture::task(1, &service, 1, &drained);
        terminated.desired = DesiredState::Shutdown;
        terminated.status.state = TaskState::Shutdown;
        let mut successor = fixture::task(2, &service, 1, &other);
        let is_migrating = |successor: &Task| {
            let tasks = [terminated.clone(), successor.clone()];
            let (state, _) = fixture::cluster([drained.clone(), other.clone()], tasks);
            !migrating(&state).is_empty()
        };
        assert!(!is_migrating(&successor));
        successor.status.state = TaskState::Starting;
        assert!(is_migrating(&successor));
        successor.node_id = Some(NodeId::from_bits(1));
        successor.status.state = TaskState::Running;
        assert!(is_migrating(&successor), "it runs on the drained node");
    }
}
