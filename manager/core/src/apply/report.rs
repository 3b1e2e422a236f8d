//! Applies the reports of agents about their tasks. A report counts only if it comes from the
//! task's own node, carries the fence of its assignment and moves the task forward. Any other
//! report is skipped without affecting the rest.

use muster_types::{
    assignment::TaskReport,
    id::NodeId,
    members::CheckResults,
    task::{Evidence, Task, TaskStatus},
    task_state::{StateOwner, TaskState},
    time::Timestamp,
};

use super::{EntryStamp, TouchedObjects, job, outcome_of_list};
use crate::{
    rejection::Rejection,
    state::{CommandOutcome, State},
};

pub(super) fn apply_all(
    state: &mut State,
    stamp: EntryStamp,
    reports: &[(NodeId, TaskReport)],
    touched: &mut TouchedObjects,
) -> CommandOutcome {
    let mut stale = Vec::new();
    for (place, (node, report)) in (0..).zip(reports) {
        if let Err(rejection) = apply_one(state, stamp, *node, report, touched) {
            stale.push((place, rejection));
        }
    }
    outcome_of_list(stamp, stale)
}

fn apply_one(
    state: &mut State,
    stamp: EntryStamp,
    node: NodeId,
    report: &TaskReport,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let task = state
        .task(report.task_id)
        .ok_or(Rejection::NoSuchTask(report.task_id))?;
    if task.node_id != Some(node) || task.fence != report.fence {
        return Err(Rejection::StaleFence);
    }
    let status = merge(task, &report.status, stamp.at)?;
    if status == task.status {
        return Ok(());
    }
    let edited = state.edit_task(report.task_id, |task| {
        task.version = stamp.version();
        task.status = status;
        if task.status.state.is_final() {
            task.waiting = None;
        }
    });
    if let Some((before, after)) = edited {
        touched.task(state, Some(&before), Some(&after));
        job::count(state, &after, touched);
        super::volume::note_use(state, &after, touched);
    }
    Ok(())
}

/// Returns whether the state already has everything that the report says. Such a report needs no entry.
#[must_use]
pub fn is_recorded(state: &State, node: NodeId, report: &TaskReport) -> bool {
    let Some(task) = state.task(report.task_id) else {
        return false;
    };
    let is_current = task.node_id == Some(node) && task.fence == report.fence;
    is_current
        && merge(task, &report.status, state.stamped).is_ok_and(|status| status == task.status)
}

/// Returns the stored status updated with the agent's report.
fn merge(task: &Task, reported: &TaskStatus, now: Timestamp) -> Result<TaskStatus, Rejection> {
    let stored = &task.status;
    let agents_own = match reported.state.owner() {
        StateOwner::Agent => true,
        StateOwner::Nobody => reported.state != TaskState::Orphaned,
        StateOwner::Allocator | StateOwner::Scheduler => false,
    };
    if stored.state.is_final() && reported.state != stored.state {
        // An agent that lost its memory may report a different final state. The removal of the
        // container counts all the same. Otherwise the row would stay for ever.
        let removed = stored.removed || (reported.removed && reported.state.is_final());
        return if removed == stored.removed {
            Err(Rejection::NotForward)
        } else {
            Ok(TaskStatus {
                removed,
                ..stored.clone()
            })
        };
    }
    if !agents_own || !(reported.state == stored.state || stored.state.may_become(reported.state)) {
        return Err(Rejection::NotForward);
    }
    let moved = reported.state != stored.state;
    let began = stored.running_at.zip(reported.running_at);
    let entered = match began.filter(|_| reported.state.is_final()) {
        // The run time is measured on one clock, the agent's. Restart delays and the monitor window
        // depend on it.
        Some((here, there)) if reported.at >= there => {
            (here + reported.at.since(there)).max(stored.at).min(now)
        }
        Some(_) | None => entered_at(stored, reported, now),
    };
    let checks = &task.template.spec.container.checks;
    // A claim from before the task was ready must not outrank the primary of that time.
    let claims = reported.checks.primary_since.is_some()
        && checks.primary.is_some()
        && reported.state >= TaskState::Running;
    // A task without a readiness check is unready while the fence of its standby keeps it frozen.
    let may_be_unready = checks.ready.is_some() || reported.error.is_some();
    let became_running = reported.state == TaskState::Running || reported.running_at.is_some();
    Ok(TaskStatus {
        state: reported.state,
        at: if moved { entered } else { stored.at },
        running_at: stored.running_at.or(became_running.then_some(now)),
        message: clamped(&reported.message, TaskStatus::MESSAGE_BYTES_MAX),
        error: reported
            .error
            .as_deref()
            .map(|text| clamped(text, TaskStatus::MESSAGE_BYTES_MAX)),
        exit_code: reported.exit_code,
        container_id: reported
            .container_id
            .as_deref()
            .map(|text| clamped(text, TaskStatus::MESSAGE_BYTES_MAX)),
        address: reported.address,
        evidence: reported
            .evidence
            .as_deref()
            .map(|evidence| Box::new(clamped_evidence(evidence))),
        removed: stored.removed || (reported.removed && reported.state.is_final()),
        checks: CheckResults {
            is_unready: reported.checks.is_unready && may_be_unready,
            is_superseded: claims && stored.checks.is_superseded,
            primary_since: claims.then(|| stored.checks.primary_since.unwrap_or(now)),
        },
    })
}

