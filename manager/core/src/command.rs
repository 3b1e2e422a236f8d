//! Contents of the Raft log. A command is self-contained: the leader has stamped its time and ids.

mod access;

mod format;
mod keys;
mod operations;

mod routing;
mod runs;

mod stacks;
mod standbys;
mod volumes;

use std::collections::BTreeMap;

use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    file::{ContentChange, FileSpec, SealedContent},
    id::{ClusterId, FileId, NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId},
    network::{ForeignContainer, NetworkSpec},
    node::{NodeDescription, NodeSpec, Role},
    registry::Registry,
    service::ServiceSpec,
    time::Timestamp,
    trust::{CertificateAuthority, NodeCertificate, Token},
    version::{Term, Version},
};
use serde::{Deserialize, Serialize};

pub use self::{
    access::{AccessChange, AccessCommand},
    keys::KeyCommand,
    operations::{OperationCommand, SettingsChange},
    routing::{DnsCommand, RoutingCommand},
    runs::{ImageCommand, PruneScope, RunCommand},
    stacks::{
        BeginDeployment, HomeCommand, KnownServices, ReleaseSource, Schedule, StackCommand,
        StepEvent,
    },
    standbys::StandbyCommand,
    volumes::VolumeCommand,
};
use crate::action::Action;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommandEntry {
    pub format: u16,
    /// The leader's clock at the time of the proposal.
    pub at: Timestamp,
    /// Id of the user's request. A repetition gets the first outcome. None if no user
    /// requested the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// The user's call, for the audit log and the events. It does not affect the state, so it needs no format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Box<muster_types::audit::AuditedCall>>,
    pub command: Command,
}

impl CommandEntry {
    /// Creates an entry in the format of the previous release, unless that release would misread the command.
    #[must_use]
    pub fn new(at: Timestamp, request: Option<RequestId>, command: Command) -> Self {
        Self {
            format: command.format(),
            call: None,
            at,
            request,
            command,
        }
    }
}

