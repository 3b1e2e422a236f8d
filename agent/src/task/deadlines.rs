//! The deadlines of the steps in which a task that does not run yet depends on this node alone.
//!
//! A task's actor sets them, and the monitor reports the tasks that have missed theirs. The managers decide whether
//! such a task goes elsewhere, so a step is never aborted here. A wait for secrets, for volumes, for a device, for
//! another task or for the application has no deadline.
//!
//! A running task has a deadline while the engine cannot run its health check. It stays, and the managers report it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{id::TaskId, lock::MutexExt};
use tokio::time::Instant;

/// Time for a step that usually takes a moment, such as the start of a container.
pub(super) const SHORT_STEP: Duration = Duration::from_secs(120);
/// Time for a turn among many tasks, and between two signs of progress of a pull. Layers are unpacked without any.
pub(super) const LONG_STEP: Duration = Duration::from_secs(600);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepDeadlines(Arc<Mutex<BTreeMap<TaskId, Instant>>>);

impl StepDeadlines {
    /// Replaces the task's deadline. `None` removes it.
    pub(super) fn set(&self, task: TaskId, limit: Option<Duration>) {
        let mut deadlines = self.0.locked();
        match limit {
            Some(limit) => deadlines.insert(task, Instant::now() + limit),
            None => deadlines.remove(&task),
        };
    }

    /// Sets a deadline unless the task has one.
    pub(super) fn keep_or_set(&self, task: TaskId, limit: Duration) {
        let mut deadlines = self.0.locked();
        deadlines.entry(task).or_insert(Instant::now() + limit);
    }

    pub(crate) fn missed(&self) -> BTreeSet<TaskId> {
        let now = Instant::now();
        let deadlines = self.0.locked();
        let missed = deadlines.iter().filter(|(_, deadline)| **deadline <= now);
        missed.map(|(task, _)| *task).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_renews_a_deadline_and_a_repeated_failure_does_not() {
        let deadlines = StepDeadlines::default();
        let [pulling, failing, waiting] = [1, 2, 3].map(TaskId::from_bits);
        deadlines.set(waiting, Some(SHORT_STEP));
        deadlines.set(waiting, None);
        for _ in 0..3 {
            deadlines.set(pulling, Some(SHORT_STEP));
            deadlines.keep_or_set(failing, SHORT_STEP);
            advance(SHORT_STEP / 2).await;
        }
        assert_eq!(deadlines.missed(), BTreeSet::from([failing]));
    }
}