/// Returns the time at which a state was entered. The agent's clock counts if it is plausible: not
/// before the previous state was entered, and not after `now`. Restart delays and monitor windows
/// count from this time.
fn entered_at(stored: &TaskStatus, reported: &TaskStatus, now: Timestamp) -> Timestamp {
    if (stored.at..=now).contains(&reported.at) {
        reported.at
    } else {
        now
    }
}

fn clamped(text: &str, bytes_max: usize) -> String {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default().to_owned()
}

fn clamped_evidence(reported: &Evidence) -> Evidence {
    let skipped = reported
        .log_tail
        .len()
        .saturating_sub(Evidence::LOG_LINES_MAX);
    let last = reported.log_tail.iter().skip(skipped);
    Evidence {
        log_tail: last
            .map(|line| clamped(line, Evidence::TEXT_BYTES_MAX))
            .collect(),
        health: reported
            .health
            .as_deref()
            .map(|text| clamped(text, Evidence::TEXT_BYTES_MAX)),
        oom_killed: reported.oom_killed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::schedule::fixture;

    const NOW: Timestamp = Timestamp::from_millis(10_000);

    fn merged(stored: TaskStatus, reported: TaskStatus) -> Result<TaskStatus, Rejection> {
        let mut task = fixture::task(1, &fixture::service(1), 1, &fixture::node(1));
        task.status = stored;
        merge(&task, &reported, NOW)
    }

    fn status(state: TaskState, at: u64) -> TaskStatus {
        TaskStatus::new(state, Timestamp::from_millis(at), "")
    }

    #[test]
    fn states_only_grow_and_only_an_agents_own_count() {
        for stored in TaskState::ALL {
            for reported in TaskState::ALL {
                let accepted = merged(status(stored, 0), status(reported, 1)).is_ok();
                let agents = reported.owner() == StateOwner::Agent
                    || (reported.is_final() && reported != TaskState::Orphaned);
                let forward = stored == reported || stored.may_become(reported);
                assert_eq!(accepted, agents && forward, "{stored} to {reported}");
            }
        }
    }

    #[test]
    fn an_agents_clock_counts_only_where_it_can_be_right() {
        let entered = |at| {
            merged(
                status(TaskState::Starting, 5_000),
                status(TaskState::Running, at),
            )
            .map(|s| s.at)
        };
        assert_eq!(entered(7_000), Ok(Timestamp::from_millis(7_000)));
        assert_eq!(entered(4_999), Ok(NOW), "before the state it left");
        assert_eq!(entered(10_001), Ok(NOW), "in the future");
    }

    #[test]
    fn the_start_of_a_run_is_the_managers_time_and_never_changes() {
        let running = merged(
            status(TaskState::Starting, 0),
            status(TaskState::Running, 7_000),
        )
        .expect("forward");
        assert_eq!(running.running_at, Some(NOW));
        let terminated = merged(running, status(TaskState::Failed, 9_000)).expect("forward");
        assert_eq!(terminated.running_at, Some(NOW));
        let skipped = TaskStatus {
            running_at: Some(Timestamp::EPOCH),
            ..status(TaskState::Failed, 0)
        };
        assert_eq!(
            merged(status(TaskState::Starting, 0), skipped)
                .expect("forward")
                .running_at,
            Some(NOW)
        );
    }

    /// The agent's clock is three seconds slow. Its times are too early for every state except a
    /// final one.
    #[test]
    fn the_length_of_a_run_is_measured_on_the_agents_clock() {
        let at = Timestamp::from_millis;
        let reported = |state, millis| TaskStatus {
            running_at: Some(at(2_000)),
            ..status(state, millis)
        };
        let running = TaskStatus {
            running_at: Some(at(5_000)),
            ..status(TaskState::Running, 5_000)
        };
        let terminated =
            merged(running.clone(), reported(TaskState::Failed, 6_500)).expect("forward");
        assert_eq!(
            (terminated.running_at, terminated.at),
            (Some(at(5_000)), at(9_500))
        );
        let ahead = merged(running, reported(TaskState::Failed, 60_000)).expect("forward");
        assert_eq!(ahead.at, NOW, "not after now");
    }

    #[test]
    fn a_removed_container_counts_whatever_final_state_is_reported() {
        let gone = TaskStatus {
            removed: true,
            ..status(TaskState::Shutdown, 0)
        };
        let merged_termination = merged(status(TaskState::Failed, 0), gone).expect("it is gone");
        assert_eq!(
            (merged_termination.state, merged_termination.removed),
            (TaskState::Failed, true)
        );
        let alive = TaskStatus {
            removed: true,
            ..status(TaskState::Running, 0)
        };
        assert!(
            !merged(status(TaskState::Running, 0), alive)
                .expect("the same state")
                .removed
        );
    }

    #[test]
    fn strings_are_cut_at_a_character() {
        let reported = TaskStatus {
            message: "é".repeat(1_000),
            ..status(TaskState::Running, 0)
        };
        let kept = merged(status(TaskState::Starting, 0), reported)
            .expect("forward")
            .message;
        assert_eq!(kept.len(), TaskStatus::MESSAGE_BYTES_MAX);
        assert_eq!(clamped("aé", 2), "a");
    }

    #[test]
    fn the_last_log_lines_are_kept() {
        let lines: Vec<String> = (0..30).map(|line| line.to_string()).collect();
        let kept = clamped_evidence(&Evidence {
            log_tail: lines,
            health: None,
            oom_killed: true,
        });
        assert_eq!(kept.log_tail.first().map(String::as_str), Some("20"));
        assert_eq!(kept.log_tail.len(), Evidence::LOG_LINES_MAX);
    }
}
