//! Fills one slot. An empty slot gets a new task, surplus tasks are stopped, and a task that has to
//! leave migrates. Restarts, lost and drained nodes, releases and both halves of a
//! replacement finish here.
//!
//! A slot aims at one template version, its goal. The keeper is the best task of that version that
//! can stay on its node. Once the keeper runs, all other tasks are marked for shutdown, unless `absence` spares
//! them. Until then, the serving task continues to serve. If two tasks must not run at once, the serving one is
//! instructed to stop only when its successor has a node and is prepared there.

use std::time::Duration;

use muster_types::{
    id::{NodeId, TaskId},
    isolation::OnIsolation,
    node::NodeState,
    restart::RestartRecord,
    rollout::UpdateOrder,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    version::TemplateVersion,
    waiting::WaitingOn,
};

use super::{
    absence,
    disruption::Disruption,
    goal,
    in_flight::TurnBudget,
    moves,
    pass::{NextTask, PlanPass},
    predecessor::{self, MayRun, cannot_run_twice},
    restart::{self, AfterExit, NoRestartReason},
    rollout,
    schedule::StartCondition,
    slot_state::{ClassifiedSlot, exited_unready, has_run_to_completion},
    stall,
    view::{ClassifiedTask, SlotView, waited_for_the_planner},
};
use crate::{services::task_steps, volumes};

/// Fills a slot that the rollout does not replace in this pass.
pub(super) fn fill(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    budget: &mut TurnBudget,
) {
    let goal = goal::goal(pass, service, view);
    let stays =
        |task: &ClassifiedTask<'_>| task.template_version == goal && task.disruption.is_none();
    let keeper = view.current().filter(stays).min_by_key(|task| {
        (
            absence::yields(pass, service, view, task),
            task.status.state != TaskState::Running,
            task.status.checks.is_unready,
            !is_node_seen(pass, task),
            task.created_at,
            task.id,
        )
    });
    match keeper {
        Some(keeper) if keeper.status.state == TaskState::Running => {
            if keeper.waiting.is_some() {
                pass.draft.explain(keeper.id, None);
            }
            let known = is_node_seen(pass, &keeper);
            let may_be_needed =
                |task: &ClassifiedTask<'_>| stays(task) || pass.destination(task).is_some();
            let others = view
                .current()
                .filter(|task| task.id != keeper.id && (known || !may_be_needed(task)))
                .filter(|task| keeper.status.is_ready() || !task.status.is_ready());
            let mut others: Vec<_> = others.collect();
            others.retain(|other| !absence::is_spared(pass, service, &keeper, other));
            retire(pass, others.into_iter());
        }
        Some(_) if budget.gave_away(view.slot) => wait_for_turn(pass, view),
        Some(keeper) => {
            if replace_stalled(pass, service, view, &keeper) {
                return;
            }
            release(pass, service, view, &keeper);
            retire(
                pass,
                view.current()
                    .filter(|task| task.id != keeper.id && !may_serve(task)),
            );
        }
        None => start_attempt(pass, service, view, goal, budget),
    }
}

/// Gives up a keeper that has stalled, and creates its successor on another node. Returns false if the keeper stays.
fn replace_stalled(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    keeper: &Task,
) -> bool {
    let Some((node, start)) = stall::successor(pass, service, view, keeper) else {
        return false;
    };
    let next = NextTask {
        template: keeper.template_version,
        start,
        restarts: keeper.restarts.clone(),
    };
    let id = pass.create(service, view.slot, next);
    pass.draft.place(id, Ok(node));
    retire(pass, view.current().filter(|task| !may_serve(task)));
    pass.again.insert(service.id);
    true
}

/// Stops the tasks whose volumes an operation holds, or a drain keeps. Their successor is created at once, so the slot
/// keeps its number and its version. Returns false if the slot has no such task.
pub(super) fn release_volumes(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
) -> bool {
    let state = pass.draft.state();
    let must_stop =
        |task: &ClassifiedTask<'_>| task.is_active() && volumes::must_release(state, task);
    let Some(last) = view.current().filter(must_stop).last() else {
        return false;
    };
    // None of them returns before the others have stopped.
    let together = state
        .tasks_of_service(service.id)
        .filter(|task| task.node_id == last.node_id && volumes::must_release(state, task));
    if !volumes::operation_tasks::is_being_restored(state, &last)
        && let Err(waiting) = pass.spend_budget(service, together)
    {
        pass.draft.explain(last.id, Some(waiting));
        return true;
    }
    if view.current().all(|task| task.node_id.is_some()) {
        let next = NextTask {
            template: goal::goal(pass, service, view),
            start: StartCondition::AfterPredecessor,
            restarts: restart::carried(&last, pass.now),
        };
        create(pass, service, view, next, None);
    }
    retire(pass, view.current().filter(must_stop));
    pass.again.insert(service.id);
    true
}

