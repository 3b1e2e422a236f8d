//! Determines which tasks must stop before a slot's next task may start, and for how long their exit
//! is uncertain.
//!
//! A task on a node that is down is not waited for, unless a volume keeps its successor there. A
//! task that is stopped in isolation has certainly terminated once its node's lease and then its
//! stop grace period are over.
//! Until then, no task that cannot run twice takes its place. This guarantees that it runs at most
//! once.

use muster_types::{
    handover,
    id::NodeId,
    isolation::{ISOLATION_MARGIN, OnIsolation},
    service::Service,
    task::{Task, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    waiting::WaitingOn,
};

use super::{
    disruption::Disruption,
    pass::PlanPass,
    rollout,
    view::{ClassifiedTask, SlotView},
};
use crate::{cluster::lease_timing, services::task_steps};

/// Indicates whether a task's container may still run, as far as the managers can know. This decides
/// when a task may start that must not run beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MayRun {
    No,
    /// The container may run until its agent reports the exit.
    Yes,
    /// The node is cut off and stops the container by this time.
    Until(Timestamp),
}

pub(super) fn may_run(pass: &PlanPass<'_, '_>, task: &Task) -> MayRun {
    let grace = task.template.spec.container.stop_grace_period + ISOLATION_MARGIN;
    let until = |at: Timestamp| {
        if at > pass.now {
            MayRun::Until(at)
        } else {
            MayRun::No
        }
    };
    let stops = task.template.spec.on_isolation == OnIsolation::Stop;
    if task.status.state == TaskState::Orphaned && stops {
        // The node's lease may have been renewed until the node was removed. The leader of that
        // time had another clock.
        let removed_at = task.status.at.max(pass.liveness.lived_since());
        return until(
            removed_at + lease_timing::longest_lease(pass.draft.state(), pass.now) + grace,
        );
    }
    let Some(node) = task.node_id.filter(|_| task.holds_resources()) else {
        return MayRun::No;
    };
    match pass.liveness.down_since(node) {
        None => MayRun::Yes,
        Some(_) if is_followed_in_place(pass, task) => MayRun::Yes,
        Some(since) if stops && task.desired != DesiredState::Ready => until(since + grace),
        Some(_) => MayRun::No,
    }
}

/// The successor of a task with a pinned volume starts when the node is back, and the task may still run then.
fn is_followed_in_place(pass: &PlanPass<'_, '_>, task: &Task) -> bool {
    let service = pass.draft.service(task.service_id);
    service.is_some_and(|service| pass.draft.pins().is_followed_in_place(service, task))
}

/// Returns what [`may_run`] will say once this plan has marked the task for shutdown. A task that
/// was only prepared when its node was cut off holds nothing up. Once it is marked for shutdown, it
/// can no longer be recognised as such.
fn may_run_when_retired(pass: &PlanPass<'_, '_>, task: &Task) -> MayRun {
    let mut retired = task.clone();
    task_steps::desire(&mut retired, DesiredState::Shutdown);
    may_run(pass, &retired)
}

/// Returns what the slot's next task waits for, given the tasks that must stop first. `home` is the
/// node that the next task will run on, if it is known. A task on that node is waited for until its
/// agent reports the exit, even if the agent is unreachable, because the same agent starts
/// the next task. A task that does not serve is marked for shutdown in this plan.
pub(super) fn in_the_way<'t>(
    pass: &PlanPass<'_, '_>,
    home: Option<NodeId>,
    tasks: impl Iterator<Item = ClassifiedTask<'t>>,
) -> Option<WaitingOn> {
    let mut latest = None;
    let mut reported_until = None;
    for task in tasks {
        if home.is_some() && task.node_id == home && task.holds_resources() {
            return Some(WaitingOn::Predecessor);
        }
        match (may_run(pass, &task), may_run_when_retired(pass, &task)) {
            (MayRun::Yes, _) => return Some(WaitingOn::Predecessor),
            (MayRun::Until(at), _) => latest = latest.max(Some(at)),
            (MayRun::No, MayRun::Until(at)) => reported_until = reported_until.max(Some(at)),
            (MayRun::No, MayRun::No | MayRun::Yes) => {}
        }
    }
    latest.map(|until| WaitingOn::Isolation {
        until: reported_until.map_or(until, |at| until.max(at)),
    })
}

/// Returns whether two tasks of one slot must not run at once. They would compete for a host port
/// or a volume, or at most one is wanted.
pub(super) fn cannot_run_twice(template: &Template) -> bool {
    template.stop_first_cause().is_some()
}

/// Returns whether `other`, which serves, must stop before `next` starts. Between two versions, an
/// update order that was requested explicitly decides, unless it breaks the guarantee of at most
/// one task.
pub(super) fn goes_first(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    next: &Template,
    other: &ClassifiedTask<'_>,
) -> bool {
    let exclusive =
        service.run.is_some() || cannot_run_twice(next) || cannot_run_twice(&other.template);
    match other.disruption {
        Some(Disruption::Terminated) => false,
        Some(Disruption::NodeDown) => may_run(pass, other) != MayRun::No,
        Some(Disruption::Migration) => exclusive,
        None | Some(Disruption::Outage) => strictly_alone(service, next, &other.template),
    }
}

/// Returns whether a rollout from one template to the other ends the old task before it starts the
/// new one.
pub(super) fn strictly_alone(service: &Service, next: &Template, old: &Template) -> bool {
    handover::stop_first_cause(rollout::order(service), next, old).is_some()
}

/// Returns the slot's tasks that were marked for shutdown, and its orphaned tasks. Some of them may
/// have terminated.
pub(super) fn on_the_way_out<'a, 'v>(
    view: &'v SlotView<'a>,
) -> impl Iterator<Item = ClassifiedTask<'a>> + 'v {
    view.rows.iter().copied().filter(|task| {
        task.desired > DesiredState::Running || task.status.state == TaskState::Orphaned
    })
}
