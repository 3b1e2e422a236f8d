//! Stacks in the replicated state: their revisions, and the steps of the latest deployment.
//!
//! An object belongs to a stack by its label, as in Swarm. A stack therefore exists without a
//! [`Stack`] row until the managers deploy it for the first time.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    file::{FileKind, FilePin, FileSpec, SealedContent},
    home::StackMove,
    id::{FileId, ServiceId},
    network::NetworkSpec,
    progress::ServiceChange,
    rollout::RolloutFailure,
    service::{STACK_LABEL, ServiceSpec},
    time::Timestamp,
    version::{Revision, Version},
};

/// Maximum number of services in a stack. The steps of a deployment must fit into one log entry.
pub const SERVICES_MAX: usize = 2_000;
/// Maximum size of a request to deploy, with the content of all secrets and configs. Managers hold it
/// in memory.
pub const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Returns the stack that an object with these labels belongs to.
#[must_use]
pub fn owner(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(STACK_LABEL).map(String::as_str)
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stack {
    pub name: String,
    /// Oldest first.
    pub revisions: Vec<StackRevision>,
    /// The deployment of the newest revision.
    pub deployment: Deployment,
    /// Content of the secrets and configs that the revisions use, including removed ones.
    pub contents: BTreeMap<FileId, BTreeMap<Revision, SealedContent>>,
    /// [`crate::file::StoredFile::rotated`] of those secrets. It stays here after a secret is removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rotated: BTreeMap<FileId, Revision>,
    /// The digests of pushed images that were rolled back, each with the time of that push. The revisions that ran
    /// them may be gone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rolled_back: BTreeMap<String, Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_move: Option<StackMove>,
    /// A deployment has found the project together at its home, or a move has brought it there. Version 0.3 spread
    /// projects over the nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_together: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StackRevision {
    pub number: u64,
    /// The command that created the revision.
    pub version: Version,
    pub created_at: Timestamp,
    /// The caller, as in the audit log. Empty for a takeover, and if the caller is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    pub cause: RevisionCause,
    pub status: RevisionStatus,
    pub failure: Option<Box<StepFailure>>,
    /// Names of the services that the revision created, changed or removed.
    pub changed: Vec<String>,
    pub release: Arc<Release>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionCause {
    Deploy,
    Rollback {
        to: u64,
    },
    /// The objects as a deployment found them, after another client had created or changed them.
    Takeover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionStatus {
    Deploying,
    Deployed,
    /// A step failed, and nothing was undone.
    Failed,
    /// A step failed, and the stack is returning to its state before the deployment.
    RollingBack,
    RolledBack,
    RollbackFailed,
    /// A user's rollback superseded the deployment.
    Cancelled,
}

/// Everything that a stack consists of in one revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Release {
    pub services: BTreeMap<String, Arc<ReleaseService>>,
    pub networks: BTreeMap<String, NetworkSpec>,
    /// In order of kind and name.
    pub files: Vec<ReleaseFile>,
    pub on_failure: OnFailure,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReleaseService {
    pub spec: ServiceSpec,
    /// Names of the services that must be ready first. A job is ready when it is complete.
    pub depends_on: Vec<String>,
    /// Those of them that only have to be started. They may need this service to become ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_started: Vec<String>,
    /// An existing service keeps its number of replicas.
    pub keeps_scale: bool,
    /// A job that had not completed when it was recorded. A rollback leaves it as it is.
    pub is_unfinished: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFile {
    pub spec: FileSpec,
    pub pin: FilePin,
}

/// Treatment of the other services when one service of a deployment fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnFailure {
    #[default]
    Rollback,
    /// Services stay as they are, and the remaining steps do not run.
    Pause,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    /// The version of the command that began these steps. A command about a step is rejected unless it has this id.
    pub id: Version,
    /// The version of the command that last started a step. A plan that was made before it is rejected.
    pub last_start: Version,
    pub steps: Vec<DeploymentStep>,
    /// The stack before the deployment, until the deployment has finished.
    pub baseline: Option<Arc<Release>>,
    /// Completed jobs that a rollback does not run again.
    pub skipped_jobs: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeploymentStep {
    /// Name of the object.
    pub name: String,
    pub action: StepAction,
    /// Positions of earlier steps that must finish first, besides those of earlier stages.
    pub after: Vec<u32>,
    pub state: StepState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepAction {
    /// Removes a service whose port, name or volume another one takes, and waits until its tasks stop.
    VacateService,
    /// Creates or updates a service.
    PutService,
    /// As `PutService`, and replaces the tasks although their containers are unchanged.
    RestartService,
    /// Gives a job its spec, and counts the job as complete.
    RestoreJob,
    /// Waits for an unchanged service.
    AwaitService,
    /// Gives a service outside the stack the new content of the stack's secrets and configs.
    RepinService,
    RemoveService,
    RemoveFile(FileKind),
    RemoveNetwork,
}

/// Steps of one stage begin when those of all earlier stages have finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeploymentStage {
    Vacate,
    Services,
    OtherServices,
    PruneServices,
    PruneRest,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepState {
    Pending,
    Running {
        service: ServiceId,
        change: ServiceChange,
    },
    Done,
    Failed(Box<StepFailure>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepFailure {
    /// Name of the object.
    pub name: String,
    pub reason: FailureReason,
    /// The rejection, the rollout's message, or the reason why a task waits.
    pub detail: String,
    /// A failed task with its last log lines, which a rollback may remove.
    pub task: Option<RolloutFailure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureReason {
    /// The cluster has changed since the plan was made, and rejects the step.
    Rejected,
    Removed,
    RolloutFailed,
    RolloutPaused,
    TasksFail,
    JobFailed,
    NoNode,
    DeadlineExceeded,
    /// The cluster was recovered or restored from a state with the deployment in progress.
    Interrupted,
    /// No ready task serves a route. The revision is in effect, so its status stays `Deployed`.
    RouteRefused,
}

impl StackRevision {
    /// Returns the failure that has ended the deployment. The failure of a route is none, because it comes afterwards.
    #[must_use]
    pub fn failed_step(&self) -> Option<&StepFailure> {
        self.failure
            .as_deref()
            .filter(|_| self.status != RevisionStatus::Deployed)
    }
}

impl Stack {
    #[must_use]
    pub fn latest(&self) -> Option<&StackRevision> {
        self.revisions.last()
    }

    #[must_use]
    pub fn revision(&self, number: u64) -> Option<&StackRevision> {
        self.revisions
            .iter()
            .find(|revision| revision.number == number)
    }

    /// Returns the newest revision that was deployed completely.
    #[must_use]
    pub fn last_deployed(&self) -> Option<&StackRevision> {
        let mut newest_first = self.revisions.iter().rev();
        newest_first.find(|revision| revision.status == RevisionStatus::Deployed)
    }

    /// Returns whether a deployment is in progress.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.latest()
            .is_some_and(|revision| revision.status.is_active())
    }

    /// Returns whether the steps return to an earlier state, on request or after a failure.
    #[must_use]
    pub fn is_rolling_back(&self) -> bool {
        self.latest().is_some_and(|revision| {
            revision.status == RevisionStatus::RollingBack
                || matches!(revision.cause, RevisionCause::Rollback { .. })
        })
    }

    /// Returns the release that the steps lead to.
    #[must_use]
    pub fn target(&self) -> Option<&Arc<Release>> {
        let latest = self.latest()?;
        if latest.status == RevisionStatus::RollingBack {
            self.deployment.baseline.as_ref()
        } else {
            Some(&latest.release)
        }
    }

    #[must_use]
    pub fn content(&self, pin: FilePin) -> Option<&SealedContent> {
        self.contents.get(&pin.file_id)?.get(&pin.revision)
    }
}

impl Release {
    #[must_use]
    pub fn file(&self, kind: FileKind, name: &str) -> Option<&ReleaseFile> {
        let index = self
            .files
            .binary_search_by(|file| file.key().cmp(&(kind, name)));
        self.files.get(index.ok()?)
    }
}

impl ReleaseFile {
    #[must_use]
    pub fn key(&self) -> (FileKind, &str) {
        (self.spec.kind, &self.spec.name)
    }
}

impl RevisionStatus {
    #[must_use]
    pub fn is_active(self) -> bool {
        match self {
            RevisionStatus::Deploying | RevisionStatus::RollingBack => true,
            RevisionStatus::Deployed
            | RevisionStatus::Failed
            | RevisionStatus::RolledBack
            | RevisionStatus::RollbackFailed
            | RevisionStatus::Cancelled => false,
        }
    }
}

impl StepAction {
    /// Returns whether the step creates, changes or removes a service of the stack.
    #[must_use]
    pub fn changes_own_service(self) -> bool {
        match self {
            StepAction::VacateService
            | StepAction::PutService
            | StepAction::RestartService
            | StepAction::RestoreJob
            | StepAction::RemoveService => true,
            StepAction::AwaitService
            | StepAction::RepinService
            | StepAction::RemoveFile(_)
            | StepAction::RemoveNetwork => false,
        }
    }

    #[must_use]
    pub fn stage(self) -> DeploymentStage {
        match self {
            StepAction::VacateService => DeploymentStage::Vacate,
            StepAction::PutService
            | StepAction::RestartService
            | StepAction::RestoreJob
            | StepAction::AwaitService => DeploymentStage::Services,
            StepAction::RepinService => DeploymentStage::OtherServices,
            StepAction::RemoveService => DeploymentStage::PruneServices,
            StepAction::RemoveFile(_) | StepAction::RemoveNetwork => DeploymentStage::PruneRest,
        }
    }
}

impl StepState {
    #[must_use]
    pub fn is_finished(&self) -> bool {
        match self {
            StepState::Done | StepState::Failed(_) => true,
            StepState::Pending | StepState::Running { .. } => false,
        }
    }

    #[must_use]
    pub fn failure(&self) -> Option<&StepFailure> {
        match self {
            StepState::Failed(failure) => Some(failure),
            StepState::Pending | StepState::Running { .. } | StepState::Done => None,
        }
    }
}

impl StepFailure {
    #[must_use]
    pub fn new(name: &str, reason: FailureReason, detail: impl Into<String>) -> Self {
        Self {
            name: name.to_owned(),
            reason,
            detail: detail.into(),
            task: None,
        }
    }

    /// Returns one sentence, without the failed task.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { name, detail, .. } = self;
        let sentence = match self.reason {
            FailureReason::Rejected => format!("the change of {name} was rejected"),
            FailureReason::Removed => format!("service {name} was removed meanwhile"),
            FailureReason::RolloutFailed => format!("the update of service {name} failed"),
            FailureReason::RolloutPaused => format!("the update of service {name} has stopped"),
            FailureReason::Interrupted => {
                "the cluster was recovered or restored meanwhile".to_owned()
            }
            FailureReason::TasksFail => format!("service {name} does not stay up"),
            FailureReason::RouteRefused => format!("a route of service {name} does not work"),
            FailureReason::JobFailed => format!("job {name} has failed"),
            FailureReason::NoNode => format!("no node takes a task of service {name}"),
            FailureReason::DeadlineExceeded => {
                format!("service {name} made no progress within its deadline")
            }
        };
        if detail.is_empty() {
            sentence
        } else {
            format!("{sentence}: {detail}")
        }
    }
}
