//! The nodes that run tasks, as far as a manager notices them. They send heartbeats and report that
//! every task has reached its desired state. The tasks of jobs then succeed.

use crate::volumes::Volumes;
use std::time::Duration;

use muster_manager::Handle;
use muster_types::{
    assignment::TaskReport,
    id::NodeId,
    task::TaskStatus,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};
use tokio::time::{Instant, timeout};

use crate::{chance::SeededRng, cluster::WORKERS, invariants::Invariants};

/// Maximum time for a heartbeat or a round of reports. Reports that are not confirmed by then are
/// sent again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Handles a heartbeat as a session does.
async fn heartbeat(node: NodeId, leader: Handle, invariants: Invariants) {
    let sent = Instant::now();
    leader.leases().renew(node, Duration::ZERO);
    if timeout(TIMEOUT, leader.led_at(sent)).await.is_ok() {
        invariants.renewed(node, leader.config().raft_id, sent);
    }
}

/// Sends the heartbeats of all nodes, except for an occasional one, and reports the tasks that
/// changed.
pub async fn serve(
    leader: &Handle,
    chance: &SeededRng,
    volumes: &Volumes,
    invariants: &Invariants,
) {
    for node in WORKERS {
        if !chance.permille(50) {
            tokio::spawn(heartbeat(node, leader.clone(), invariants.clone()));
        }
        let reports: Vec<TaskReport> = leader.replica().read(|state| {
            let assignments = muster_core::assign::assignments(state, node);
            let tasks = state.tasks_of_node(node).filter_map(|task| {
                let is_of_job = state
                    .service(task.service_id)
                    .is_some_and(|service| service.run.is_some());
                let next = match task.desired {
                    DesiredState::Running
                        if is_of_job && task.status.state == TaskState::Running =>
                    {
                        TaskState::Complete
                    }
                    DesiredState::Running
                        if task.status.state < TaskState::Running
                            && !volumes.start(node, assignments.get(&task.id)?, invariants) =>
                    {
                        TaskState::Rejected
                    }
                    DesiredState::Running => TaskState::Running,
                    DesiredState::Ready => TaskState::Ready,
                    DesiredState::Shutdown | DesiredState::Remove => {
                        volumes.stop(task.id, invariants);
                        TaskState::Shutdown
                    }
                };
                let status = TaskStatus::new(next, Timestamp::EPOCH, "");
                (task.status.state < next).then_some(TaskReport {
                    task_id: task.id,
                    fence: task.fence,
                    status,
                })
            });
            tasks.take(20).collect()
        });
        if !reports.is_empty() {
            // The next round repeats failed reports.
            let _ = timeout(TIMEOUT, leader.reports().submit(node, reports)).await;
        }
    }
    let _ = timeout(TIMEOUT, volumes.run_jobs(leader, chance)).await;
}
