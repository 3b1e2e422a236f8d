//! Decides whether a task that exited by itself is followed by another, and after which delay.

use std::time::Duration;

use muster_types::{
    restart::{RestartCondition, RestartPolicy, RestartRecord},
    task::{Task, TaskStatus},
    task_state::TaskState,
    time::Timestamp,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AfterExit {
    Restart {
        restart_delay: Duration,
        record: RestartRecord,
    },
    /// The slot stays as it is until the template changes.
    Stay(NoRestartReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoRestartReason {
    /// The restart condition excludes a restart after such an exit.
    Condition,
    AttemptsUsedUp {
        max_attempts: u32,
    },
}

/// Returns what follows `task`, which has exited by itself.
pub(super) fn after_exit(task: &Task, now: Timestamp) -> AfterExit {
    match task.status.state {
        // The managers did not stop this task. Its agent did because it was cut off, its engine was
        // stopped, or its node was removed. None of these is a failure of the task.
        TaskState::Shutdown | TaskState::Orphaned => {
            return AfterExit::Restart {
                restart_delay: Duration::ZERO,
                record: task.restarts.clone(),
            };
        }
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
        | TaskState::Running
        | TaskState::Complete
        | TaskState::Failed
        | TaskState::Rejected => {}
    }
    let policy = &task.template.spec.restart;
    if !wants_restart(policy.condition, task.status.state) && !is_excused(task) {
        return AfterExit::Stay(NoRestartReason::Condition);
    }
    let recent = recent_attempts(policy, &task.restarts, task.status.at);
    let used = if policy.window.is_zero() {
        task.restarts.attempts
    } else {
        count(&recent)
    };
    if let Some(max_attempts) = policy.max_attempts.filter(|max| used >= *max) {
        return AfterExit::Stay(NoRestartReason::AttemptsUsedUp { max_attempts });
    }
    again(task, now)
}

/// Returns one more attempt, regardless of the restart condition and the maximum number of
/// attempts.
pub(super) fn again(task: &Task, now: Timestamp) -> AfterExit {
    let policy = &task.template.spec.restart;
    // Quick exits without an error are as much of a loop as crashes if they keep recurring.
    let owed = if ran_stably(&task.status) {
        0
    } else {
        task.restarts.failures
    };
    let failures = owed.saturating_add(1);
    let mut recent = recent_attempts(policy, &task.restarts, task.status.at);
    recent.push(now);
    let skipped = recent.len().saturating_sub(RestartRecord::RECENT_MAX);
    recent.drain(..skipped);
    AfterExit::Restart {
        restart_delay: policy
            .delay
            .unwrap_or_else(|| RestartPolicy::backoff(failures))
            .max(delay_min(task, failures)),
        record: RestartRecord {
            failures,
            attempts: task.restarts.attempts.saturating_add(1),
            recent,
        },
    }
}

/// Returns the record for the successor of a task that is replaced through no fault of its own.
/// Failures before a stable run are forgotten.
pub(super) fn carried(task: &Task, now: Timestamp) -> RestartRecord {
    let is_stable = task.status.state == TaskState::Running
        && task
            .status
            .running_at
            .is_some_and(|since| now.since(since) >= RestartPolicy::STABLE_AFTER);
    let failures = if is_stable { 0 } else { task.restarts.failures };
    RestartRecord {
        failures,
        ..task.restarts.clone()
    }
}

/// Returns the minimum delay before the next attempt. Each start of a crash loop adds a few entries
/// to the log. From the second failure in a row on, starts are at least [`RestartPolicy::LOOP_MIN`]
/// apart, whatever delay was requested.
fn delay_min(task: &Task, failures: u32) -> Duration {
    let started_at = task
        .start_after
        .unwrap_or(task.created_at)
        .min(task.status.at);
    if failures < 2 {
        Duration::ZERO
    } else {
        (started_at + RestartPolicy::LOOP_MIN).since(task.status.at)
    }
}

/// Returns whether a task with Compose semantics has failed in a way that ends no container of Docker Compose.
fn is_excused(task: &Task) -> bool {
    let evidence = task.status.evidence.as_ref();
    task.template.spec.has_compose_semantics
        && (task.status.state == TaskState::Rejected
            || evidence.is_some_and(|found| found.health.is_some()))
}

fn wants_restart(condition: RestartCondition, terminated: TaskState) -> bool {
    match condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => terminated.is_failure(),
        RestartCondition::Any => true,
    }
}

/// Returns the attempts in the window before the task's exit. Counting from the exit keeps the result
/// stable while nothing happens.
fn recent_attempts(
    policy: &RestartPolicy,
    record: &RestartRecord,
    exited_at: Timestamp,
) -> Vec<Timestamp> {
    if policy.window.is_zero() {
        return Vec::new();
    }
    record
        .recent
        .iter()
        .copied()
        .filter(|attempt| exited_at.since(*attempt) < policy.window)
        .collect()
}

pub(super) fn ran_stably(status: &TaskStatus) -> bool {
    status
        .running_at
        .is_some_and(|since| status.at.since(since) >= RestartPolicy::STABLE_AFTER)
}

fn count(attempts: &[Timestamp]) -> u32 {
    u32::try_from(attempts.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::schedule::fixture;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a task that ran for `ran` and terminated at 1,000 s.
    fn terminated(
        policy: RestartPolicy,
        state: TaskState,
        ran: Duration,
        restarts: RestartRecord,
    ) -> Task {
        let at = Timestamp::from_millis(1_000_000);
        let running_at = Timestamp::from_millis(
            at.millis() - u64::try_from(ran.as_millis()).expect("a short run"),
        );
        let mut task = fixture::task(1, &fixture::service(1), 1, &fixture::node(1));
        Arc::make_mut(&mut task.template).spec.restart = policy;
        task.status = TaskStatus {
            running_at: Some(running_at),
            ..TaskStatus::new(state, at, "")
        };
        task.restarts = restarts;
        task
    }

    fn restart_delay(task: &Task) -> Option<(Duration, u32)> {
        match after_exit(task, task.status.at) {
            AfterExit::Restart {
                restart_delay,
                record,
            } => Some((restart_delay, record.failures)),
            AfterExit::Stay(_) => None,
        }
    }

    fn failed(times: u32) -> RestartRecord {
        RestartRecord {
            failures: times,
            attempts: times,
            recent: Vec::new(),
        }
    }

    #[test]
    fn a_stable_run_resets_the_failures_before_it() {
        let policy = RestartPolicy::default();
        let short = terminated(
            policy.clone(),
            TaskState::Failed,
            RestartPolicy::STABLE_AFTER - SECOND,
            failed(4),
        );
        assert_eq!(restart_delay(&short), Some((SECOND * 8, 5)));
        let long = terminated(
            policy,
            TaskState::Failed,
            RestartPolicy::STABLE_AFTER,
            failed(4),
        );
        assert_eq!(restart_delay(&long), Some((SECOND / 2, 1)));
    }

    #[test]
    fn a_fixed_delay_does_not_grow() {
        let policy = RestartPolicy {
            delay: Some(SECOND * 3),
            ..RestartPolicy::default()
        };
        assert_eq!(
            restart_delay(&terminated(policy, TaskState::Failed, SECOND, failed(9))),
            Some((SECOND * 3, 10))
        );
    }

    #[test]
    fn a_loop_without_a_delay_starts_once_a_second() {
        let policy = RestartPolicy {
            delay: Some(Duration::ZERO),
            ..RestartPolicy::default()
        };
        let crashed = |failures| {
            let mut task = terminated(
                policy.clone(),
                TaskState::Failed,
                Duration::ZERO,
                failed(failures),
            );
            task.start_after = Some(Timestamp::from_millis(task.status.at.millis() - 300));
            restart_delay(&task).map(|(restart_delay, _)| restart_delay)
        };
        assert_eq!(
            crashed(0),
            Some(Duration::ZERO),
            "a single failure costs little"
        );
        assert_eq!(crashed(1), Some(Duration::from_millis(700)));
        assert_eq!(crashed(9), Some(Duration::from_millis(700)));
    }

    #[test]
    fn a_task_lost_with_its_node_is_no_failure() {
        for condition in [RestartCondition::None, RestartCondition::OnFailure] {
            let policy = RestartPolicy {
                condition,
                max_attempts: Some(4),
                ..RestartPolicy::default()
            };
            for state in [TaskState::Orphaned, TaskState::Shutdown] {
                let lost = terminated(policy.clone(), state, SECOND, failed(4));
                let again = AfterExit::Restart {
                    restart_delay: Duration::ZERO,
                    record: failed(4),
                };
                assert_eq!(
                    after_exit(&lost, lost.status.at),
                    again,
                    "{condition} {state}"
                );
            }
        }
    }

    #[test]
    fn the_restart_condition_depends_on_how_the_task_exited() {
        let after = |condition, state| {
            let policy = RestartPolicy {
                condition,
                ..RestartPolicy::default()
            };
            restart_delay(&terminated(policy, state, SECOND, failed(0))).is_some()
        };
        assert!(after(RestartCondition::Any, TaskState::Complete));
        assert!(after(RestartCondition::OnFailure, TaskState::Rejected));
        assert!(!after(RestartCondition::OnFailure, TaskState::Complete));
        assert!(!after(RestartCondition::None, TaskState::Failed));
    }

    #[test]
    fn attempts_count_for_ever_or_inside_the_window() {
        let policy = |window| RestartPolicy {
            max_attempts: Some(2),
            window,
            ..RestartPolicy::default()
        };
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let record = RestartRecord {
            failures: 2,
            attempts: 2,
            recent: vec![at(900), at(995)],
        };
        let task = |window| terminated(policy(window), TaskState::Failed, SECOND, record.clone());
        let used_up = AfterExit::Stay(NoRestartReason::AttemptsUsedUp { max_attempts: 2 });
        assert_eq!(after_exit(&task(Duration::ZERO), at(1_000)), used_up);
        assert_eq!(after_exit(&task(SECOND * 200), at(1_000)), used_up);
        assert_eq!(
            after_exit(&task(SECOND * 200), at(9_000)),
            used_up,
            "the result does not change with time"
        );
        let AfterExit::Restart { record, .. } = after_exit(&task(SECOND * 50), at(1_000)) else {
            panic!("one is left")
        };
        assert_eq!(
            record.recent,
            [at(995), at(1_000)],
            "what is outside the window is dropped"
        );
    }

    #[test]
    fn a_task_that_ran_stably_passes_no_failures_on() {
        let now = Timestamp::from_millis(1_000_000);
        let running_for = |ran| {
            let mut task = terminated(RestartPolicy::default(), TaskState::Running, ran, failed(3));
            task.status.at = now;
            carried(&task, now).failures
        };
        assert_eq!(running_for(RestartPolicy::STABLE_AFTER - SECOND), 3);
        assert_eq!(running_for(RestartPolicy::STABLE_AFTER), 0);
    }
}
