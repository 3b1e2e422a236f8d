//! Decides when a task that does not run yet has stalled on a node that is up, and where its successor goes.
//!
//! The managers see two kinds of stalls: the node does not confirm the task, or it says that it cannot work. Only the
//! agent can tell a slow step from one that hangs, so it reports the other stalls. A wait for something else than the
//! node is no stall, and a task that runs never stalls.
//!
//! A stalled task is given up only together with the placement of its successor. One that has no other node stays, and
//! starts when its node works again. `slot` calls this module.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::NodeId,
    node::EngineHealth,
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};

use super::{
    pass::PlanPass, predecessor::cannot_run_twice, schedule::StartCondition, view::SlotView,
};
use crate::{cluster::liveness::Liveness, state::State};

/// Time in which a node has to confirm a task, or to work again. It outlasts a restart of the engine.
const DEADLINE: Duration = Duration::from_secs(30);
/// Interval between two searches for another node, while a stalled task has none.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// Number of nodes after which a slow step is blamed on the task. It then gets as much time as it needs.
const SLOW_NODES_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StallCause {
    /// The node says nothing about the task.
    Unconfirmed,
    /// The node says that it cannot work.
    NodeUnable,
    /// The node reports that a step has missed its deadline.
    SlowStep,
}

/// Returns why the task makes no progress, and the time from which that counts as a stall.
pub(crate) fn find(
    state: &State,
    liveness: &Liveness,
    task: &Task,
) -> Option<(StallCause, Timestamp)> {
    let needs_node = match task.status.state {
        TaskState::Assigned | TaskState::Accepted | TaskState::Preparing => true,
        TaskState::Ready => task.desired == DesiredState::Running,
        // The container may run, in the start period of its health check.
        TaskState::Starting => false,
        TaskState::New
        | TaskState::Pending
        | TaskState::Running
        | TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Orphaned => return None,
    };
    let node = state.node(task.node_id?)?;
    // An absence of the node or of the leader does not count.
    let since = liveness
        .ready_since(node.id)?
        .max(liveness.lived_since())
        .max(task.status.at);
    let is_unable = node.description.as_ref()?.engine_health != EngineHealth::Ok;
    let observation = liveness.observation(node.id);
    if observation.is_some_and(|observed| observed.stalled_tasks.contains(&task.id)) {
        Some((StallCause::SlowStep, since))
    } else if needs_node && is_unable {
        let unable_since = since.max(node.updated_at);
        Some((StallCause::NodeUnable, unable_since + DEADLINE))
    } else if task.status.state == TaskState::Assigned {
        Some((StallCause::Unconfirmed, since + DEADLINE))
    } else {
        None
    }
}

/// Returns the node and the start of a successor, if the slot's keeper has stalled and another node can take over.
pub(super) fn successor(
    pass: &mut PlanPass<'_, '_>,
    service: &Service,
    view: &SlotView<'_>,
    keeper: &Task,
) -> Option<(NodeId, StartCondition)> {
    if matches!(view.slot, Slot::Node(_)) {
        return None;
    }
    let (cause, due) = find(pass.draft.state(), pass.liveness, keeper)?;
    if due > pass.now {
        pass.wake_at(service.id, due);
        return None;
    }
    let mut avoided = abandoned_nodes(view, keeper);
    avoided.extend(keeper.node_id);
    let stays = match cause {
        // The serving task would be stopped for a successor that waits for the silent node.
        StallCause::Unconfirmed => {
            keeper.desired == DesiredState::Ready
                && view
                    .current()
                    .any(|task| task.status.state == TaskState::Running)
        }
        StallCause::NodeUnable => false,
        StallCause::SlowStep => avoided.len() >= SLOW_NODES_MAX,
    };
    if stays {
        return None;
    }
    // The stalled task may still start, until its node confirms the stop.
    let must_be_alone = service.run.is_some() || cannot_run_twice(&keeper.template);
    let start = match StartCondition::of(keeper) {
        StartCondition::AtOnce if must_be_alone => StartCondition::AfterPredecessor,
        start @ (StartCondition::AtOnce
        | StartCondition::AfterPredecessor
        | StartCondition::At(_)) => start,
    };
    let node = pass
        .placer
        .place_elsewhere(&pass.draft, service, keeper, start, &avoided);
    if node.is_none() {
        pass.wake_at(service.id, pass.now + SEARCH_INTERVAL);
    }
    node.map(|node| (node, start))
}

