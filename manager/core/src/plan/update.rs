//! Advances a rollout: updates its records, and stops it when it is complete, has failed or waits for a
//! promotion.

use std::{borrow::Cow, collections::BTreeMap};

use muster_types::{
    canary::AnalysisState,
    restart::RestartCondition,
    rollout::{
        FailureAction, PauseReason, Rollout, RolloutConfidence, RolloutFailure, RolloutState,
    },
    runs::HookState,
    service::{PreviousSpec, Service},
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
    version::TemplateVersion,
};

use super::{
    allocate, canary,
    dirty::PlanScope,
    orchestrate::{DesiredSlots, orchestrate},
    pass::PlanPass,
    rollout,
    rollout_condition::{self, RolloutCondition},
    slot_state::{self, ClassifiedSlot, SlotState},
    unplaceable,
    view::Slots,
    words,
};
use crate::services::{task_steps, task_steps::Allocation};

/// Returns the advanced service and the slots that it then wants. A rollback changes the
/// spec.
pub(super) fn advance<'a>(
    pass: &mut PlanPass<'a, '_>,
    service: Cow<'a, Service>,
    rows: &[&'a Task],
    part: &PlanScope,
) -> (Cow<'a, Service>, DesiredSlots<'a>) {
    let wanted = orchestrate(pass, &service, rows, part);
    // Most services have no rollout, and are not copied.
    if !service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.is_moving())
    {
        return (service, wanted);
    }
    match advance_once(pass, service.into_owned(), &wanted.slots) {
        AdvanceResult::Kept(service) => (Cow::Owned(service), wanted),
        // The rollback has its own records, and slots that never left the previous version finish
        // at once. A rollback never fails into another one, so the recursion terminates.
        AdvanceResult::RolledBack(restored) => advance(pass, Cow::Owned(restored), rows, part),
    }
}

/// The service after its rollout was advanced once.
enum AdvanceResult {
    /// The spec is the same.
    Kept(Service),
    /// The previous spec is restored.
    RolledBack(Service),
}

fn advance_once(pass: &mut PlanPass<'_, '_>, service: Service, slots: &Slots<'_>) -> AdvanceResult {
    let Some(stored) = service.rollout.as_deref() else {
        return AdvanceResult::Kept(service);
    };
    match stored.hook.clone() {
        Some(HookState::Pending) => return AdvanceResult::Kept(service),
        Some(HookState::Failed(reason)) => {
            let record = stored.clone();
            return fail(pass, service, record, &reason);
        }
        None => {}
    }
    // A new leader is about to learn which nodes are there. A judgement before that would be a guess.
    if slots.values().any(|view| view.has_unseen_node(pass)) {
        return AdvanceResult::Kept(service);
    }
    let slots = slot_state::classify(pass, &service, slots);
    let mut record = rollout_condition::record(pass, &service, stored, &slots);
    let lacks_path = |slot: &&ClassifiedSlot<'_, '_>| {
        let next = slot.view.current().last();
        next.is_some_and(|task| unplaceable::lacks_new_path(&service, &task))
    };
    give_up_on(slots.iter().filter(lacks_path), pass.now, &mut record);
    if let Some(AnalysisState::Failed(figures)) = record.analysis.clone()
        && !record.state.is_rollback()
    {
        return fail(pass, service, record, &figures);
    }
    if record.trust == RolloutConfidence::Unproven {
        match rollout_condition::watched_until(rollout::config(&service), &record, &slots) {
            Some(at) if at > pass.now => pass.wake_at(service.id, at),
            Some(_) => record.trust = RolloutConfidence::Proven,
            None => {}
        }
    }
    let mut condition = rollout_condition::condition(pass, &service, &record, &slots);
    // A rollback would have to wait for the same budget.
    if condition == RolloutCondition::DeadlineExceeded
        && record.is_over_budget
        && let Some(exceeded) = rollout_condition::exceeded_budget(&slots)
    {
        let name = &service.spec.name;
        record.message = format!("paused: {exceeded}; `muster service resume {name}` goes on");
        record.state = rollout::paused(&record);
        record.hold = Some(PauseReason::Failure);
        return AdvanceResult::Kept(store(pass, service, record));
    }
    if condition == RolloutCondition::DeadlineExceeded
        && goes_on_without_the_stuck(pass.now, &service, &mut record, &slots)
    {
        record.progressed_at = pass.now;
        condition = rollout_condition::condition(pass, &service, &record, &slots);
    }
    match condition {
        RolloutCondition::Progressing => {}
        RolloutCondition::CanariesReady => {
            match (service.spec.update.analysis, record.analysis.clone()) {
                (Some(analysis), None) => {
                    record.analysis = Some(AnalysisState::Running { since: pass.now });
                    record.message = format!("the canaries get {analysis}");
                }
                // The leader's verdict comes as a command.
                (Some(_), Some(AnalysisState::Running { .. })) => {}
                (_, _) => hold_canaries(&service, &mut record, &slots),
            }
        }
        RolloutCondition::Complete => complete(pass, &service, &mut record, &slots),
        RolloutCondition::PrimaryLost => {
            return fail(
                pass,
                service,
                record,
                "no new task passes its primary check",
            );
        }
        RolloutCondition::TooManyFailures => {
            let failed = rollout_condition::failed_count(&record, &slots);
            let reason = format!(
                "{failed} of {} tasks failed; {}",
                slots.len(),
                words::first_failure(&service, &record)
            );
            return fail(pass, service, record, &reason);
        }
        RolloutCondition::DeadlineExceeded => {
            let span = words::shown(rollout::config(&service).progress_deadline);
            let reason = format!(
                "no task became ready for {span}; {}",
                words::first_failure(&service, &record)
            );
            return fail(pass, service, record, &reason);
        }
    }
    AdvanceResult::Kept(store(pass, service, record))
}

