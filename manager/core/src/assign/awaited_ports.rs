//! Decides at which published ports a new task has to listen before it is ready.
//!
//! A published port need not have a server, so only the ports at which the task's predecessor listened count. The nodes
//! report those to the leader, outside of the log. Without such a report, a task waits only for a moment.

use muster_types::{
    assignment::AwaitedPorts,
    endpoint::{PortConfig, Protocol},
    id::TaskId,
    route::report::TaskListeners,
    service::Service,
    task::Task,
    task_state::TaskState,
};

use crate::{services::sidecar_owners::SidecarOwners, state::State};

/// `listeners_of` returns what the node of a task has reported about it.
#[must_use]
pub fn of(
    state: &State,
    sidecar_owners: &SidecarOwners<'_>,
    task: TaskId,
    listeners_of: impl FnOnce(&Task) -> TaskListeners,
) -> Option<AwaitedPorts> {
    let task = state
        .task(task)
        .filter(|task| task.is_active() && task.status.state < TaskState::Running)?;
    let service = state.service(task.service_id)?;
    // A standby need not listen.
    let is_server = service.run.is_none() && task.template.spec.container.checks.primary.is_none();
    if !is_server || service.spec.endpoint.ports.is_empty() {
        return None;
    }
    let predecessor = state
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| other.status.running_at.is_some())
        .max_by_key(|other| (other.is_active(), other.created_at, other.id))?;
    let may_roll_back = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.may_roll_back());
    let is_new_version = task.template_version == service.template_version
        && predecessor.template_version != task.template_version;
    let mut awaited = AwaitedPorts {
        are_required: may_roll_back && is_new_version,
        ..AwaitedPorts::default()
    };
    let listeners = listeners_of(predecessor);
    for port in service
        .spec
        .endpoint
        .ports
        .iter()
        .filter(|port| port.protocol == Protocol::Tcp)
    {
        let former = former_target(service, predecessor, port).unwrap_or(port.target);
        if listeners.open.contains(&former) || listeners.open.contains(&port.target) {
            awaited.targets.insert(port.target);
        } else if awaited.are_required && !listeners.closed.contains(&port.target) {
            awaited.undecided.insert(port.target);
        }
    }
    (!awaited.is_empty() && !sidecar_owners.contains(service)).then_some(awaited)
}

/// Returns the port of the predecessor's container that was published at the same port of the hosts.
fn former_target(service: &Service, predecessor: &Task, port: &PortConfig) -> Option<u16> {
    let previous = service.previous.as_ref()?;
    if previous.template_version != predecessor.template_version || port.published == 0 {
        return None;
    }
    let mut ports = previous.spec.endpoint.ports.iter();
    let former = ports
        .find(|former| former.protocol == port.protocol && former.published == port.published)?;
    Some(former.target)
}
