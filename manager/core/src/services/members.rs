//! Services with members: which task is the primary, and whether a ready task may be stopped.
//!
//! The application elects its primary, and the tasks' checks report it as a claim. The oldest claim gets the traffic.
//! That follows from the rows alone, so a new leader changes nothing. If the holder's node is down and another task
//! claims, the planner supersedes the holder's claim.

use std::collections::BTreeSet;

use muster_types::{
    budget::BudgetExceeded,
    id::{NodeId, ServiceId},
    node::NodeState,
    service::{Mode, Service},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    waiting::WaitingOn,
};

use crate::{
    cluster::liveness::{ClusterView, REPORT_TIME},
    migrate::replay,
    state::{State, VolumeOperation},
    volumes,
};

pub(crate) fn has_primary_check(task: &Task) -> bool {
    task.template.spec.container.checks.primary.is_some()
}

/// Returns since when the task claims to be the primary.
pub(crate) fn claim(task: &Task) -> Option<Timestamp> {
    let runs = task.is_active() && task.status.state == TaskState::Running;
    task.status
        .checks
        .primary_since
        .filter(|_| runs && !task.status.checks.is_superseded)
}

/// Returns the tasks that claim to be the primary, beginning with the one that is.
pub(crate) fn claimants(state: &State, service: ServiceId) -> Vec<&Task> {
    let mut all: Vec<_> = state
        .tasks_of_service(service)
        .filter(|task| claim(task).is_some())
        .collect();
    all.sort_by_key(|task| (claim(task), task.id));
    all
}

pub(crate) fn primary(state: &State, service: ServiceId) -> Option<&Task> {
    claimants(state, service).first().copied()
}

#[must_use]
pub fn is_primary(state: &State, task: &Task) -> bool {
    let Some(since) = claim(task) else {
        return false;
    };
    let is_older = |other: &Task| claim(other).is_some_and(|at| (at, other.id) < (since, task.id));
    !state.tasks_of_service(task.service_id).any(is_older)
}

/// Returns whether the service's name, ports and routes lead to the task while it is ready. During an update that adds
/// or removes the check, the tasks without it get the traffic if there is no primary.
pub(crate) fn gets_traffic(task: &Task, primary: Option<&Task>) -> bool {
    primary.map_or(!has_primary_check(task), |primary| primary.id == task.id)
}

/// Returns the disruption budget that applies.
pub(crate) fn max_unavailable(state: &State, service: &Service) -> Option<u32> {
    let has_members = || {
        matches!(service.spec.mode, Mode::Replicated { replicas: 2.. })
            && replay::budgets_slot_volumes(state)
            && volumes::has_slot_volumes(state, service)
    };
    service
        .spec
        .update
        .max_unavailable
        .or_else(|| has_members().then_some(1))
}

/// Returns the reason if the task's slot waits for the budget.
pub(crate) fn exceeded_budget(task: &Task) -> Option<&BudgetExceeded> {
    let Some(WaitingOn::Budget(exceeded)) = &task.waiting else {
        return None;
    };
    Some(exceeded)
}

/// The disruption budget of one service, and its slots without a ready task, whatever the cause. Those that an
/// operation is about to stop count too.
#[derive(Debug)]
pub(crate) struct DisruptionBudget<'a> {
    service: String,
    max: u32,
    unavailable: BTreeSet<Slot>,
    /// Those of them that are ready by rows which their nodes have yet to confirm.
    unconfirmed: BTreeSet<Slot>,
    /// `None` in `apply`, which takes all nodes for ready.
    view: Option<ClusterView<'a>>,
    /// The next time at which a node that has returned counts again.
    pub(crate) changes_at: Option<Timestamp>,
}

