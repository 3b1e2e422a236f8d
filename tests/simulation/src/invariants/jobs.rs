//! A finished task of a job never runs again, whoever leads.

use muster_core::state::State;
use muster_types::task_state::TaskState;

/// Fails if a slot of a job got a task after another one had succeeded there. Two tasks may succeed if
/// the managers took the first one for lost.
pub fn run_once(raft_id: u64, state: &State) -> Result<(), String> {
    for service in state.services() {
        let Some(run) = service.run.as_deref() else {
            continue;
        };
        for slot in &run.completed {
            let tasks = || {
                state
                    .tasks_of_slot(service.id, *slot)
                    .filter(|task| run.has(task))
            };
            let completed = tasks().filter(|task| task.status.state == TaskState::Complete);
            let Some(first) = completed.map(|task| task.status.at).min() else {
                continue;
            };
            if let Some(again) = tasks().find(|task| task.created_at > first) {
                return Err(format!(
                    "manager {raft_id} runs slot {slot} of {} again: task {} was created after a success",
                    service.spec.name, again.id
                ));
            }
        }
    }
    Ok(())
}
