//! Commands about the cluster's images, and about runs of services.

use std::collections::BTreeSet;

use muster_types::{
    cluster_image::ClusterImage,
    id::{NodeId, ServiceId},
    rollout::RolloutFailure,
    runs::RunResult,
    schedule::{DueRun, ScheduleCursor},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PruneScope {
    /// Those that have long been unused at this time of the leader. Notes the time in the other unused ones.
    Expired(Timestamp),
    /// Those that no name stands for.
    Unnamed,
    All,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImageCommand {
    Push(ClusterImage),
    ChangeHolders {
        digest: String,
        added: BTreeSet<NodeId>,
        removed: BTreeSet<NodeId>,
    },
    Remove {
        names: Vec<String>,
    },
    /// Removes images that nothing needs.
    Prune(PruneScope),
}

/// Times are those of the leader's clock. Unlike the log's, it goes back when it is corrected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RunCommand {
    /// Sets the next due time, if it is still `replaces`.
    Plan {
        replaces: Option<Timestamp>,
        cursor: ScheduleCursor,
        at: Timestamp,
    },
    /// Starts a run at its due time, or by hand.
    Start {
        due: Option<DueRun>,
        at: Timestamp,
    },
    /// Passes over due times that are too long ago.
    Miss {
        due: DueRun,
        at: Timestamp,
    },
    Finish {
        number: u64,
        result: RunResult,
        detail: String,
        at: Timestamp,
    },
    /// Stops the run that is in progress.
    Stop {
        at: Timestamp,
    },
    SetPaused(bool),
    StartHook,
    FinishHook {
        run: ServiceId,
        error: Option<String>,
        task: Option<RolloutFailure>,
    },
}

impl RunCommand {
    #[must_use]
    pub fn of(self, service: ServiceId) -> Command {
        Command::Run {
            service,
            command: Box::new(self),
        }
    }
}

impl From<ImageCommand> for Command {
    fn from(command: ImageCommand) -> Self {
        Command::Images(Box::new(command))
    }
}