/// Records that the slot waits for its turn. A task without a node holds nothing, so its row is
/// deleted.
fn wait_for_turn(pass: &mut PlanPass<'_, '_>, view: &SlotView<'_>) {
    for task in view.current() {
        if may_serve(&task) {
            pass.draft.explain(task.id, Some(WaitingOn::Turn));
        } else if task.node_id.is_none() {
            pass.draft.retire(task.id);
        }
    }
}

/// Starts a new attempt in a slot without a keeper. The result of the last attempt decides how.
fn start_attempt(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    goal: TemplateVersion,
    budget: &mut TurnBudget,
) {
    let next = |start, restarts| NextTask {
        template: goal,
        start,
        restarts,
    };
    if needs_turn(pass, view) && !budget.has_turn_for(view.slot) {
        return wait_for_turn(pass, view);
    }
    let last = view
        .current()
        .filter(|task| task.template_version == goal)
        .last();
    let Some(last) = last else {
        return attempt(
            pass,
            service,
            view,
            next(StartCondition::AtOnce, RestartRecord::default()),
            budget,
        );
    };
    if let Some(to) = pass.destination(&last) {
        return moves::begin(pass, service, &last, to, budget);
    }
    match last.disruption {
        Some(Disruption::Terminated) => match after_exit(pass, service, view, &last) {
            AfterExit::Restart {
                restart_delay,
                record,
            } => {
                let Some(start) = after_delay(pass, service, &last, restart_delay) else {
                    return;
                };
                attempt(pass, service, view, next(start, record), budget);
            }
            AfterExit::Stay(reason) => give_up(pass, view, &last, reason),
        },
        Some(Disruption::NodeDown | Disruption::Migration) => {
            attempt(
                pass,
                service,
                view,
                next(StartCondition::AtOnce, restart::carried(&last, pass.now)),
                budget,
            );
        }
        Some(Disruption::Outage) => {
            let waiting = last.node_id.and_then(|node| pass.outage.waiting(node));
            pass.draft.explain(last.id, waiting);
        }
        // Such a task is the keeper, so this function is not called.
        None => {}
    }
}

/// Leaves `last` as the slot's result. If it has run, the lost tasks that it has replaced do not return. If it has
/// also finished, the tasks of other versions stop.
fn give_up(pass: &mut PlanPass<'_, '_>, view: &SlotView<'_>, last: &Task, reason: NoRestartReason) {
    match reason {
        NoRestartReason::AttemptsUsedUp { max_attempts } => {
            pass.draft
                .explain(last.id, Some(WaitingOn::RestartsUsedUp { max_attempts }));
        }
        NoRestartReason::Condition => {}
    }
    if last.status.running_at.is_some() {
        let is_replaced = |task: &ClassifiedTask<'_>| {
            if task.template_version == last.template_version {
                task.disruption == Some(Disruption::NodeDown)
            } else {
                has_run_to_completion(last)
            }
        };
        retire(pass, view.current().filter(is_replaced));
    }
}

/// Returns what follows the exit of `last`. The restart policy is for tasks that fail where they
/// are. It does not hold back a version that was fixed since. It also does not abort a migration in
/// which the replacement fails while the old task continues to run: the replacement is tried again.
fn after_exit(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    last: &Task,
) -> AfterExit {
    let decision = restart::after_exit(last, pass.now);
    let AfterExit::Stay(_) = decision else {
        return decision;
    };
    let taken_up = service.rollout.as_ref().is_some_and(|rollout| {
        rollout.state.is_moving()
            && rollout.target == last.template_version
            && last.created_at < rollout.started_at
    });
    let has_failed = last.status.state.is_failure() || exited_unready(view, last);
    if taken_up && has_failed || volumes::has_left(pass.draft.state(), last) {
        return AfterExit::Restart {
            restart_delay: Duration::ZERO,
            record: RestartRecord::default(),
        };
    }
    let is_replaced =
        |task: &Task| task.template_version != last.template_version && has_run_to_completion(last);
    if view
        .current()
        .any(|task| is_leaving(&task) && !is_replaced(&task))
    {
        restart::again(last, pass.now)
    } else {
        decision
    }
}

/// Returns whether a serving task has to leave.
fn is_leaving(task: &ClassifiedTask<'_>) -> bool {
    may_serve(task) && task.disruption == Some(Disruption::Migration)
}

/// Returns whether the slot's next task needs a turn, whatever its version. A host that shuts down does
/// not wait for turns.
fn needs_turn(pass: &PlanPass<'_, '_>, view: &SlotView<'_>) -> bool {
    view.current()
        .any(|task| is_leaving(&task) && !pass.is_shutting_down(task.node_id))
}