fn hold_canaries(service: &Service, record: &mut Rollout, slots: &[ClassifiedSlot<'_, '_>]) {
    let name = &service.spec.name;
    let (working, failed) = canary::sorted(record, slots);
    let failures = if failed.is_empty() {
        String::new()
    } else {
        let first = words::first_failure(service, record);
        format!(
            "; {} failed, which is allowed; {first}",
            words::names(name, &failed)
        )
    };
    record.state = RolloutState::Paused;
    record.hold = Some(PauseReason::Canary);
    record.message = format!(
        "{} of {} tasks of {name} run the new version as canaries{failures}; go on with \
         `muster service promote {name}`, or back with `muster service rollback {name}`",
        working.len(),
        slots.len(),
    );
    if let Some(AnalysisState::Inconclusive(figures)) = &record.analysis {
        record.message = format!("{figures}; {}", record.message);
    }
}

fn store(pass: &mut PlanPass<'_, '_>, service: Service, record: Rollout) -> Service {
    if service.rollout.as_deref() == Some(&record) {
        return service;
    }
    pass.draft.set_rollout(service.id, record.clone());
    Service {
        rollout: Some(Box::new(record)),
        ..service
    }
}

fn complete(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    record: &mut Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) {
    let of = |wanted: SlotState| slots.iter().filter(move |slot| slot.state == wanted);
    let numbers = |wanted| of(wanted).map(|slot| slot.view.slot).collect();
    let unavailable = of(SlotState::Unavailable).count();
    let failed: Vec<Slot> = numbers(SlotState::Starting);
    let unplaceable: Vec<Slot> = numbers(SlotState::Unplaceable);
    let name = &service.spec.name;
    let there = slots.len() - unavailable - failed.len() - unplaceable.len();
    let version = if record.state.is_rollback() {
        "previous"
    } else {
        "new"
    };
    let mut message = match (words::reason_for_rollback(record), there) {
        (Some(why), _) => format!("rolled back: {why}"),
        (None, 0) if failed.is_empty() => {
            format!(
                "service {name} has no tasks to replace; new tasks will run the {version} version"
            )
        }
        (None, 0) => format!("no task of {name} runs the {version} version"),
        (None, 1) => format!("1 task of {name} runs the {version} version"),
        (None, _) => format!("{there} tasks of {name} run the {version} version"),
    };
    if !failed.is_empty() {
        let first = words::first_failure(service, record);
        message.push_str(&format!(
            "; {} failed, which is allowed; {first}",
            words::names(name, &failed)
        ));
    }
    if unavailable > 0 {
        message.push_str(&format!(
            "; {unavailable} will follow once unavailable nodes take tasks again"
        ));
    }
    let why =
        of(SlotState::Unplaceable).find_map(|slot| unplaceable::reason(pass, service, slot.view));
    if let Some(why) = why {
        message.push_str(&format!(
            "; {} could not be placed yet: {why}",
            words::names(name, &unplaceable)
        ));
    }
    if let Some(AnalysisState::Passed(figures)) = &record.analysis {
        message.push_str(&format!("; promoted: {figures}"));
    }
    record.message = message;
    record.state = rollout::completed(record);
    record.completed_at = Some(pass.now);
}

/// Marks slots that did not become ready by the deadline as failed. Returns whether there are any
/// and the rollout may continue without them.
fn goes_on_without_the_stuck(
    now: Timestamp,
    service: &Service,
    record: &mut Rollout,
    slots: &[ClassifiedSlot<'_, '_>],
) -> bool {
    let config = rollout::config(service);
    let is_stuck = |slot: &&ClassifiedSlot<'_, '_>| match slot.state {
        SlotState::Starting => slot.view.exceeded_budget().is_none(),
        // The other slots wait until a node takes the canary.
        SlotState::Unplaceable => crate::services::predicates::waits_for_canaries(service),
        SlotState::Outdated
        | SlotState::Filled { .. }
        | SlotState::Finished
        | SlotState::Unavailable => false,
    };
    let newly = give_up_on(slots.iter().filter(is_stuck), now, record);
    newly > 0
        && (config.failure_action == FailureAction::Continue
            || !rollout_condition::failed_too_many(config, record, slots))
}

