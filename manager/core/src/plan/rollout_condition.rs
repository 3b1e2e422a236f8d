//! Records of a rollout, which are its finished slots and its failed slots with their causes, and
//! its condition, which follows from them. This module only computes. [`super::update`] acts on the
//! result.

use std::time::Duration;

use muster_types::{
    budget::BudgetExceeded,
    canary::AnalysisState,
    rollout::{FailureAction, Rollout, RolloutFailure, UpdateConfig},
    service::Service,
    task::Task,
    time::Timestamp,
};

use super::{
    canary,
    monitor::{window, window_end},
    pass::PlanPass,
    rollout::config,
    slot_state::{ClassifiedSlot, SlotState, exited_unready, has_finished},
    unplaceable,
    view::{ClassifiedTask, SlotView},
    words,
};
use crate::services::predicates::waits_for_canaries;

/// Time that a task usually needs to become ready, including the image pull.
const SEEN_MIN: Duration = Duration::from_secs(60);
/// Time for the election of a primary after an update. The lock of a former one may have to expire first.
const FAILOVER_MAX: Duration = Duration::from_secs(60);

/// Indicates whether a moving rollout continues. The names follow the conditions of a Deployment in
/// Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RolloutCondition {
    Progressing,
    Complete,
    TooManyFailures,
    /// No slot finished for too long.
    DeadlineExceeded,
    /// The canaries have passed the monitor window and can be promoted.
    CanariesReady,
    /// All slots are replaced, and no task has become the primary.
    PrimaryLost,
}

/// Returns the rollout, updated with what has happened since.
pub(super) fn record(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> Rollout {
    let mut next = rollout.clone();
    for view in slots.iter().map(|slot| slot.view) {
        let is_done = |task: ClassifiedTask<'_>| {
            task.template_version == rollout.target
                && (task.status.running_at.is_some()
                    || has_finished(&task) && !exited_unready(view, &task))
        };
        if waits_for_canaries(service)
            && view
                .current()
                .any(|task| canary::has_shown_itself(rollout, &task))
        {
            next.canaries.insert(view.slot);
        }
        if view.current().any(is_done) && next.done.insert(view.slot) {
            next.progressed_at = pass.now;
        }
        let failure = view
            .rows
            .iter()
            .find(|task| counts_against(config(service), rollout, view, task));
        if let Some(task) = failure
            && next.failed.insert(view.slot)
        {
            keep_evidence(&mut next, failure_of(task, words::cause(task)));
        }
    }
    // After a wait for the disruption budget, the next slot gets its whole time.
    let is_busy = |slot: &ClassifiedSlot<'_, '_>| {
        slot.state == SlotState::Starting && slot.view.exceeded_budget().is_none()
    };
    next.is_over_budget = exceeded_budget(slots).is_some() && !slots.iter().any(is_busy);
    if rollout.is_over_budget && !next.is_over_budget && next.failed.is_empty() {
        next.progressed_at = pass.now;
    }
    next
}

pub(super) fn exceeded_budget<'a>(slots: &[ClassifiedSlot<'_, 'a>]) -> Option<&'a BudgetExceeded> {
    slots.iter().find_map(|slot| slot.view.exceeded_budget())
}

/// Returns whether the rollout made this task and it failed unready or in the monitor window.
fn counts_against(
    config: &UpdateConfig,
    rollout: &Rollout,
    view: &SlotView<'_>,
    task: &Task,
) -> bool {
    let made_by_it =
        task.template_version == rollout.target && task.created_at >= rollout.started_at;
    let early = task
        .status
        .running_at
        .is_none_or(|since| task.status.at.since(since) <= config.monitor);
    let condition = task.template.spec.restart.condition;
    made_by_it
        && early
        && (task.status.state.failed_by_itself(condition) || exited_unready(view, task))
}

pub(super) fn keep_evidence(rollout: &mut Rollout, failure: RolloutFailure) {
    if rollout.failures.len() < Rollout::FAILURES_MAX {
        rollout.failures.push(failure);
    }
}

