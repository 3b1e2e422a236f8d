//! Deletes rows. A task beyond the history limit is marked for removal. Its row is
//! deleted once no node holds anything for it.

use muster_types::{
    cluster::ClusterSpec,
    id::{ServiceId, TaskId},
    task::Task,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};

use super::{
    pass::PlanPass,
    predecessor::{self, MayRun},
    restart::ran_stably,
};

/// Marks the tasks of removed nodes as orphaned, because no agent can report on them. Returns their
/// number. Their slots are planned once this is applied.
pub(super) fn orphan_of_lost_nodes(pass: &mut PlanPass<'_, '_>, rows: &[&Task]) -> usize {
    let state = pass.draft.state();
    let nodeless = rows.iter().filter(|task| {
        !task.status.state.is_final() && task.node_id.is_some_and(|node| state.node(node).is_none())
    });
    let mut count = 0;
    for task in nodeless {
        if pass.draft.is_full() {
            break;
        }
        pass.draft.orphan(task.id);
        count += 1;
    }
    count
}

/// Marks a task for removal: it stops and leaves nothing behind. While the task may run, its row is
/// kept, because the row prevents another task from starting beside it.
pub(super) fn discard(pass: &mut PlanPass<'_, '_>, task: &Task) {
    match predecessor::may_run(pass, task) {
        MayRun::Until(_) => pass.draft.desire(task.id, DesiredState::Remove),
        MayRun::Yes | MayRun::No => pass.draft.discard(task.id),
    }
}

/// Deletes the rows that are no longer needed. Slots that get their first task in this plan have
/// none.
pub(super) fn reap(pass: &mut PlanPass<'_, '_>, service: ServiceId, rows: &[&Task]) {
    let limit = history_limit(pass, service);
    let mut gone: Vec<TaskId> = Vec::new();
    let mut past_limit: Vec<TaskId> = Vec::new();
    let mut isolated: Option<Timestamp> = None;
    for slot in rows.chunk_by(|one, other| one.slot == other.slot) {
        let mut history: Vec<(Timestamp, TaskId)> = Vec::new();
        let mut left: Option<(Timestamp, TaskId)> = None;
        // The newest task that began a series of failures. Its log usually has their cause.
        let mut first_failure: Option<(Timestamp, TaskId)> = None;
        let mut is_looping = false;
        // `None` if nothing should run in the slot, otherwise whether a task runs there.
        let mut filled: Option<bool> = None;
        for task in pass.draft.tasks_of_slot(slot) {
            let is_final = task.status.state.is_final();
            // The row is checked again when the task can no longer run.
            if is_final && let MayRun::Until(until) = predecessor::may_run(pass, task) {
                isolated = Some(isolated.map_or(until, |earlier| until.min(earlier)));
                continue;
            }
            let row = (task.created_at, task.id);
            if task.status.running_at.is_some() {
                left = left.max(Some(row));
            }
            if task.status.state.is_failure()
                && (task.restarts.failures == 0 || ran_stably(&task.status))
            {
                first_failure = first_failure.max(Some(row));
            }
            is_looping |= task.desired <= DesiredState::Running && task.restarts.failures > 0;
            match task.desired {
                DesiredState::Ready | DesiredState::Running => {
                    let runs = task.status.state == TaskState::Running;
                    filled = Some(runs || filled == Some(true));
                }
                DesiredState::Shutdown if task.node_id.is_none() => gone.push(task.id),
                DesiredState::Shutdown if is_final => history.push(row),
                DesiredState::Shutdown => {}
                DesiredState::Remove if pass.draft.is_unheld(task) => gone.push(task.id),
                DesiredState::Remove => {}
            }
        }
        // While the successors fail, the last task that ran shows whether the slot is still between
        // two tasks. It is kept, however short the history is.
        let stays = left.filter(|_| filled == Some(false));
        let newest = history.iter().max().copied();
        let first_failure = first_failure.filter(|_| is_looping);
        history.sort_unstable_by_key(|row| {
            (
                [stays, newest, first_failure].map(|kept| kept == Some(*row)),
                *row,
            )
        });
        let kept = limit.max(usize::from(
            stays.is_some() && history.last().copied() == stays,
        ));
        let count = history.len().saturating_sub(kept);
        past_limit.extend(history.into_iter().take(count).map(|(_, id)| id));
    }
    if let Some(until) = isolated {
        pass.wake_at(service, until);
    }
    for id in gone.into_iter().chain(past_limit) {
        if pass.draft.is_full() {
            pass.again.insert(service);
            return;
        }
        pass.draft.discard(id);
    }
}

/// Returns the number of terminated tasks to keep per slot. A removed service has no history, unless it was the job of
/// a `before_update`.
fn history_limit(pass: &PlanPass<'_, '_>, service: ServiceId) -> usize {
    if pass.draft.service(service).is_none() {
        let mut hooks = pass.draft.state().finished_hooks.values();
        return usize::from(hooks.any(|kept| kept.contains(&service)));
    }
    let cluster = pass.draft.state().cluster();
    let limit = cluster.map_or_else(
        || ClusterSpec::default().task_history_limit,
        |cluster| cluster.spec.task_history_limit,
    );
    let is_scheduled = pass
        .draft
        .state()
        .service(service)
        .is_some_and(|service| service.schedule().is_some());
    usize::try_from(limit)
        .unwrap_or(usize::MAX)
        .max(if is_scheduled {
            muster_types::runs::RUNS_KEPT
        } else {
            0
        })
}

#[cfg(test)]
mod tests {
    use muster_types::version::Version;

    use crate::{
        action::Action,
        plan::{DirtySet, IdSource, PlanInput, plan, schedule::fixture},
    };
    use muster_types::id::TaskId;

    struct NoIds;

    impl IdSource for NoIds {
        fn task_id(&mut self) -> TaskId {
            panic!("no task is to be made")
        }
    }

    #[test]
    fn tasks_of_a_node_that_is_gone_are_given_up_before_anything_else() {
        let service = fixture::service(1);
        let task = fixture::task(1, &service, 1, &fixture::node(1));
        let (mut state, liveness) = fixture::cluster([], [task]);
        state.put_service(service);
        let input = PlanInput {
            state: &state,
            liveness: &liveness,
            now: fixture::NOW,
            dirty: &DirtySet::Everything,
        };
        let planned = plan(input, &mut NoIds);
        assert_eq!(
            planned.actions,
            [Action::OrphanTask {
                id: TaskId::from_bits(1),
                version: Version(1)
            }]
        );
        assert!(
            !planned.again.is_empty(),
            "the slot is filled by the next plan"
        );
    }
}
