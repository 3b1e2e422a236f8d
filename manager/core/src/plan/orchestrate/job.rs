//! Slots of a job. A slot that has succeeded gets no further task. The others are filled like those
//! of any service, with at most `max_concurrent` tasks at a time.
//!
//! A job has no rollout. When it runs again, the tasks of the earlier run are marked for shutdown,
//! and no slot gets a task until they have terminated. In a global job, each node waits only for
//! its own. A slot without an attempt left keeps its place so that a job that cannot succeed does
//! not start all its tasks.

use std::collections::BTreeSet;

use muster_types::{
    node::Node,
    service::{JobRun, Service},
    task::Slot,
    time::Timestamp,
};

use super::{DesiredSlots, fresh, global, surplus};
use crate::plan::{
    pass::PlanPass,
    predecessor::{self, MayRun},
    view::{SlotView, Slots},
};

/// Slots of a job, sorted by what is left to do in them.
#[derive(Default)]
struct JobSlots<'a> {
    /// Slots that have not succeeded.
    open: Slots<'a>,
    /// Slots that get no task in this plan.
    closed: BTreeSet<Slot>,
    /// Tasks that nobody needs any more.
    needless: Vec<SlotView<'a>>,
    /// Tasks of an earlier run are marked for shutdown in this plan.
    has_earlier_run: bool,
    /// Tasks of an earlier run were marked for shutdown, and may still run.
    is_stopping: bool,
    /// Time at which the first of them has certainly terminated, if no agent can report it.
    wake: Option<Timestamp>,
}

impl JobSlots<'_> {
    /// Returns whether a task of an earlier run in this slot was marked for shutdown and may still run.
    fn note_stopping(
        &mut self,
        pass: &PlanPass<'_, '_>,
        run: &JobRun,
        view: &SlotView<'_>,
    ) -> bool {
        let mut is_stopping = false;
        for task in view.rows.iter().filter(|task| !run.has(task)) {
            match predecessor::may_run(pass, task) {
                MayRun::No => continue,
                MayRun::Yes => {}
                MayRun::Until(at) => {
                    self.wake = Some(self.wake.map_or(at, |earlier| at.min(earlier)));
                }
            }
            is_stopping = true;
        }
        self.is_stopping |= is_stopping;
        is_stopping
    }
}

fn sorted<'a>(pass: &PlanPass<'a, '_>, run: &JobRun, slots: Slots<'a>) -> JobSlots<'a> {
    let mut sorted = JobSlots::default();
    for (slot, mut view) in slots {
        let is_earlier = view.current().any(|task| !run.has(&task));
        let is_stopping = sorted.note_stopping(pass, run, &view);
        let is_member = match slot {
            Slot::Number(_) => true,
            Slot::Node(node) => pass.draft.node(node).is_some(),
        };
        let is_done = run.completed.contains(&slot) && is_member;
        if !is_earlier && !is_done {
            if is_stopping && !view.exists() {
                sorted.closed.insert(slot);
            } else {
                sorted.open.insert(slot, view);
            }
            continue;
        }
        sorted.has_earlier_run |= is_earlier;
        sorted.closed.insert(slot);
        // The last task of a successful slot stays as it is.
        view.rows
            .retain(|task| !run.has(task) || !task.status.state.is_final());
        sorted.needless.push(view);
    }
    sorted.closed.extend(&run.completed);
    sorted
}

pub(super) fn on_nodes<'a>(
    pass: &PlanPass<'a, '_>,
    service: &Service,
    run: &JobRun,
    slots: Slots<'a>,
    nodes: impl Iterator<Item = &'a Node>,
) -> DesiredSlots<'a> {
    let sorted = sorted(pass, run, slots);
    let open = nodes.filter(|node| !sorted.closed.contains(&Slot::Node(node.id)));
    let mut wanted = global(pass, service, sorted.open, open);
    wanted.left.extend(sorted.needless);
    wanted.is_cut = sorted.has_earlier_run;
    wanted.wake = sorted.wake;
    wanted
}

pub(super) fn replicated<'a>(
    pass: &PlanPass<'a, '_>,
    run: &JobRun,
    slots: Slots<'a>,
    completions: u32,
    max_concurrent: Option<u32>,
) -> DesiredSlots<'a> {
    let remaining = run.remaining(completions);
    let mut sorted = sorted(pass, run, slots);
    let left = sorted.open.values().filter(|view| !view.exists());
    let stopping = left
        .chain(&sorted.needless)
        .filter(|view| may_run(pass, view));
    let stopping = stopping.count();
    let existing = sorted.open.values().filter(|view| view.exists()).count();
    let gone = surplus(pass, &sorted.open, existing.saturating_sub(remaining))
        .iter()
        .filter_map(|slot| sorted.open.remove(slot))
        .collect();
    let places =
        max_concurrent.map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
    let missing = if sorted.has_earlier_run || sorted.is_stopping {
        0
    } else {
        let free = places.saturating_sub(existing.saturating_add(stopping));
        remaining.saturating_sub(existing).min(free)
    };
    let (mut slots, is_cut) = fresh(sorted.open, &sorted.closed, missing);
    // A new task would hide the stopping one from the count.
    slots.retain(|_, view| view.exists() || !may_run(pass, view));
    DesiredSlots {
        slots,
        gone,
        left: sorted.needless,
        is_cut: is_cut || sorted.has_earlier_run,
        wake: sorted.wake,
    }
}

/// Returns whether a task of the slot may still run on a node that is up.
fn may_run(pass: &PlanPass<'_, '_>, view: &SlotView<'_>) -> bool {
    view.rows
        .iter()
        .any(|task| predecessor::may_run(pass, task) == MayRun::Yes)
}