/// Marks slots as failed and returns how many were not marked before.
fn give_up_on<'v, 'a: 'v>(
    stuck: impl Iterator<Item = &'v ClassifiedSlot<'v, 'a>>,
    now: Timestamp,
    record: &mut Rollout,
) -> usize {
    let mut newly = 0;
    for slot in stuck {
        if !record.failed.insert(slot.view.slot) {
            continue;
        }
        newly += 1;
        if let Some(task) = slot.view.current().last() {
            // The slot fails now, whatever state its task reached and when.
            let failure = RolloutFailure {
                at: now,
                ..rollout_condition::failure_of(&task, words::cause(&task))
            };
            rollout_condition::keep_evidence(record, failure);
        }
    }
    newly
}

/// Reacts to a failed rollout as the spec says. A failed rollback has no version to return to and
/// pauses. A rollout that continues after failures also pauses if it is stuck for good.
fn fail(
    pass: &mut PlanPass<'_, '_>,
    service: Service,
    mut record: Rollout,
    reason: &str,
) -> AdvanceResult {
    let name = &service.spec.name;
    record.is_over_budget = false;
    let wants_rollback = match rollout::config(&service).failure_action {
        FailureAction::Rollback => !record.state.is_rollback(),
        FailureAction::Pause | FailureAction::Continue => false,
    };
    if wants_rollback {
        match way_back(pass, &service) {
            Ok((previous, allocation)) => {
                let restored =
                    task_steps::restore(pass.draft.state(), &service, &previous, allocation);
                return AdvanceResult::RolledBack(start_rollback(pass, restored, &record, reason));
            }
            Err(obstacle) => {
                record.message = format!(
                    "paused: {reason}; cannot roll back: {obstacle}; fix it and run \
                     `muster service update {name}` to go on"
                );
            }
        }
    } else if record.state.is_rollback() {
        record.message = format!(
            "rollback paused: {reason}; fix it and run `muster service update {name}` to go on"
        );
    } else {
        record.message = format!(
            "paused: {reason}; fix it and run `muster service update {name}` to go on, or \
             `muster service rollback {name}`"
        );
    }
    record.state = rollout::paused(&record);
    record.hold = Some(PauseReason::Failure);
    AdvanceResult::Kept(store(pass, service, record))
}

/// Returns the previous spec with its ports and addresses, or the obstacle to a rollback.
fn way_back(
    pass: &PlanPass<'_, '_>,
    service: &Service,
) -> Result<(PreviousSpec, Allocation), String> {
    let previous = service
        .previous
        .as_deref()
        .ok_or("there is no previous spec")?;
    if previous.template_version == service.template_version {
        return Err("the previous spec runs the same version".to_owned());
    }
    if has_run_once(pass, service, previous) {
        return Err("that would repeat tasks that were to run once".to_owned());
    }
    let allocation = allocate::service(pass.draft.state(), service.id, &previous.spec)
        .map_err(|rejection| rejection.to_string())?;
    Ok((previous.clone(), allocation))
}

/// Returns whether all tasks of the previous spec had terminated for good before the update, as
/// those of a periodic task do. A rollback would then restore no running task, and only run the
/// command again.
fn has_run_once(pass: &PlanPass<'_, '_>, service: &Service, previous: &PreviousSpec) -> bool {
    let condition = previous.spec.task.restart.condition;
    let mut latest: BTreeMap<Slot, &Task> = BTreeMap::new();
    let tasks = pass.draft.state().tasks_of_service(service.id);
    for task in tasks.filter(|task| task.template_version == previous.template_version) {
        let known = latest.entry(task.slot).or_insert(task);
        if task.created_at > known.created_at {
            *known = task;
        }
    }
    let has_terminated = |task: &&Task| task.status.state == TaskState::Complete;
    match condition {
        RestartCondition::Any => false,
        RestartCondition::OnFailure => !latest.is_empty() && latest.values().all(has_terminated),
        RestartCondition::None => {
            let mut forced = previous.spec.template();
            forced.spec.force_update = service.spec.task.force_update;
            let is_over =
                |task: &&Task| has_terminated(task) || task.status.state == TaskState::Failed;
            forced == *service.template || !latest.is_empty() && latest.values().all(is_over)
        }
    }
}

/// Starts a rollback. The first failures that led to it stay in its record, with room left for its
/// own.
fn start_rollback(
    pass: &mut PlanPass<'_, '_>,
    mut restored: Service,
    failed: &Rollout,
    reason: &str,
) -> Service {
    let target: TemplateVersion = restored.template_version;
    let fresh = task_steps::begin_rollout(
        RolloutState::RollbackStarted,
        target,
        pass.now,
        words::rolling_back(reason),
    );
    let led_here: Vec<_> = failed
        .failures
        .iter()
        .take(Rollout::FAILURES_MAX / 2)
        .cloned()
        .collect();
    let back = Rollout {
        failures: led_here,
        analysis: failed
            .analysis
            .clone()
            .filter(|state| matches!(state, AnalysisState::Failed(_))),
        ..fresh
    };
    restored.rollout = Some(Box::new(back.clone()));
    pass.draft.start_rollback(restored.clone(), back);
    restored
}