impl<'a> DisruptionBudget<'a> {
    /// `tasks` are those of the service. Returns `None` if it has no budget.
    pub(crate) fn of<'t>(
        state: &State,
        view: Option<ClusterView<'a>>,
        service: &Service,
        tasks: impl Iterator<Item = &'t Task>,
    ) -> Option<Self> {
        let mut budget = Self {
            max: max_unavailable(state, service)?,
            service: service.spec.name.clone(),
            unavailable: BTreeSet::new(),
            view,
            unconfirmed: BTreeSet::new(),
            changes_at: None,
        };
        let mut slots = BTreeSet::new();
        let mut available = BTreeSet::new();
        for task in tasks.filter(|task| task.desired <= DesiredState::Running) {
            slots.insert(task.slot);
            let Some(node) = task.node_id.filter(|_| budget.protects(task)) else {
                continue;
            };
            // A row from before a node's return does not show a reboot yet.
            let reported_at = view.and_then(|view| {
                let returned = view
                    .liveness
                    .ready_since(node)
                    .filter(|since| task.created_at < *since)?;
                Some(returned + REPORT_TIME).filter(|at| view.now < *at)
            });
            budget.changes_at = budget.changes_at.into_iter().chain(reported_at).min();
            if reported_at.is_some() || budget.state_of(node) == NodeState::Unknown {
                budget.unconfirmed.insert(task.slot);
            } else if !task.status.is_failing() {
                available.insert(task.slot);
            }
        }
        // The planner gives missing slots the lowest free numbers.
        let replicas = service.spec.mode.replicas()?;
        for number in 1..=replicas {
            if count(&slots) < replicas {
                slots.insert(Slot::Number(number));
            }
        }
        budget.unavailable = &slots - &available;
        for operation in state
            .operations()
            .active
            .iter()
            .filter(|one| one.holds_volumes())
        {
            let held = budget.fit_group(service, operation.tasks(state));
            budget.unavailable.extend(held);
        }
        Some(budget)
    }

    /// Returns the service's slots among the tasks of one operation. Their volumes can only stop together, so a default
    /// budget grows to fit them.
    fn fit_group<'t>(
        &mut self,
        service: &Service,
        tasks: impl Iterator<Item = &'t Task>,
    ) -> BTreeSet<Slot> {
        let slots = tasks
            .filter(|task| task.service_id == service.id)
            .map(|task| task.slot)
            .collect();
        if service.spec.update.max_unavailable.is_none() {
            self.max = self.max.max(count(&slots));
        }
        slots
    }

    /// A host that shuts down stops its tasks in any case.
    fn state_of(&self, node: NodeId) -> NodeState {
        match self.view.map(|view| view.liveness) {
            Some(liveness) if liveness.shutting_down().contains(&node) => NodeState::Down,
            Some(liveness) => liveness.of(node),
            None => NodeState::Ready,
        }
    }

    /// A task whose state is in doubt, as on an unseen node, is neither available nor free to stop.
    fn protects(&self, task: &Task) -> bool {
        task.is_active()
            && task.status.is_ready()
            && task
                .node_id
                .is_some_and(|node| self.state_of(node) != NodeState::Down)
    }

    /// Counts the tasks as stopped if the budget allows it. Tasks that are not ready may always stop.
    pub(crate) fn spend<'t>(
        &mut self,
        tasks: impl Iterator<Item = &'t Task>,
    ) -> Result<(), BudgetExceeded> {
        let slots: BTreeSet<_> = tasks
            .filter(|task| self.protects(task))
            .map(|task| task.slot)
            .collect();
        let more = count(&(&slots - &self.unavailable));
        if slots.is_empty() || count(&self.unavailable).saturating_add(more) <= self.max {
            self.unavailable.extend(slots);
            return Ok(());
        }
        let others = &self.unavailable - &slots;
        let certain = &others - &self.unconfirmed;
        let needed = count(&certain).saturating_add(count(&slots));
        let blocker = others
            .iter()
            .find(|slot| certain.contains(slot) == (needed > self.max));
        Err(BudgetExceeded {
            service: self.service.clone(),
            max: self.max,
            needed,
            unavailable: blocker.copied().filter(|_| count(&slots) <= self.max),
        })
    }
}

fn count(slots: &BTreeSet<Slot>) -> u32 {
    u32::try_from(slots.len()).unwrap_or(u32::MAX)
}

/// Checks that the tasks may stop together for a move or a backup.
pub(crate) fn check_stop(
    state: &State,
    view: Option<ClusterView<'_>>,
    tasks: &[&Task],
) -> Result<(), BudgetExceeded> {
    let services: BTreeSet<_> = tasks.iter().map(|task| task.service_id).collect();
    for service in services.into_iter().filter_map(|id| state.service(id)) {
        let is_own = |task: &&Task| task.service_id == service.id;
        if let Some(mut budget) =
            DisruptionBudget::of(state, view, service, state.tasks_of_service(service.id))
        {
            budget.fit_group(service, tasks.iter().copied());
            budget.spend(tasks.iter().copied().filter(is_own))?;
        }
    }
    Ok(())
}

/// Checks that the operation may take its next step. A restore is a repair, and does not wait.
pub fn check_next_step(
    state: &State,
    view: Option<ClusterView<'_>>,
    row: &VolumeOperation,
) -> Result<(), BudgetExceeded> {
    if row.spec.is_restore() || !row.stops_next() {
        return Ok(());
    }
    check_stop(state, view, &row.tasks(state).collect::<Vec<_>>())
}

/// Returns the services with a budget that a backup of these volumes may freeze or stop.
pub(crate) fn with_volumes(
    state: &State,
    node: Option<NodeId>,
    names: &[String],
) -> BTreeSet<ServiceId> {
    let tasks = node.into_iter().flat_map(|node| state.tasks_of_node(node));
    let users = tasks.filter(|task| {
        task.is_active()
            && volumes::of_task(state, task).any(|one| names.iter().any(|name| *name == one.name))
    });
    let has_budget = |id: &ServiceId| {
        state
            .service(*id)
            .is_some_and(|one| max_unavailable(state, one).is_some())
    };
    users
        .map(|task| task.service_id)
        .filter(has_budget)
        .collect()
}
