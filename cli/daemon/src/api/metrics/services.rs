//! Tasks of each service in numbers, and the services that have time series of their own.

use std::ops::AddAssign;

use muster_core::{
    services::progress::{Down, job_counts},
    state::State,
};
use muster_types::{
    restart::RestartCondition,
    service::{Mode, Service},
    task::Task,
    task_state::TaskState,
};

/// Maximum number of services with time series of their own. Others are added up so that a cluster never
/// has more series than a small Prometheus can keep.
pub(super) const SERVICES_MAX: usize = 500;
/// Label in place of the name for services that are added up. No service can have this name.
pub(super) const OTHERS: &str = "(others)";

/// Numbers of slots. While a rollout starts a new task before it stops the old one, their slot counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TaskCounts {
    /// Slots in which a task should run now.
    pub(super) desired: usize,
    /// Slots with a container that runs.
    pub(super) running: usize,
    /// Slots with a task that has passed its health check.
    pub(super) ready: usize,
}

impl AddAssign for TaskCounts {
    fn add_assign(&mut self, other: Self) {
        self.desired += other.desired;
        self.running += other.running;
        self.ready += other.ready;
    }
}

/// Returns the services with time series of their own, and all others. The oldest services come first so
/// that a new service takes no series from another.
pub(super) fn split(state: &State) -> (Vec<&Service>, Vec<&Service>) {
    let mut services: Vec<&Service> = state.services().collect();
    services.sort_unstable_by_key(|service| (service.created_at, service.id));
    let others = services.split_off(services.len().min(SERVICES_MAX));
    (services, others)
}

pub(super) fn count(state: &State, down: &Down, service: &Service) -> TaskCounts {
    let tasks: Vec<&Task> = state.tasks_of_service(service.id).collect();
    let slots = || tasks.chunk_by(|one, other| one.slot == other.slot);
    let is_there =
        |task: &Task| task.is_active() && !task.node_id.is_some_and(|node| down.contains(&node));
    let runs = |task: &&Task| {
        is_there(task) && matches!(task.status.state, TaskState::Starting | TaskState::Running)
    };
    let serves = |task: &&Task| is_there(task) && task.status.is_ready();
    let job = || job_counts(service, &tasks, down).open;
    let desired = match service.spec.mode {
        Mode::Replicated { replicas } => {
            let done = slots().filter(|slot| is_done(slot)).count();
            usize::try_from(replicas)
                .unwrap_or(usize::MAX)
                .saturating_sub(done)
        }
        // The service has one slot for each node that fits.
        Mode::Global => slots()
            .filter(|slot| slot.iter().any(|task| task.is_active()))
            .count(),
        Mode::ReplicatedJob { max_concurrent, .. } => {
            let most = max_concurrent.and_then(|most| usize::try_from(most).ok());
            job().min(most.unwrap_or(usize::MAX))
        }
        Mode::GlobalJob => job(),
    };
    TaskCounts {
        desired,
        running: slots().filter(|slot| slot.iter().any(runs)).count(),
        ready: slots().filter(|slot| slot.iter().any(serves)).count(),
    }
}

/// Returns whether the slot's last task succeeded and is not to be started again.
fn is_done(slot: &[&Task]) -> bool {
    let last = slot.iter().max_by_key(|task| (task.created_at, task.id));
    last.is_some_and(|task| {
        task.status.state == TaskState::Complete
            && task.template.spec.restart.condition != RestartCondition::Any
    })
}
