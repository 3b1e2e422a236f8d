//! Commands about stacks. Each step of a deployment is a command of its own, because the number of a
//! command is the version of the template that it creates.

use muster_types::{
    home::{MoveCause, MoveStep},
    id::{NetworkId, NodeId, RequestId, ServiceId},
    stack::{DeploymentStep, OnFailure, ReleaseFile, StepFailure},
    time::Timestamp,
    version::Version,
};
use serde::{Deserialize, Serialize};

use crate::state::{OperationSpec, ReleasePart};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StackCommand {
    /// Stores parts of a release that is too large for one command. They have no effect until `Begin`.
    Upload {
        upload: RequestId,
        parts: Vec<ReleasePart>,
    },
    /// Drops an upload whose `Begin` never came.
    Discard {
        upload: RequestId,
    },
    /// Records a revision, and creates its networks, secrets and configs.
    Begin(Box<BeginDeployment>),
    /// Rejected unless the stack is still at the deployment, and the step is in the state before the event.
    Step {
        stack: String,
        deployment: Version,
        step: u32,
        event: StepEvent,
    },
    /// Finishes the deployment, or replaces its steps with those of a rollback.
    Finish {
        stack: String,
        deployment: Version,
        failure: Option<Box<StepFailure>>,
        rollback: Option<Schedule>,
    },
    /// Forgets the revisions, and stops a deployment. The objects stay.
    Forget {
        stack: String,
    },
    /// Records whether the routes of the revision work that this deployment has finished.
    NoteRoutes {
        stack: String,
        deployment: Version,
        failure: Option<Box<StepFailure>>,
    },
    Home {
        stack: String,
        command: HomeCommand,
    },
}

/// A command with a `version` is rejected unless the stack's move is in progress, and has that version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HomeCommand {
    /// Sets [`muster_types::stack::Stack::was_together`].
    NoteTogether,
    BeginMove {
        to: NodeId,
        cause: MoveCause,
        step: MoveStep,
    },
    /// Begins the operation, and records it in the move.
    MoveVolumes {
        version: Version,
        spec: Box<OperationSpec>,
    },
    AdvanceMove {
        version: Version,
        step: MoveStep,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BeginDeployment {
    pub stack: String,
    /// The caller, as in the audit log.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// Last command of the state that the plan was made from. Rejected if the stack or one of its secrets and
    /// configs has changed since.
    pub basis: Version,
    /// Rejected if the stack's services differ from these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_services: Option<KnownServices>,
    pub source: ReleaseSource,
    /// The stack's objects become a revision of their own first.
    pub takes_over: bool,
    pub schedule: Schedule,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReleaseSource {
    New {
        /// An upload with further parts, and their number.
        upload: Option<(RequestId, usize)>,
        parts: Vec<ReleasePart>,
        on_failure: OnFailure,
    },
    /// A rollback. It supersedes a deployment in progress.
    Revision(u64),
    /// A rollback in which these secrets keep their present content.
    RevisionWithSecrets(u64, Vec<ReleaseFile>),
}

/// The work that leads to a release.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// Networks of the release to create.
    pub networks: Vec<(NetworkId, String)>,
    /// In order of stage.
    pub steps: Vec<DeploymentStep>,
    pub skipped_jobs: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepEvent {
    /// Changes the step's object. A service that has to be created gets the id.
    Start(ServiceId),
    Done,
    Failed(Box<StepFailure>),
}

/// Differs once a stack's service has been created, updated or removed. Versions also count the progress of rollouts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServices {
    pub count: u32,
    pub updated_at: Timestamp,
}