/// Creates the slot's next task and stops the tasks that it makes unnecessary. A serving task
/// continues until the new one runs, or until the new one is prepared if the slot cannot run twice.
/// A task that has to be alone waits for all tasks that are still stopping, whichever attempt
/// instructed them to.
fn attempt(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    mut next: NextTask,
    budget: &mut TurnBudget,
) {
    let needs_turn = needs_turn(pass, view);
    if needs_turn {
        budget.take(view.slot);
    }
    let template = task_steps::template_of(service, next.template).cloned();
    let exclusive = template
        .as_ref()
        .is_some_and(|template| cannot_run_twice(template));
    let goes_first = |pass: &PlanPass<'_, '_>, task: &ClassifiedTask<'_>| {
        may_serve(task)
            && template
                .as_ref()
                .is_some_and(|template| predecessor::goes_first(pass, service, template, task))
    };
    let must_stop = |pass: &PlanPass<'_, '_>, old: &Task| {
        template
            .as_ref()
            .is_some_and(|new| predecessor::strictly_alone(service, new, &old.template))
            && predecessor::may_run(pass, old) != MayRun::No
    };
    let goes = |task: &ClassifiedTask<'_>| !may_serve(task) || goes_first(pass, task);
    let before: Vec<_> = view
        .current()
        .filter(goes)
        .chain(predecessor::on_the_way_out(view))
        .collect();
    // A task that can run twice also waits for one that cannot, whether or not that one serves.
    let alone = exclusive
        || rollout::order(service) == UpdateOrder::StopFirst
        || before
            .iter()
            .any(|task| goes_first(pass, task) || must_stop(pass, task));
    let held = predecessor::in_the_way(pass, home(view), before.iter().copied());
    if next.start == StartCondition::AtOnce && alone && held.is_some() {
        next.start = StartCondition::AfterPredecessor;
    }
    let id = create(pass, service, view, next, held);
    if needs_turn {
        pass.leaving.push((service.id, id));
    }
    retire(pass, view.current().filter(|task| !may_serve(task)));
}

fn create(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    next: NextTask,
    held: Option<WaitingOn>,
) -> TaskId {
    for task in view.current().filter(|task| waited_for_the_planner(task)) {
        pass.draft.explain(task.id, None);
    }
    let waits = next.start == StartCondition::AfterPredecessor;
    let id = pass.create(service, view.slot, next);
    if let Some(WaitingOn::Isolation { until }) = held.filter(|_| waits) {
        pass.wake_at(service.id, until);
        pass.held.insert(id, WaitingOn::Isolation { until });
    }
    id
}

/// Returns how the next attempt begins, or None if it is too early for one. The delay counts from
/// the task's exit, not from the report. The next task is usually prepared during the delay. If the
/// last one could not even be prepared, the next would fail again at once, so it is created only
/// after the delay.
fn after_delay(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    last: &Task,
    restart_delay: Duration,
) -> Option<StartCondition> {
    let until = last.status.at + restart_delay;
    if restart_delay.is_zero() || until <= pass.now {
        return Some(StartCondition::AtOnce);
    }
    let was_prepared =
        last.status.state != TaskState::Rejected && last.desired == DesiredState::Running;
    if was_prepared {
        return Some(StartCondition::At(until));
    }
    pass.draft
        .explain(last.id, Some(WaitingOn::RestartDelay { until }));
    pass.wake_at(service.id, until);
    None
}

/// First half of a replacement by the rollout's target: creates the new task. The second half instructs
/// the old task to stop. It follows once the new one runs, or with stop-first once the new one has
/// its node and is prepared there.
pub(super) fn begin_replacement(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    slot: &ClassifiedSlot<'_, '_>,
) {
    let view = slot.view;
    let goes = |task: &ClassifiedTask<'_>| {
        !may_serve(task) || predecessor::goes_first(pass, service, &service.template, task)
    };
    let before: Vec<_> = view
        .current()
        .filter(goes)
        .chain(predecessor::on_the_way_out(view))
        .collect();
    let mut may_run = before
        .iter()
        .filter(|old| predecessor::may_run(pass, old) != MayRun::No);
    let stop_first =
        may_run.any(|old| predecessor::strictly_alone(service, &service.template, &old.template));
    let held = predecessor::in_the_way(pass, home(view), before.iter().copied());
    let next = NextTask {
        template: service.template_version,
        start: if stop_first && held.is_some() {
            StartCondition::AfterPredecessor
        } else {
            StartCondition::AtOnce
        },
        restarts: RestartRecord::default(),
    };
    // If the rollout calls off a migration, the slot's turn counts differently from now on.
    if slot.migration.is_some() {
        pass.again.insert(service.id);
    }
    create(pass, service, view, next, held);
    // One of the old tasks continues to serve. The task that it took over from stops, as without a
    // rollout.
    let stands = |task: ClassifiedTask<'_>| {
        may_serve(&task) && is_node_seen(pass, &task) && task.disruption.is_none()
    };
    let took_over = view.current().any(stands);
    let is_needless = |task: &ClassifiedTask<'_>| {
        !may_serve(task)
            || took_over
                && matches!(
                    task.disruption,
                    Some(Disruption::Migration | Disruption::NodeDown)
                )
    };
    let needless: Vec<_> = view.current().filter(is_needless).collect();
    retire(pass, needless.into_iter());
}

