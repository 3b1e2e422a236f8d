//! Decides what an executor's error means for the task in which it occurred. Pure.
//!
//! An unavailable engine decides nothing. The interrupted step is repeated once the engine is back.

use std::time::Duration;

use super::outcome::TaskOutcome;
use crate::executor::ExecutorError;

/// Maximum number of tries of a preparation or a start, if the engine responds with an error that
/// another try may not meet. After them the task fails, and its restart policy continues with a new
/// task.
const TRIES_MAX: u32 = 3;

/// Backoff delays between tries. They double from the first to the longest, which limits how late a task
/// notices that its engine is back.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskOperation {
    Preparing,
    Starting,
    Watching,
    Stopping,
    Removing,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum AfterError {
    /// Try again after a delay. Holds the message to report until then.
    Retry(String),
    Finish(TaskOutcome),
    /// The container does not exist, or not any longer.
    Gone,
}

/// `tries` includes the current one.
pub(super) fn of_error(doing: TaskOperation, error: &ExecutorError, tries: u32) -> AfterError {
    match (doing, error) {
        (_, ExecutorError::Unavailable(_)) => AfterError::Retry(format!("{error}; waits for it")),
        (TaskOperation::Preparing | TaskOperation::Starting, ExecutorError::Rejected(why)) => {
            AfterError::Finish(TaskOutcome::rejected(why.clone()))
        }
        (TaskOperation::Preparing | TaskOperation::Starting, ExecutorError::Failed(why))
            if tries < TRIES_MAX =>
        {
            AfterError::Retry(format!("tries again: {why}"))
        }
        // Rejected, as in Swarm: without a container, nothing could have failed. The planner
        // distinguishes the two states so that it does not prepare the next attempt before its
        // delay is over.
        (TaskOperation::Preparing, ExecutorError::Failed(why)) => {
            AfterError::Finish(TaskOutcome::rejected(why.clone()))
        }
        (TaskOperation::Starting, ExecutorError::Failed(why)) => {
            AfterError::Finish(TaskOutcome::failed(why.clone()))
        }
        (TaskOperation::Preparing, ExecutorError::Gone) => AfterError::Retry(
            "its container was removed before it was started; creating it again".to_owned(),
        ),
        (
            TaskOperation::Starting
            | TaskOperation::Watching
            | TaskOperation::Stopping
            | TaskOperation::Removing,
            ExecutorError::Gone,
        ) => AfterError::Gone,
        (
            TaskOperation::Watching | TaskOperation::Stopping | TaskOperation::Removing,
            ExecutorError::Rejected(why) | ExecutorError::Failed(why),
        ) => AfterError::Retry(format!("tries again: {why}")),
    }
}

/// Returns the delay before try number `tries` + 1.
pub(super) fn delay(tries: u32) -> Duration {
    BACKOFF_FIRST
        .saturating_mul(1 << tries.saturating_sub(1).min(16))
        .min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_types::task_state::TaskState;

    #[test]
    fn unavailable_engine_fails_no_task() {
        let away = ExecutorError::Unavailable("connection refused".to_owned());
        for doing in [
            TaskOperation::Preparing,
            TaskOperation::Starting,
            TaskOperation::Watching,
            TaskOperation::Stopping,
            TaskOperation::Removing,
        ] {
            let verdict = of_error(doing, &away, u32::MAX);
            let AfterError::Retry(message) = verdict else {
                panic!("{doing:?}: {verdict:?}")
            };
            assert_eq!(
                message,
                "engine unavailable: connection refused; waits for it"
            );
        }
    }

    #[test]
    fn a_rejected_start_is_rejected_and_a_start_that_fails_repeatedly_fails() {
        let final_state_in = |doing, error, tries| match of_error(doing, &error, tries) {
            AfterError::Finish(outcome) => Some(outcome.state),
            AfterError::Retry(_) | AfterError::Gone => None,
        };
        let finished = |error, tries| final_state_in(TaskOperation::Starting, error, tries);
        assert_eq!(
            finished(ExecutorError::Rejected("no such command".to_owned()), 1),
            Some(TaskState::Rejected)
        );
        assert_eq!(
            finished(ExecutorError::Failed("port taken".to_owned()), 1),
            None
        );
        assert_eq!(
            finished(ExecutorError::Failed("port taken".to_owned()), TRIES_MAX),
            Some(TaskState::Failed)
        );
        let unpulled = || ExecutorError::Failed("connection refused".to_owned());
        assert_eq!(
            final_state_in(TaskOperation::Preparing, unpulled(), TRIES_MAX - 1),
            None
        );
        assert_eq!(
            final_state_in(TaskOperation::Preparing, unpulled(), TRIES_MAX),
            Some(TaskState::Rejected)
        );
    }

    #[test]
    fn backoff_grows_to_its_limit() {
        let shown: Vec<_> = (1..=7).map(|tries| delay(tries).as_millis()).collect();
        assert_eq!(shown, [250, 500, 1000, 2000, 4000, 5000, 5000]);
        assert_eq!(delay(u32::MAX), BACKOFF_MAX);
    }
}
