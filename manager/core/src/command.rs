//! Contents of the Raft log. A command is self-contained: the leader has stamped its time and ids.

mod access;
mod container_options;
mod docker_api;
mod keys;
mod operations;
mod platforms;
mod routing;
mod runs;
mod services;
mod stacks;
mod volumes;

use std::collections::BTreeMap;

use muster_types::{
    assignment::TaskReport,
    backup,
    cluster::ClusterSpec,
    file::{ContentChange, FileSpec, SealedContent},
    id::{ClusterId, FileId, NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId},
    network::{AddressPool, ForeignContainer, NetworkSpec},
    node::{NodeDescription, NodeSpec, Role},
    registry::Registry,
    runs::RunKind,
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
    stacks::{BeginDeployment, KnownServices, ReleaseSource, Schedule, StackCommand, StepEvent},
    volumes::VolumeCommand,
};
use crate::action::Action;
use crate::formats::{
    ACCESS, DEPARTURES, DOCKER_API, FILES, FIRST_RELEASE, JOBS, LAST_SEEN, NETWORKS, PLATFORMS,
    PROVENANCE, ROUTES, RUNS, SAFE_DEFAULTS, STACKS,
};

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
    /// Creates an entry in the lowest format that supports it so that managers of the previous
    /// release can read as many entries as possible.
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
    /// Records how many bytes of memory one task of each of these services uses.
    NoteMemory(Vec<(ServiceId, u64)>),
    /// Records that somebody has started a process in a task's container. Changes no object. It
    /// only makes an event, on every manager. The process's arguments are left out, because they
    /// can hold passwords.
    NoteExec {
        task: TaskId,
        program: String,
    },
    /// Begins the use of this log format, for a feature that no other command shows. Changes no object.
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
    /// Used while a manager of the first release reads the log. The tasks are lost with the node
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

    fn needs_safe_defaults(&self) -> bool {
        if let Command::UpdateCluster { spec, .. } = self {
            return spec.are_backups_optional;
        }
        if let Command::Access(command) = self {
            return matches!(**command, AccessCommand::ConfirmToken { .. });
        }
        services::any(self, |spec| backup::decline_default(&spec.labels))
    }

    /// Returns the lowest log format that has this command. A cluster accepts the command once all
    /// its managers read that format.
    #[must_use]
    pub fn format(&self) -> u16 {
        match self {
            Command::AdoptFormat(format) => PLATFORMS.max(*format),
            Command::Volumes(command) => command.format(),
            command if command.needs_safe_defaults() => SAFE_DEFAULTS,
            Command::NoteMemory(_) | Command::Keys(_) => PROVENANCE,
            Command::Access(command) if command.needs_provenance() => PROVENANCE,
            Command::UpdateCluster { spec, .. }
                if spec.keep_for != ClusterSpec::KEEP_FOR || spec.must_survive_host_loss =>
            {
                PROVENANCE
            }
            Command::UpdateNode { spec, .. }
                if !spec.system_memory.is_auto() || !spec.public_ips.is_empty() =>
            {
                PROVENANCE
            }
            Command::Run { command, .. } if matches!(**command, RunCommand::Stop { .. }) => {
                PROVENANCE
            }
            Command::Stack(StackCommand::NoteRoutes { .. }) => PROVENANCE,
            Command::Stack(StackCommand::Begin(begin))
                if !begin.author.is_empty()
                    || begin.known_services.is_some()
                    || matches!(begin.source, ReleaseSource::RevisionWithSecrets(..)) =>
            {
                PROVENANCE
            }
            Command::CreateService { spec, .. }
                if spec.role.run_kind() == Some(RunKind::Detached) =>
            {
                PROVENANCE
            }
            command if services::any(command, |spec| spec.runs.origin().is_some()) => PROVENANCE,
            command if services::have_restrictions(command) => PROVENANCE,
            Command::Images(command) if matches!(&**command, ImageCommand::Push(image) if image.copy_of.is_some()) => {
                PROVENANCE
            }
            Command::Images(command) if matches!(**command, ImageCommand::Prune(_)) => PROVENANCE,
            Command::Images(_) | Command::Run { .. } => RUNS,
            command if runs::are_in(command) => RUNS,
            Command::Access(_) => ACCESS,
            Command::Routing(command) if command.needs_provenance() => PROVENANCE,
            Command::Routing(_) => ROUTES,
            command if services::any(command, ServiceSpec::uses_routing) => ROUTES,
            Command::Stack(_) => STACKS,
            command if platforms::are_in(command) => PLATFORMS,
            command if docker_api::are_in(command) => DOCKER_API,
            Command::NoteExec { .. } | Command::SetUnlockKey(_) => DOCKER_API,
            command if container_options::are_in(command) => JOBS,
            Command::AttachContainer { .. }
            | Command::DetachContainer { .. }
            | Command::StoreCredentials { .. }
            | Command::RemoveCredentials { .. } => JOBS,
            Command::CreateFile { .. }
            | Command::UpdateFile { .. }
            | Command::RemoveFile { .. } => FILES,
            Command::DescribeNode { description, .. } if description.takes_files => FILES,
            Command::CreateNetwork { .. } | Command::RemoveNetwork { .. } => NETWORKS,
            Command::CreateCluster { spec, .. } if spec.address_pool != AddressPool::default() => {
                NETWORKS
            }
            Command::UpdateCluster { spec, .. } if spec.address_pool != AddressPool::default() => {
                NETWORKS
            }
            Command::DescribeNode { description, .. } if !description.networking.is_default() => {
                NETWORKS
            }
            Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } => {
                services::format(spec)
            }
            Command::Execute { actions, .. } => actions
                .iter()
                .map(Action::format)
                .max()
                .unwrap_or(FIRST_RELEASE),
            Command::RemoveNode {
                departure: Departure::TakenOut | Departure::Left,
                ..
            } => DEPARTURES,
            Command::NoteLastSeen { .. } => LAST_SEEN,
            Command::CreateCluster { .. }
            | Command::UpdateCluster { .. }
            | Command::RollbackService { .. }
            | Command::RemoveService { .. }
            | Command::SteerRollout { .. }
            | Command::AdmitNode { .. }
            | Command::CertifyNode { .. }
            | Command::RemoveNode {
                departure: Departure::Unspecified,
                ..
            }
            | Command::CreateToken { .. }
            | Command::RotateRoot { .. }
            | Command::FinishRootRotation
            | Command::ChangeRole { .. }
            | Command::UpdateNode { .. }
            | Command::DescribeNode { .. }
            | Command::ReportTasks { .. }
            | Command::MoveTasks { .. } => FIRST_RELEASE,
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        container::ContainerSpec,
        file::{FileKind, FileMount},
        service::Mode,
        version::TemplateVersion,
    };

    use super::*;
    use crate::formats::{HEALTH_TIMING, KEPT_CONTAINERS, SWARMS_MEANINGS};

    /// A manager of the previous release would store the spec without the timing.
    #[test]
    fn a_timing_for_the_images_health_check_needs_managers_that_know_of_it() {
        let mut spec = ServiceSpec::new("web", "app:1");
        let create = |spec: &ServiceSpec| Command::CreateService {
            id: ServiceId::from_bits(1),
            spec: Box::new(spec.clone()),
        };
        assert_eq!(create(&spec).format(), FIRST_RELEASE);
        spec.task.container.health_timing.retries = Some(5);
        assert_eq!(create(&spec).format(), HEALTH_TIMING);
    }

    #[test]
    fn specs_that_the_previous_version_rejected_need_a_newer_log_format() {
        let format = |change: &dyn Fn(&mut ContainerSpec)| {
            let mut spec = ServiceSpec::new("web", "app:1");
            change(&mut spec.task.container);
            Command::CreateService {
                id: ServiceId::from_bits(1),
                spec: Box::new(spec),
            }
            .format()
        };
        assert_eq!(
            format(&|container| container.env = vec!["A={{.Node.Hostname}}".to_owned()]),
            FIRST_RELEASE
        );
        assert_eq!(
            format(&|container| container.env = vec!["A".to_owned()]),
            SWARMS_MEANINGS
        );
        assert_eq!(
            format(&|container| container.hostname = Some("{{.Node.Hostname}}".to_owned())),
            SWARMS_MEANINGS
        );
    }

    /// A manager of the previous release knows only TCP, and would bind every address.
    #[test]
    fn udp_ports_and_host_addresses_need_managers_that_know_of_them() {
        let format = |text: &str| {
            let mut spec = ServiceSpec::new("web", "app:1");
            spec.endpoint.ports = muster_types::parse::port(text).expect(text);
            Command::CreateService {
                id: ServiceId::from_bits(1),
                spec: Box::new(spec),
            }
            .format()
        };
        assert_eq!(format("53:53"), FIRST_RELEASE);
        assert_eq!(format("53:53/udp"), NETWORKS);
        assert_eq!(format("target=53,mode=host,host_ip=10.0.0.5"), NETWORKS);
    }

    #[test]
    fn files_need_managers_that_know_of_them() {
        let mut spec = ServiceSpec::new("web", "app:1");
        let mount = FileMount::new(FileKind::Secret, "db");
        spec.task.container.files.push(mount);
        let id = ServiceId::from_bits(1);
        let spec = Box::new(spec);
        assert_eq!(Command::CreateService { id, spec }.format(), FILES);
        let id = FileId::from_bits(1);
        assert_eq!(Command::RemoveFile { id }.format(), FILES);
    }

    /// A manager of the previous version would run the tasks forever.
    #[test]
    fn jobs_need_managers_that_know_of_them() {
        for mode in [
            Mode::GlobalJob,
            Mode::ReplicatedJob {
                completions: 1,
                max_concurrent: None,
            },
        ] {
            let mut spec = ServiceSpec::new("import", "app:1");
            spec.mode = mode;
            let id = ServiceId::from_bits(1);
            let spec = Box::new(spec);
            assert_eq!(Command::CreateService { id, spec }.format(), JOBS);
        }
    }

    #[test]
    fn a_node_is_removed_as_before_until_all_managers_know_of_departures() {
        let id = NodeId::from_bits(1);
        let format = |departure| Command::RemoveNode { id, departure }.format();
        assert_eq!(format(Departure::Unspecified), FIRST_RELEASE);
        assert_eq!(
            (format(Departure::TakenOut), format(Departure::Left)),
            (DEPARTURES, DEPARTURES)
        );
    }

    /// A manager of the previous release would derive a different state from the entry.
    #[test]
    fn a_plan_has_the_newest_format_of_its_actions() {
        let id = TaskId::from_bits(1);
        let version = Version(1);
        let plan = |actions| Command::Execute {
            term: Term(1),
            actions,
        };
        let changed = Action::ChangeTemplate {
            id,
            version,
            template_version: TemplateVersion(1),
        };
        let kept = Action::KeepTask { id, version };
        assert_eq!(plan(vec![kept.clone()]).format(), FIRST_RELEASE);
        assert_eq!(plan(vec![changed, kept]).format(), KEPT_CONTAINERS);
        assert_eq!(plan(Vec::new()).format(), FIRST_RELEASE);
    }
}