/// Starts a prepared task when its delay is over and no other task is in its way. A serving task
/// that must stop first is marked for shutdown only at this point, because an image that cannot be
/// pulled must not cost the working task.
fn release(pass: &mut PlanPass<'_, '_>, service: &Service, view: &SlotView<'_>, keeper: &Task) {
    if keeper.desired != DesiredState::Ready {
        return;
    }
    if let Some(at) = keeper.start_after.filter(|at| *at > pass.now) {
        return pass.wake_at(service.id, at);
    }
    let there = keeper.node_id.or(home(view));
    let serving = || {
        view.current()
            .filter(|task| task.id != keeper.id && may_serve(task))
    };
    let mut first: Vec<_> = serving()
        .filter(|task| predecessor::goes_first(pass, service, &keeper.template, task))
        .collect();
    if !first.is_empty() && keeper.status.state < TaskState::Ready {
        let held = predecessor::in_the_way(pass, there, first.iter().copied());
        if let Some(WaitingOn::Isolation { until }) = held {
            pass.wake_at(service.id, until);
        }
        return;
    }
    if let Err(waiting) = pass.spend_budget(service, first.iter().map(|old| old.task)) {
        return pass.draft.explain(keeper.id, Some(waiting));
    }
    let others = view
        .current()
        .filter(|task| task.id != keeper.id && !may_serve(task));
    let before = others
        .chain(first.iter().copied())
        .chain(predecessor::on_the_way_out(view));
    match predecessor::in_the_way(pass, there, before) {
        Some(waiting) => {
            if let WaitingOn::Isolation { until } = waiting {
                pass.wake_at(service.id, until);
                // Used if the task gets its node in this plan.
                pass.held.insert(keeper.id, WaitingOn::Isolation { until });
            }
            if keeper.node_id.is_some() {
                pass.draft.explain(keeper.id, Some(waiting));
            }
        }
        None => {
            pass.draft.desire(keeper.id, DesiredState::Running);
            // Their nodes are cut off and have stopped them by now. If a node returns with such a
            // task nevertheless, the task is not kept.
            let isolated =
                serving().filter(|task| task.template.spec.on_isolation == OnIsolation::Stop);
            let lost: Vec<_> = isolated
                .filter(|task| task.disruption == Some(Disruption::NodeDown))
                .collect();
            retire(pass, lost.into_iter());
        }
    }
    // Tasks that are only cut off may come back before the time is over. They then stay.
    first.retain(|task| task.disruption != Some(Disruption::NodeDown));
    // If no task serves any more, the slot may aim at the rollout's target immediately.
    if !first.is_empty() && keeper.template_version != service.template_version {
        pass.again.insert(service.id);
    }
    retire(pass, first.into_iter());
}

/// Returns the node that every task of a global slot runs on.
fn home(view: &SlotView<'_>) -> Option<NodeId> {
    match view.slot {
        Slot::Node(node) => Some(node),
        Slot::Number(_) => None,
    }
}

/// Returns whether this leader has seen the task's node. Until it has, it leaves a successor
/// alone that an earlier leader began.
fn is_node_seen(pass: &PlanPass<'_, '_>, task: &Task) -> bool {
    task.node_id
        .is_some_and(|node| pass.liveness.of(node) != NodeState::Unknown)
}

/// Returns whether the task ran when it was last seen. Such a task is kept until another one
/// runs. A task that has not come this far is not.
fn may_serve(task: &Task) -> bool {
    task.status.state == TaskState::Running
}

fn retire<'t>(pass: &mut PlanPass<'_, '_>, tasks: impl Iterator<Item = ClassifiedTask<'t>>) {
    for task in tasks {
        // A task that was stopped in isolation counts as migrating from now on.
        if task.status.state == TaskState::Shutdown && task.desired <= DesiredState::Running {
            pass.again.insert(task.service_id);
        }
        pass.draft.retire(task.id);
    }
}
