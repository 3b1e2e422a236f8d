//! The home of a stack, which is the node that its data and its tasks share, and the move of a stack to another home.
//!
//! The home itself is not stored. The managers derive it from where the stack's volumes and tasks are.

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, OperationId, ServiceId, TaskId},
    mount::plain_path,
    service::ServiceSpec,
    task::Slot,
    time::Timestamp,
    version::Version,
};

/// Label of a service. With `true`, its tasks and volumes are placed without regard to the home of its stack.
pub const SPREAD_LABEL: &str = "muster.spread";

/// Label of a service with the name of the node on which Docker Compose has run its project. The project begins there.
pub const FIRST_NODE_LABEL: &str = "muster.first_node";

/// Returns the label of a service with the name of the node whose data at `path` is meant, until that path is pinned.
#[must_use]
pub fn first_node_label(path: &str) -> String {
    let path = plain_path(path).replace(char::is_whitespace, "");
    format!("{FIRST_NODE_LABEL}.{path}")
}

impl ServiceSpec {
    #[must_use]
    pub fn is_spread(&self) -> bool {
        let value = self.labels.get(SPREAD_LABEL);
        value.is_some_and(|value| value == "true")
    }
}

/// Takes the volumes of a stack to one node, and then its other tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackMove {
    /// The command that began the move.
    pub id: Version,
    /// The command that last changed it. The next command has to name it.
    pub version: Version,
    pub to: NodeId,
    pub cause: MoveCause,
    pub step: MoveStep,
    pub step_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCause {
    /// `muster stack move`.
    Request,
    /// A deployment brings tasks back to the home, or takes some away to make room there. It moves no data.
    Deployment {
        id: Version,
        /// Counts the moves of this deployment, from 1.
        round: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// One operation after the other moves the volumes of one node. Has the latest of them.
    Volumes(Option<OperationId>),
    /// The planner migrates these tasks, as in a drain.
    Tasks(Vec<MovedTask>),
    Done,
    /// Has the reason.
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedTask {
    pub service: ServiceId,
    pub slot: Slot,
    pub task: TaskId,
}

impl MoveStep {
    #[must_use]
    pub fn is_active(&self) -> bool {
        match self {
            MoveStep::Volumes(_) | MoveStep::Tasks(_) => true,
            MoveStep::Done | MoveStep::Failed(_) => false,
        }
    }

    /// Returns the tasks that have to leave their nodes now.
    #[must_use]
    pub fn tasks(&self) -> &[MovedTask] {
        match self {
            MoveStep::Tasks(tasks) => tasks,
            MoveStep::Volumes(_) | MoveStep::Done | MoveStep::Failed(_) => &[],
        }
    }
}
