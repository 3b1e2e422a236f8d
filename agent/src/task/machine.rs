//! Decides the next step of a task from its desired state and its phase. The whole table fits on
//! one screen. Pure.
//!
//! The actor calls it before every step. This module knows no containers, clocks or reasons.
//! [`crate::task::after_error`] decides what an error means.

use muster_types::task_state::DesiredState;

/// Desired state from the managers, with two additions: the node is cut off, and the task is to be
/// forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskGoal {
    Ready,
    Running,
    /// Like Shutdown, but decided by this agent. The task must not run while the managers are
    /// unreachable.
    Isolated,
    Shutdown,
    Remove,
    /// Like Remove, for a task that the managers do not know.
    Forget,
}

impl From<DesiredState> for TaskGoal {
    fn from(desired: DesiredState) -> Self {
        match desired {
            DesiredState::Ready => TaskGoal::Ready,
            DesiredState::Running => TaskGoal::Running,
            DesiredState::Shutdown => TaskGoal::Shutdown,
            DesiredState::Remove => TaskGoal::Remove,
        }
    }
}

impl TaskGoal {
    pub(super) fn is_stop(self) -> bool {
        self >= TaskGoal::Isolated
    }
}

/// Progress of this agent with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Read from disk after a restart of the daemon. The agent has not searched for a container yet.
    Unknown,
    /// The assignment is on disk, and no step has been taken.
    Accepted,
    /// The container exists, and this agent has not started it.
    Prepared,
    /// The container runs, but has not shown that it is ready.
    Starting,
    Running,
    /// Out of the ingress for good. The process must exit.
    Leaving,
    /// No process runs, and the exit has been reported. The container may still exist.
    Finished,
    /// Like Finished, but without a container.
    Removed,
}

impl Phase {
    /// Returns whether the task's container runs, as far as the agent knows.
    pub(super) fn has_process(self) -> bool {
        match self {
            Phase::Starting | Phase::Running | Phase::Leaving => true,
            Phase::Unknown
            | Phase::Accepted
            | Phase::Prepared
            | Phase::Finished
            | Phase::Removed => false,
        }
    }
}

/// One thing to do. Each step leads to a phase, and all steps can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskStep {
    /// Search for an existing container.
    Find,
    Prepare,
    Start,
    /// Wait until the task is ready.
    Probe,
    /// Wait until the container exits.
    Watch,
    Drain,
    Stop,
    /// Report the final state of a task that never ran.
    Cancel,
    Remove,
    /// Wait until the desired state changes.
    Wait,
    /// Stop the actor.
    Finish,
}

pub(super) fn next(wanted: TaskGoal, phase: Phase) -> TaskStep {
    use TaskGoal::{Forget, Isolated, Ready, Remove, Running, Shutdown};
    match (phase, wanted) {
        (Phase::Unknown, Ready | Running | Isolated | Shutdown | Remove | Forget) => TaskStep::Find,

        (Phase::Accepted, Ready | Running) => TaskStep::Prepare,
        (Phase::Accepted, Isolated | Shutdown | Remove | Forget) => TaskStep::Cancel,

        (Phase::Prepared, Ready) => TaskStep::Wait,
        (Phase::Prepared, Running) => TaskStep::Start,
        (Phase::Prepared, Isolated | Shutdown | Remove | Forget) => TaskStep::Cancel,

        (Phase::Starting, Ready | Running) => TaskStep::Probe,
        (Phase::Starting, Isolated | Shutdown | Remove | Forget) => TaskStep::Drain,

        (Phase::Running, Ready | Running) => TaskStep::Watch,
        (Phase::Running, Isolated | Shutdown | Remove | Forget) => TaskStep::Drain,

        (Phase::Leaving, Ready | Running | Isolated | Shutdown | Remove | Forget) => TaskStep::Stop,

        (Phase::Finished, Ready | Running | Isolated | Shutdown) => TaskStep::Wait,
        (Phase::Finished, Remove | Forget) => TaskStep::Remove,

        (Phase::Removed, Ready | Running | Isolated | Shutdown | Remove) => TaskStep::Wait,
        (Phase::Removed, Forget) => TaskStep::Finish,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PHASES: [Phase; 8] = [
        Phase::Unknown,
        Phase::Accepted,
        Phase::Prepared,
        Phase::Starting,
        Phase::Running,
        Phase::Leaving,
        Phase::Finished,
        Phase::Removed,
    ];
    const WANTED: [TaskGoal; 6] = [
        TaskGoal::Ready,
        TaskGoal::Running,
        TaskGoal::Isolated,
        TaskGoal::Shutdown,
        TaskGoal::Remove,
        TaskGoal::Forget,
    ];

    #[test]
    fn only_a_task_that_shall_run_is_made_or_started() {
        for phase in PHASES {
            for wanted in WANTED {
                match next(wanted, phase) {
                    TaskStep::Prepare => {
                        assert!(wanted <= TaskGoal::Running, "{phase:?} {wanted:?}")
                    }
                    TaskStep::Start => assert_eq!(wanted, TaskGoal::Running, "{phase:?}"),
                    TaskStep::Drain | TaskStep::Cancel => {
                        assert!(wanted.is_stop(), "{phase:?} {wanted:?}")
                    }
                    TaskStep::Remove => assert!(wanted >= TaskGoal::Remove, "{phase:?} {wanted:?}"),
                    TaskStep::Finish => assert_eq!(wanted, TaskGoal::Forget, "{phase:?}"),
                    TaskStep::Find
                    | TaskStep::Probe
                    | TaskStep::Watch
                    | TaskStep::Stop
                    | TaskStep::Wait => {}
                }
            }
        }
    }

    #[test]
    fn a_started_task_is_drained_before_it_stops() {
        for phase in [Phase::Starting, Phase::Running] {
            for wanted in WANTED.into_iter().filter(|wanted| wanted.is_stop()) {
                assert_eq!(next(wanted, phase), TaskStep::Drain, "{phase:?} {wanted:?}");
            }
        }
    }

    /// Returns the phase after a step in which nothing goes wrong.
    fn well(step: TaskStep, phase: Phase) -> Phase {
        match step {
            TaskStep::Find => Phase::Accepted,
            TaskStep::Prepare => Phase::Prepared,
            TaskStep::Start => Phase::Starting,
            TaskStep::Probe => Phase::Running,
            TaskStep::Drain => Phase::Leaving,
            TaskStep::Watch | TaskStep::Stop | TaskStep::Cancel => Phase::Finished,
            TaskStep::Remove => Phase::Removed,
            TaskStep::Wait | TaskStep::Finish => phase,
        }
    }

    proptest! {
        /// A task that is to be forgotten finishes from any phase, whatever was wanted
        /// before, and starts nothing on the way.
        #[test]
        fn a_forgotten_task_finishes_from_any_phase(
            start in prop::sample::select(&PHASES[..]),
            mut orders in prop::collection::vec(prop::sample::select(&WANTED[..5]), 0..6),
        ) {
            orders.sort();
            let mut phase = start;
            for wanted in orders {
                phase = well(next(wanted, phase), phase);
            }
            let mut steps = Vec::new();
            while steps.last() != Some(&TaskStep::Finish) {
                let step = next(TaskGoal::Forget, phase);
                steps.push(step);
                prop_assert!(steps.len() <= PHASES.len(), "{steps:?}");
                phase = well(step, phase);
            }
            prop_assert!(!steps.contains(&TaskStep::Start) && !steps.contains(&TaskStep::Prepare), "{steps:?}");
        }
    }
}
