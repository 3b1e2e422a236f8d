//! Ideal agents for a dry run. Each task reaches its desired state at once, and the tasks of jobs
//! succeed. Nodes that are down or unknown do nothing.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    assignment::TaskReport,
    id::{NodeId, ServiceId},
    members::CheckResults,
    node::NodeState,
    task::{Task, TaskStatus},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};

use crate::{
    cluster::liveness::Liveness,
    plan::{DirtySet, PlanScope},
    state::State,
};

/// Returns the dirty services, each with its dirty part.
pub(super) fn scopes<'d>(state: &State, dirty: &'d DirtySet) -> Vec<(ServiceId, &'d PlanScope)> {
    match dirty {
        DirtySet::Everything => {
            let all: BTreeSet<_> = state.service_ids().collect();
            all.into_iter().map(|id| (id, &PlanScope::Whole)).collect()
        }
        DirtySet::Services(services) => services.iter().map(|(id, part)| (*id, part)).collect(),
    }
}

/// Returns the reports about the tasks in `planned` that have not reached their desired state.
pub(super) fn reports(
    state: &State,
    liveness: &Liveness,
    planned: &DirtySet,
    now: Timestamp,
) -> Vec<(NodeId, TaskReport)> {
    let report = |task: &Task| {
        let node = task.node_id;
        let node = node.filter(|node| liveness.of(*node) == NodeState::Ready)?;
        let report = TaskReport {
            task_id: task.id,
            fence: task.fence,
            status: next_status(state, task, now)?,
        };
        Some((node, report))
    };
    let mut reports = Vec::new();
    for (id, part) in scopes(state, planned) {
        match part {
            PlanScope::Whole => reports.extend(state.tasks_of_service(id).filter_map(report)),
            PlanScope::Slots(slots) => {
                let tasks = slots.iter().flat_map(|slot| state.tasks_of_slot(id, *slot));
                reports.extend(tasks.filter_map(report));
            }
        }
    }
    reports
}

/// The sidecars by the names of their owners.
pub(super) type Sidecars = BTreeMap<String, Vec<ServiceId>>;

pub(super) fn sidecars(state: &State) -> Sidecars {
    let mut all = Sidecars::new();
    for service in state.services() {
        if let Some(owner) = service.spec.task.network_owner() {
            all.entry(owner.to_owned()).or_default().push(service.id);
        }
    }
    all
}

/// Adds the reports of the sidecars that stop with the reported tasks.
pub(super) fn stop_sidecars(
    state: &State,
    sidecars: &Sidecars,
    reports: &mut Vec<(NodeId, TaskReport)>,
) {
    let runs =
        |task: &&Task| (TaskState::Starting..=TaskState::Running).contains(&task.status.state);
    let stopped = reports
        .iter()
        .filter(|(_, report)| !sidecars.is_empty() && report.status.state.is_final());
    let mut stopped: Vec<_> = stopped
        .map(|(node, report)| (*node, report.task_id, report.status.at))
        .collect();
    let mut reported = BTreeSet::new();
    while let Some((node, id, at)) = stopped.pop() {
        let owner = state
            .task(id)
            .filter(runs)
            .filter(|task| task.slot.can_have_sidecars());
        let services = owner.and_then(|owner| sidecars.get(&owner.service_name));
        let tasks = services
            .into_iter()
            .flatten()
            .flat_map(|id| state.tasks_of_service(*id));
        for task in tasks.filter(runs) {
            if task.node_id == Some(node) && task.is_active() && reported.insert(task.id) {
                let status = TaskStatus {
                    running_at: task.status.running_at,
                    ..TaskStatus::new(TaskState::Shutdown, at, "")
                };
                reports.push((
                    node,
                    TaskReport {
                        task_id: task.id,
                        fence: task.fence,
                        status,
                    },
                ));
                stopped.push((node, task.id, at));
            }
        }
    }
}

/// Returns whether the task's next report is its success.
pub(super) fn completes(state: &State, task: &Task) -> bool {
    let service = state.service(task.service_id);
    task.is_active()
        && task.desired == DesiredState::Running
        && service.is_some_and(|service| service.spec.mode.is_job())
}

fn next_status(state: &State, task: &Task, now: Timestamp) -> Option<TaskStatus> {
    let present = &task.status;
    let next = match task.desired {
        _ if present.state.is_final() => present.state,
        DesiredState::Ready => present.state.max(TaskState::Ready),
        DesiredState::Running if completes(state, task) => TaskState::Complete,
        DesiredState::Running => TaskState::Running,
        DesiredState::Shutdown | DesiredState::Remove => TaskState::Shutdown,
    };
    let removed = present.removed || task.desired == DesiredState::Remove;
    let has_run = matches!(next, TaskState::Running | TaskState::Complete);
    (next != present.state || removed != present.removed).then(|| TaskStatus {
        running_at: present.running_at.or(has_run.then_some(now)),
        exit_code: present
            .exit_code
            .or((next == TaskState::Complete).then_some(0)),
        removed,
        checks: CheckResults {
            primary_since: has_run.then_some(now),
            ..CheckResults::default()
        },
        ..TaskStatus::new(next, now, "")
    })
}