/// Initial trust of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialTrust {
    pub authority: CertificateAuthority,
    /// Certificate of the first node.
    pub certificate: NodeCertificate,
    /// The standing join tokens, which have neither an expiry time nor a limit of uses.
    pub tokens: Vec<Token>,
    pub log_format: u16,
    /// As in [`muster_types::cluster::Cluster`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlock_key: Option<SealedContent>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// First entry of a cluster. Creates the cluster and its first node.
    CreateCluster {
        id: ClusterId,
        spec: ClusterSpec,
        node_id: NodeId,
        node: NodeSpec,
        address: String,
        #[serde(rename = "founding")]
        trust: Box<InitialTrust>,
    },
    /// Changes the cluster's settings. Rejected if the cluster is no longer at `version`.
    UpdateCluster {
        version: Version,
        spec: Box<ClusterSpec>,
    },
    /// Replaces the encrypted key that unlocks managers. `None` lets them start without one.
    SetUnlockKey(Option<SealedContent>),
    CreateService {
        id: ServiceId,
        spec: Box<ServiceSpec>,
    },
    /// Rejected if the service is no longer at `version`.
    UpdateService {
        id: ServiceId,
        version: Version,
        spec: Box<ServiceSpec>,
    },
    /// Returns to the previous spec on request.
    RollbackService {
        id: ServiceId,
        version: Version,
    },
    RemoveService {
        id: ServiceId,
    },
    /// Rejected if no subnet is free for it, or if the spec's own one is in use.
    CreateNetwork {
        id: NetworkId,
        spec: Box<NetworkSpec>,
    },
    /// Rejected while a service, a task or another container is in the network.
    RemoveNetwork {
        id: NetworkId,
    },
    /// Gives an address to a container that was started without Muster. Rejected if the network is not
    /// attachable. `task_id` is new. A container that has an address keeps it, with its earlier id.
    AttachContainer {
        network: NetworkId,
        node: NodeId,
        task_id: TaskId,
        container: Box<ForeignContainer>,
        /// The network is not attachable, but takes the container because a project runs in it on this node.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        joins_project: bool,
    },
    /// Frees the container's address. `container` is the engine's id.
    DetachContainer {
        network: NetworkId,
        node: NodeId,
        container: String,
    },
    /// Stores a secret or config with its first revision.
    CreateFile {
        id: FileId,
        spec: Box<FileSpec>,
        content: SealedContent,
    },
    /// Rejected if the file is no longer at `version`.
    UpdateFile {
        id: FileId,
        version: Version,
        labels: BTreeMap<String, String>,
        content: ContentChange,
    },
    /// Rejected while a service uses the file.
    RemoveFile {
        id: FileId,
    },
    /// Stores credentials for a registry, in place of the earlier ones. The secret is encrypted.
    #[serde(rename = "StoreLogin")]
    StoreCredentials {
        registry: Registry,
        username: String,
        secret: SealedContent,
    },
    #[serde(rename = "RemoveLogin")]
    RemoveCredentials {
        registry: Registry,
    },
    /// Pauses, resumes or promotes a rollout on request. Rejected if the service is no longer at
    /// `version`.
    SteerRollout {
        id: ServiceId,
        version: Version,
        steer: RolloutControl,
    },
    /// Admits a host with a join token and uses up one of the token's joins. A repetition with the
    /// same key only stores the host's new certificate.
    AdmitNode {
        id: NodeId,
        spec: NodeSpec,
        address: String,
        token: TokenId,
        certificate: NodeCertificate,
        log_format: u16,
    },
    /// Stores a node's next certificate. Rejected if the node no longer has the role in the
    /// certificate.
    CertifyNode {
        id: NodeId,
        certificate: NodeCertificate,
        log_format: u16,
    },
    /// Removes a node from the cluster. Rejected for the last manager.
    RemoveNode {
        id: NodeId,
        #[serde(default, skip_serializing_if = "Departure::is_unspecified")]
        departure: Departure,
    },
    /// Adds a join token. `others` says whether the earlier tokens of its role are voided.
    CreateToken {
        token: Token,
        others: OtherTokens,
    },
    /// Starts to sign with a new root. The current one stays trusted until
    /// [`Command::FinishRootRotation`]. Voids all tokens. Rejected while an earlier rotation is in
    /// progress.
    RotateRoot {
        authority: CertificateAuthority,
    },
    /// Completes the rotation of the root. Rejected until every node has shown a certificate of the new
    /// root.
    FinishRootRotation,
    /// Makes a node a manager or a worker. Rejected if the node is no longer at `version`, and for
    /// the last manager.
    ChangeRole {
        id: NodeId,
        version: Version,
        role: Role,
    },
    /// Changes a node's spec except for its role. Rejected if the node is no longer at `version`.
    UpdateNode {
        id: NodeId,
        version: Version,
        spec: NodeSpec,
    },
    /// Stores an agent's description of its node and the node's address.
    DescribeNode {
        id: NodeId,
        description: Box<NodeDescription>,
        address: String,
    },
    /// Records when nodes that went down were last seen, for leaders that have never
    /// seen them. None for a node that is up again. Removed nodes are skipped.
    NoteLastSeen {
        nodes: Vec<(NodeId, Option<Timestamp>)>,
    },
    /// Sets the state's time back to the leader's clock, with every stored time that is later.
    SetClockBack {
        to: Timestamp,
        /// Another host confirms that clock. If none does, the clock may be the wrong one, and access tokens keep
        /// their expiry.
        has_witness: bool,
    },
    /// Records how many bytes of memory one task of each of these services uses.
    NoteMemory(Vec<(ServiceId, u64)>),
    /// Records that somebody has started a process in a task's container. Changes no object. It
    /// only makes an event, on every manager. The process's arguments are left out, because they
    /// can hold passwords.
    NoteExec {
        task: TaskId,
        program: String,
    },
    /// Raises the cluster to this log format. Changes no object.
    AdoptFormat(u16),
    Volumes(VolumeCommand),
    Stack(StackCommand),
    Routing(Box<RoutingCommand>),
    Access(Box<AccessCommand>),
    Keys(Box<KeyCommand>),
    Images(Box<ImageCommand>),
    Run {
        service: ServiceId,
        command: Box<RunCommand>,
    },
    /// Stores the reports of agents about their tasks. A report under a superseded fence is skipped
    /// without affecting the others.
    ReportTasks {
        reports: Vec<(NodeId, TaskReport)>,
    },
    /// Marks running tasks to be replaced by tasks on other nodes. A task that has changed since is
    /// skipped without affecting the others.
    MoveTasks {
        moves: Vec<Move>,
    },
    /// Executes a plan that was made in `term`. The whole plan is void if the entry's own term
    /// differs.
    Execute {
        term: Term,
        actions: Vec<Action>,
    },
}

/// A task to be replaced by one on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub task: TaskId,
    pub version: Version,
    pub to: NodeId,
}

/// Way in which a node leaves the cluster. It decides what is remembered of the node's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// Only in entries of the first release. The tasks are lost with the node
    /// and keep only its id.
    #[default]
    #[serde(rename = "Untold")]
    Unspecified,
    /// An operator removes the node. The fate of its tasks is unknown.
    TakenOut,
    /// The host leaves by itself and removes its containers.
    Left,
}

impl Departure {
    fn is_unspecified(&self) -> bool {
        *self == Departure::Unspecified
    }
}

/// Operator's intervention in a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutControl {
    Pause,
    Resume,
    Promote,
}

/// Treatment of a role's earlier tokens when the role gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherTokens {
    Kept,
    Voided,
}

impl Command {
    /// Changes nothing, and every release reads it. It carries the audit record of a call without a command.
    pub const NOTHING: Self = Self::ReportTasks {
        reports: Vec::new(),
    };
}