pub(crate) fn failure_of(task: &Task, error: String) -> RolloutFailure {
    RolloutFailure {
        task_id: task.id,
        slot: task.slot,
        node_id: task.node_id,
        at: task.status.at,
        error,
        exit_code: task.status.exit_code,
        evidence: task.status.evidence.clone(),
    }
}

pub(super) fn failed_count(rollout: &Rollout, slots: &[ClassifiedSlot<'_, '_>]) -> usize {
    slots
        .iter()
        .filter(|slot| rollout.failed.contains(&slot.view.slot))
        .count()
}

/// Returns the condition of the rollout. Schedules another pass when a window or the deadline expires.
pub(super) fn condition(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> RolloutCondition {
    let config = config(service);
    if config.failure_action != FailureAction::Continue && failed_too_many(config, rollout, slots) {
        return RolloutCondition::TooManyFailures;
    }
    let canaries_are_all = canary::are_all(service, rollout, slots);
    let is_done = !canaries_are_all && slots.iter().all(|slot| is_settled(rollout, slot));
    if is_done && super::primary::is_lost_by(pass, service, rollout) {
        let since = (rollout.progressed_at + config.monitor).max(pass.liveness.lived_since());
        if since + FAILOVER_MAX <= pass.now {
            return RolloutCondition::PrimaryLost;
        }
        pass.wake_at(service.id, since + FAILOVER_MAX);
        return RolloutCondition::Progressing;
    }
    let is_short = slots
        .iter()
        .any(|slot| slot.state == SlotState::Unplaceable);
    // Without a task that shows how the version works, the rollout waits until the deadline.
    let has_shown = slots
        .iter()
        .any(|slot| matches!(slot.state, SlotState::Filled { .. } | SlotState::Finished));
    if is_done && !(is_short && (!has_shown || unplaceable::may_get_room(pass, service))) {
        let made_by_it = slots.iter().map(|slot| slot.state).filter(|state| {
            state
                .running_since()
                .is_some_and(|since| since >= rollout.started_at)
        });
        match made_by_it
            .filter_map(|state| window_end(config, state))
            .max()
        {
            Some(watched_until) if watched_until > pass.now => {
                pass.wake_at(service.id, watched_until)
            }
            Some(_) | None => return RolloutCondition::Complete,
        }
    }
    if canaries_are_all || canary::left(service, rollout, slots) == Some(0) {
        if canary::none_works(rollout, slots) {
            return RolloutCondition::TooManyFailures;
        }
        match canary::watched_until(config, rollout, slots) {
            Some(at) if at > pass.now => pass.wake_at(service.id, at),
            Some(_) => return RolloutCondition::CanariesReady,
            None => {}
        }
    }
    if let Some(deadline) = deadline(pass, config, rollout, slots) {
        if deadline <= pass.now {
            return if is_done {
                RolloutCondition::Complete
            } else {
                RolloutCondition::DeadlineExceeded
            };
        }
        pass.wake_at(service.id, deadline);
    }
    RolloutCondition::Progressing
}

/// Returns the end of the last monitor window of the tasks that a rollout has made so far. None if
/// some slot is still starting.
pub(super) fn watched_until(
    config: &UpdateConfig,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> Option<Timestamp> {
    let mut latest = None;
    for slot in slots {
        match slot.state {
            SlotState::Starting if !rollout.failed.contains(&slot.view.slot) => return None,
            SlotState::Filled { since, .. } if since >= rollout.started_at => {
                latest = latest.max(window_end(config, slot.state));
            }
            SlotState::Finished => latest = latest.max(Some(rollout.started_at + config.monitor)),
            SlotState::Starting
            | SlotState::Filled { .. }
            | SlotState::Outdated
            | SlotState::Unavailable
            | SlotState::Unplaceable => {}
        }
    }
    latest
}

/// Returns the progress deadline. It excludes the delay after a slot, the monitor window and time
/// without a leader. After such time, the rollout is observed for at most [`SEEN_MIN`] before it is
/// judged. More would let frequent leader changes postpone the deadline for ever.
fn deadline(
    pass: &PlanPass<'_, '_>,
    config: &UpdateConfig,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> Option<Timestamp> {
    let span = Some(config.progress_deadline).filter(|span| !span.is_zero())?;
    let watched = slots
        .iter()
        .map(|slot| window(config, slot.state))
        .max()
        .unwrap_or(config.monitor);
    let allowance = if rollout.done.is_empty() {
        Duration::ZERO
    } else {
        config.delay.max(watched)
    };
    let seen = pass.liveness.lived_since() + allowance + span.min(SEEN_MIN);
    let analysis = config
        .analysis
        .filter(|_| matches!(rollout.analysis, Some(AnalysisState::Running { .. })))
        .map(|analysis| analysis.duration)
        .unwrap_or_default();
    Some((rollout.progressed_at + allowance + analysis + span).max(seen))
}

pub(super) fn failed_too_many(
    config: &UpdateConfig,
    rollout: &Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> bool {
    let failed = failed_count(rollout, slots);
    let allowed = f64::from(config.max_failure_ratio.clamp(0.0, 1.0)) * count_f64(slots.len());
    // The ratio was rounded to f32 when it was read. 0.7 of 10 still has to be 7.
    let allowed = allowed * (1.0 + f64::from(f32::EPSILON));
    // NaN allows no failures.
    failed > 0 && (allowed.is_nan() || count_f64(failed) > allowed)
}

fn count_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Returns whether the rollout need not wait for the slot. It does not wait for allowed failures.
fn is_settled(rollout: &Rollout, slot: &ClassifiedSlot<'_, '_>) -> bool {
    match slot.state {
        SlotState::Filled { .. }
        | SlotState::Finished
        | SlotState::Unavailable
        | SlotState::Unplaceable => true,
        SlotState::Starting => rollout.failed.contains(&slot.view.slot),
        SlotState::Outdated => false,
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{rollout::RolloutState, task::Slot, version::TemplateVersion};

    use super::*;
    use crate::{plan::view::SlotView, services::task_steps};

    fn too_many(failed: u32, of: u32, max_failure_ratio: f32) -> bool {
        let config = UpdateConfig {
            max_failure_ratio,
            ..UpdateConfig::default()
        };
        let mut record = task_steps::begin_rollout(
            RolloutState::Updating,
            TemplateVersion(1),
            Timestamp::EPOCH,
            String::new(),
        );
        record.failed = (1..=failed).map(Slot::Number).collect();
        let views: Vec<_> = (1..=of)
            .map(|number| SlotView::empty(Slot::Number(number)))
            .collect();
        let starting = |view| ClassifiedSlot {
            view,
            state: SlotState::Starting,
            migration: None,
        };
        let slots: Vec<_> = views.iter().map(starting).collect();
        failed_too_many(&config, &record, &slots)
    }

    #[test]
    fn as_many_may_fail_as_the_ratio_says_and_no_more() {
        for tenths in 1..=10_u8 {
            let ratio = f32::from(tenths) / 10.0;
            assert!(!too_many(tenths.into(), 10, ratio), "{ratio}");
            assert!(
                !too_many(u32::from(tenths) * 1_000, 10_000, ratio),
                "{ratio}"
            );
            assert!(
                tenths == 10 || too_many(u32::from(tenths) + 1, 10, ratio),
                "{ratio}"
            );
            assert!(
                tenths == 10 || too_many(u32::from(tenths) * 1_000 + 1, 10_000, ratio),
                "{ratio}"
            );
        }
        assert!(too_many(1, 10, 0.0) && too_many(1, 10, f32::NAN) && !too_many(0, 10, f32::NAN));
    }
}
