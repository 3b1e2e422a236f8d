//! Finds the running tasks that may have data in a `VOLUME` of their image, or in a mount without a name.
//!
//! Admission gives a service with a single replica a volume for that data. A service lacks that volume if it was
//! created before the upgrade, or if its image could not be read at admission. The task's node is then asked where the
//! data is. The data stays in place, and the service gets the mount without a restart of its task.

use muster_types::{service::Service, task::Task, task_state::TaskState};

use crate::state::State;

/// A node's failure to keep the data that a task has in a volume without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedPin {
    /// All directories of the container that have such data. None of them is pinned before all are.
    pub targets: Vec<String>,
    /// The first of the node's errors.
    pub error: String,
}

/// Returns the tasks to check on their nodes.
pub fn candidates(state: &State) -> impl Iterator<Item = &Task> {
    let is_upgraded = state.is_upgraded();
    let services = state.services().take_while(move |_| is_upgraded);
    services.filter_map(|service| only_task(state, service))
}

/// Returns the task of a service with one replica, unless that service is being changed or keeps no such data.
pub(crate) fn only_task<'a>(state: &'a State, service: &'a Service) -> Option<&'a Task> {
    let spec = &service.spec;
    let stack = muster_types::stack::owner(&spec.labels).and_then(|name| state.stack(name));
    let rollout = service.rollout.as_ref();
    if spec.mode.replicas() != Some(1)
        || !spec.may_have_undeclared_data()
        || stack.is_some_and(|stack| stack.is_active())
        || rollout.is_some_and(|rollout| !rollout.state.is_over())
    {
        return None;
    }
    let mut tasks = state
        .tasks_of_service(service.id)
        .filter(|task| !task.status.state.is_final());
    let task = tasks.next()?;
    let is_current = task.is_active()
        && task.status.state == TaskState::Running
        && task.template_version == service.template_version;
    (is_current && tasks.next().is_none()).then_some(task)
}
