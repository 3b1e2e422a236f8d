//! The state of a service's slots at one moment, without the timers of a judge.

use muster_types::{progress::SlotPhase, service::Service, task::Task};

use super::{
    Down, FAILURES_MAX,
    slots::{self, SlotTasks, VersionFilter},
    task::{failures_in_a_row, waits_to_restart},
};
use crate::{services::members, state::State};

#[derive(Clone, Copy, Debug)]
pub struct ServiceSummary<'a> {
    pub slots: usize,
    /// Slots in which a task of the present template is ready, or has completed.
    pub ready: usize,
    /// The ready slots whose task has completed.
    pub complete: usize,
    /// Only another update would start the missing tasks soon: a slot is given up, or none is ready and they
    /// keep failing.
    pub has_given_up: bool,
    /// The task that explains a slot that is not ready: the one that failed last, or one that waits.
    pub obstacle: Option<&'a Task>,
}

impl ServiceSummary<'_> {
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.ready == self.slots
    }
}

#[must_use]
pub fn summary<'a>(state: &'a State, service: &Service, down: &Down) -> ServiceSummary<'a> {
    let tasks: Vec<&Task> = state.tasks_of_service(service.id).collect();
    let slots = slots::of(service, &tasks, down, VersionFilter::Present);
    let open = || slots.iter().filter(|slot| !slot.is_served());
    let ready = slots.len() - open().count();
    let keeps_failing = |slot: &SlotTasks<'_>| {
        slot.task.is_some_and(|task| {
            failures_in_a_row(task) >= FAILURES_MAX
                || waits_to_restart(task) && service.run.is_some()
        })
    };
    let is_stuck = (ready == 0 || service.run.is_some()) && open().any(keeps_failing);
    ServiceSummary {
        slots: slots.len(),
        ready,
        complete: slots::count(&slots, SlotPhase::Complete),
        has_given_up: is_stuck || slots::count(&slots, SlotPhase::GivenUp) > 0,
        obstacle: open()
            .filter_map(|slot| slot.task)
            .find(|task| members::exceeded_budget(task).is_some())
            .or_else(|| {
                open().find_map(|slot| {
                    let is_unready = |task: &Task| {
                        (task.template.spec.container.checks.ready.is_some()
                            || task.status.state == muster_types::task_state::TaskState::Starting
                                && slot.last_failure.is_none())
                            && task.status.error.is_some()
                    };
                    let waits = |task: &Task| {
                        slot.phase == SlotPhase::Blocked || task.hindrance().is_some()
                    };
                    slot.task
                        .filter(|task| waits(task) || is_unready(task))
                        .or(slot.last_failure)
                })
            }),
    }
}