/// Returns the nodes of the tasks that were given up before they ran, since the slot's last task that has run.
fn abandoned_nodes(view: &SlotView<'_>, keeper: &Task) -> BTreeSet<NodeId> {
    let newest_first = view.rows.iter().rev();
    newest_first
        .take_while(|task| task.status.running_at.is_none())
        .filter(|task| task.template_version == keeper.template_version)
        .filter(|task| task.desired > DesiredState::Running && !task.status.state.is_failure())
        .filter_map(|task| task.node_id)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        id::TaskId, isolation::OnIsolation, node::Node, observation::NodeObservation, service::Mode,
    };

    use super::*;
    use crate::{
        action::Action,
        plan::{DirtySet, IdSource, PlanInput, plan, schedule::fixture},
    };

    struct TestIds(u128);

    impl IdSource for TestIds {
        fn task_id(&mut self) -> TaskId {
            self.0 += 1;
            TaskId::from_bits(self.0)
        }
    }

    /// A service with one slot, whose task is on the first node.
    struct Case {
        nodes: Vec<Node>,
        service: Service,
        task: Task,
        /// Tasks that the slot has given up.
        earlier: Vec<Task>,
        is_reported: bool,
    }

    impl Case {
        fn new(node_count: u128, state: TaskState) -> Self {
            let nodes: Vec<_> = (1..=node_count).map(fixture::node).collect();
            let mut service = fixture::service(1);
            service.spec.mode = Mode::Replicated { replicas: 1 };
            let mut task = fixture::task(50, &service, 1, &nodes[0]);
            task.status.state = state;
            Self {
                nodes,
                service,
                task,
                earlier: Vec::new(),
                is_reported: false,
            }
        }

        fn disable_first_node(&mut self) {
            let description = self.nodes[0].description.as_mut().unwrap();
            description.engine_health = EngineHealth::Unavailable("read-only".to_owned());
        }

        fn abandon_task_on(&mut self, number: u128) {
            let mut task = fixture::task(number, &self.service, 1, &fixture::node(number));
            task.desired = DesiredState::Shutdown;
            task.status.state = TaskState::Shutdown;
            self.earlier.push(task);
        }

        /// Returns the number of the successor's node, and its desired state.
        fn successor_after(&self, time: Duration) -> Option<(u128, DesiredState)> {
            let tasks = self.earlier.iter().chain([&self.task]).cloned();
            let (mut state, mut liveness) = fixture::cluster(self.nodes.clone(), tasks);
            state.put_service(self.service.clone());
            if self.is_reported {
                let observation = NodeObservation {
                    stalled_tasks: [self.task.id].into(),
                    ..NodeObservation::default()
                };
                liveness.observe(self.nodes[0].id, &Arc::new(observation));
            }
            let input = PlanInput {
                state: &state,
                liveness: &liveness,
                now: fixture::NOW + time,
                dirty: &DirtySet::Everything,
            };
            let mut successor = None;
            let mut is_given_up = false;
            for action in plan(input, &mut TestIds(100)).actions {
                if let Action::CreateTask {
                    placement, desired, ..
                } = action
                {
                    let node = placement.unwrap();
                    let number = (1..10).find(|number| NodeId::from_bits(*number) == node);
                    successor = Some((number.unwrap(), desired));
                } else if let Action::SetDesired { id, desired, .. } = action {
                    is_given_up |= id == self.task.id && desired == DesiredState::Shutdown;
                }
            }
            assert_eq!(is_given_up, successor.is_some());
            successor
        }
    }

    const LONG: Duration = Duration::from_secs(3600);
    const ON_SECOND_NODE: Option<(u128, DesiredState)> = Some((2, DesiredState::Running));

    #[test]
    fn a_task_that_its_node_does_not_confirm_goes_elsewhere_at_the_deadline() {
        let case = Case::new(2, TaskState::Assigned);
        assert_eq!(case.successor_after(DEADLINE / 2), None);
        assert_eq!(case.successor_after(DEADLINE), ON_SECOND_NODE);
    }

    #[test]
    fn a_slow_task_stays_until_its_node_reports_it() {
        for state in [TaskState::Preparing, TaskState::Starting] {
            let mut case = Case::new(2, state);
            assert_eq!(case.successor_after(LONG), None);
            case.is_reported = true;
            assert_eq!(case.successor_after(Duration::ZERO), ON_SECOND_NODE);
        }
    }

    #[test]
    fn a_node_that_cannot_work_keeps_only_the_tasks_that_may_run() {
        for (state, expected) in [
            (TaskState::Preparing, ON_SECOND_NODE),
            (TaskState::Starting, None),
            (TaskState::Running, None),
        ] {
            let mut case = Case::new(2, state);
            case.disable_first_node();
            assert_eq!(case.successor_after(DEADLINE / 2), None);
            assert_eq!(case.successor_after(DEADLINE), expected);
        }
    }

    #[test]
    fn a_successor_returns_to_no_node_that_the_slot_has_left() {
        let mut case = Case::new(3, TaskState::Assigned);
        case.abandon_task_on(2);
        assert_eq!(case.successor_after(LONG), Some((3, DesiredState::Running)));
        case.abandon_task_on(3);
        assert_eq!(case.successor_after(LONG), None);
    }

    #[test]
    fn a_step_that_is_slow_everywhere_gets_its_time() {
        let mut case = Case::new(5, TaskState::Preparing);
        case.is_reported = true;
        case.abandon_task_on(2);
        case.abandon_task_on(3);
        assert_eq!(case.successor_after(LONG), None);
    }

    #[test]
    fn a_task_without_another_node_stays() {
        assert_eq!(
            Case::new(1, TaskState::Assigned).successor_after(LONG),
            None
        );
    }

    #[test]
    fn a_task_that_must_be_alone_waits_for_the_stalled_one() {
        let mut case = Case::new(2, TaskState::Assigned);
        Arc::make_mut(&mut case.service.template).spec.on_isolation = OnIsolation::Stop;
        case.task.template = Arc::clone(&case.service.template);
        assert_eq!(case.successor_after(LONG), Some((2, DesiredState::Ready)));
    }
}
