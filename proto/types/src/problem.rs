//! Problems of a cluster: states that last until somebody acts.
//!
//! The leader computes them (`muster_core::cluster::problems`), and clients display them. They are never
//! stored. Work in progress, such as a rollout, is not a problem.

mod display;
mod facts;
mod incident;
mod kind;
mod site;
mod standby;
mod steps;
mod text;

pub use self::{
    facts::{StepFacts, UnmetSetting},
    incident::Incident,
    site::SiteState,
    standby::{StandbyGap, StandbyObstacle},
};
use crate::{endpoint::ClosedPort, time::Timestamp};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub subject: ProblemSubject,
    /// The stack that the subject belongs to. A stack belongs to itself.
    pub stack: Option<String>,
    /// Start of the problem, if the managers know it.
    pub since: Option<Timestamp>,
    pub cause: ProblemCause,
    /// The [`Problem::id`] of the problem from which this one follows. That one follows from no other.
    pub caused_by: Option<String>,
    /// The routes that it takes offline, or the subject's name if that has none.
    pub offline: Vec<String>,
    /// The sites that still respond, and suffer from it: their responses are errors, or they depend on the subject.
    pub impaired: Vec<String>,
    pub backup: LastBackup,
    pub facts: StepFacts,
}

/// What a restore of the subject would load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastBackup {
    /// A store may have backups that the state does not record.
    Unknown,
    None,
    At(Timestamp),
    /// The backup is a dump, and the volume has no `restore_command`.
    DumpWithoutCommand(Timestamp),
}

/// The object that has a problem. Problems are listed in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProblemSubject {
    pub kind: SubjectKind,
    /// The name that commands accept. Empty for the cluster.
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectKind {
    Cluster,
    Node,
    Stack,
    Service,
    Volume,
}

/// What is wrong. A `detail` is an error or a reason as its source reported it, and may be empty.
/// `tasks` and `nodes` are complete lists of names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProblemCause {
    /// Only the daemon of a manager knows this, because no leader responds.
    NoLeader {
        detail: String,
    },
    /// The cluster stops if one more manager fails.
    QuorumAtRisk {
        working: u32,
        managers: u32,
    },
    /// The rotation of the root certificate waits for nodes that are down.
    RootRotationBlocked {
        nodes: Vec<String>,
    },
    NodeDown,
    /// The node is up, and its clock is far from that of `node`, with which most nodes agree. `detail` says how far.
    ClockDiffers {
        node: String,
        detail: String,
    },
    /// The node is down, because its clock and the leader's disagree about the dates of a certificate.
    ClockRejected {
        detail: String,
    },
    /// The node is down, because it presents a certificate that expired too long ago to be renewed.
    CertificateExpired {
        expires_at: Timestamp,
    },
    /// The node is down, because the leader rejects its session for another reason.
    SessionRejected {
        detail: String,
    },
    EngineUnavailable {
        detail: String,
    },
    /// Services use networks, and the node cannot have them.
    NetworksUnavailable {
        detail: String,
    },
    /// The node takes tasks, and reports a problem of its host.
    NodeDegraded {
        detail: String,
    },
    /// The leader has not seen the node since its election.
    NodeUnknown,
    /// The hosts at these IP addresses began with a copy of the node's data directory. They run nothing.
    NodeCloned {
        nodes: Vec<String>,
    },
    /// These nodes cannot connect to it. The detail names the path.
    NodeUnreachable {
        nodes: Vec<String>,
        detail: String,
        /// The other way round: it cannot connect to them, and they reach each other.
        is_outbound: bool,
        /// The path is that of the unencrypted networks.
        is_udp: bool,
    },
    /// The cluster has to survive the loss of each of these nodes. `detail` is the worst effect.
    HostLossRisk {
        nodes: Vec<String>,
        detail: String,
    },
    MemoryLow {
        detail: String,
    },
    /// `users` are the largest services and volumes, with their sizes.
    DiskLow {
        detail: String,
        users: Vec<String>,
    },
    /// A disk takes no writes. `volumes` are pinned to it.
    DiskFailed {
        detail: String,
        volumes: Vec<String>,
        /// The daemon or the engine needs the disk, so the node takes no tasks.
        stops_node: bool,
    },
    /// Only the daemon of that manager knows this.
    ManagerLocked,
    ManagerUnreachable,
    ManagerDiskFull,
    /// The node should have renewed its certificate by now.
    CertificateNotRenewed {
        expires_at: Timestamp,
    },
    DrainStuck {
        tasks: Vec<String>,
        detail: String,
    },
    DeploymentFailed {
        revision: u64,
        detail: String,
    },
    DeploymentRolledBack {
        revision: u64,
        detail: String,
    },
    RollbackFailed {
        revision: u64,
        detail: String,
    },
    /// No node takes the tasks. The detail is the planner's reason.
    TasksUnplaced {
        tasks: Vec<String>,
        detail: String,
    },
    /// No node takes a task of the global service.
    NoEligibleNode {
        detail: String,
    },
    CrashLoop {
        tasks: Vec<String>,
        detail: String,
    },
    /// A crash loop in which the health check stops the tasks.
    TasksUnhealthy {
        tasks: Vec<String>,
        detail: String,
    },
    /// The tasks failed, and the restart policy allows no further attempt.
    TasksGivenUp {
        tasks: Vec<String>,
        detail: String,
    },
    JobFailed {
        tasks: Vec<String>,
        detail: String,
    },
    /// The last run of a schedule has failed, or did not start.
    RunFailed {
        detail: String,
    },
    /// No holder of the service's image is up.
    ImageUnavailable {
        detail: String,
    },
    /// The tasks take too long to start.
    ReplicasMissing {
        tasks: Vec<String>,
        detail: String,
    },
    /// The service has run, and waits for its next task.
    ServiceOffline {
        detail: String,
    },
    /// Running tasks fail their readiness check.
    TasksUnready {
        tasks: Vec<String>,
        detail: String,
    },
    /// Tasks were killed for lack of memory a short time ago, and their successors run with the same limit.
    OutOfMemory {
        tasks: Vec<String>,
    },
    /// Tasks run, and none of them passes its primary check.
    NoPrimary,
    /// The first task gets the traffic.
    TwoPrimaries {
        tasks: Vec<String>,
    },
    /// A failure has paused the update or the rollback.
    RolloutFailed {
        detail: String,
    },
    /// A user has paused the update or the rollback.
    RolloutPaused,
    CanaryWaiting {
        /// Why their analysis has no verdict. Empty without an analysis.
        detail: String,
    },
    /// The last update failed and was rolled back.
    RolledBack {
        detail: String,
    },
    PortClosed {
        port: ClosedPort,
        nodes: Vec<String>,
    },
    /// The port in host mode that `detail` names is open to everybody, although the firewall denies it.
    PortExposed {
        nodes: Vec<String>,
        detail: String,
        firewall: String,
    },
    VolumeNodeDown {
        node: String,
        /// The services whose constraints leave the volume no other node that is up.
        constrained: Vec<String>,
    },
    VolumeNodeRemoved {
        node: String,
        constrained: Vec<String>,
    },
    VolumeMissing {
        node: String,
    },
    /// The node's disk records a later generation, which the cluster has not found.
    VolumeSuperseded {
        node: String,
    },
    /// These nodes have not reported since a recovery, and may have newer data.
    VolumeUnconfirmed {
        nodes: Vec<String>,
    },
    /// The daemon cannot keep the volume's marker on the node's disk.
    VolumeInaccessible {
        node: String,
    },
    /// The node cannot check which other programs write to the volume beside a task.
    VolumeWritersUnknown {
        node: String,
    },
    /// Something that the node does not manage writes to the volume beside a task. `detail` is its name.
    VolumeForeignWriter {
        node: String,
        detail: String,
        process_id: Option<u32>,
    },
    /// The node was away while the volume got other data. Its copy has writes that exist nowhere else.
    VolumeMissedWrites {
        node: String,
        /// The period of those writes, if a promotion has left them behind.
        lost_from: Option<Timestamp>,
        lost_until: Option<Timestamp>,
    },
    /// The stack wants a standby copy, and no node can keep one.
    StandbyMissing {
        standby: Box<StandbyGap>,
    },
    /// The copy is too old, or gets no rounds.
    StandbyBehind {
        standby: Box<StandbyGap>,
    },
    /// The primary is lost, and the copy takes its place after a wait.
    FailoverPending {
        standby: Box<StandbyGap>,
    },
    /// The copy does not take the place of the primary, or would not if that were lost.
    FailoverBlocked {
        standby: Box<StandbyGap>,
    },
    /// The node has failed to keep the data that the service's only task has in a volume without a name. `detail` names
    /// the directories and the error.
    DataNotKept {
        node: String,
        detail: String,
    },
    /// The service writes to the data of another stack. `detail` names the data and those services.
    SecondWriter {
        detail: String,
    },
    /// Several tasks of the service write to the data that `detail` names.
    ReplicasShareData {
        detail: String,
    },
    /// The service has the order start-first, and writes to the data that `detail` names.
    WriterStartsFirst {
        detail: String,
    },
    /// Several nodes have data under the volume's name.
    VolumeConflict {
        nodes: Vec<String>,
    },
    /// The latest backup of a volume, or of the cluster's state, has failed.
    BackupFailed {
        store: String,
        detail: String,
    },
    /// The latest attempt to restore a backup and to run its service has failed, or a scheduled one is missing.
    VerificationFailed {
        store: String,
        detail: String,
    },
    /// A scheduled backup has not reached the store in time.
    BackupOverdue {
        store: String,
    },
    /// The volume has data, and the cluster has no store that it may write to.
    BackupMissing,
    /// The volume is from before the upgrade, and its default backups have not begun yet.
    BackupAnnounced {
        store: String,
        size_bytes: Option<u64>,
        begins_at: Timestamp,
    },
    /// The cluster was restored, and does nothing that the outside would notice.
    ClusterConfined,
    /// The token came with a restored state, which cannot know whether it was removed later.
    TokenSuspended {
        token: String,
    },
    /// The cluster was restored, and nobody has said whether it replaces the original.
    StoreInherited {
        store: String,
    },
    RouteClosed {
        route: String,
        detail: String,
    },
    /// A ready task has never responded at the route's port, in its protocol.
    RouteRefused {
        route: String,
        detail: String,
    },
    /// Most of the route's recent responses were errors.
    RouteFailing {
        route: String,
        errors: u64,
        requests: u64,
    },
    /// No ready task listens at any of the service's published TCP ports. `detail` names them.
    PortRefused {
        detail: String,
    },
    /// The route is public, although its entry point in `detail` may have been private.
    RouteExposed {
        route: String,
        detail: String,
    },
    RoutePortClosed {
        port: ClosedPort,
        nodes: Vec<String>,
    },
    WebhookFailed {
        webhook: String,
        detail: String,
    },
    /// Nobody has accepted the terms of an ACME authority.
    AcmeNotConfigured {
        route: String,
    },
    /// A wildcard, or a host with `tls=dns`, needs a DNS zone.
    WildcardNotCertified {
        route: String,
    },
    /// `route` is a DNS zone that the original of this restored cluster may still use.
    ZoneInherited {
        route: String,
    },
    /// Here and in the next four, `route` is a name whose records follow the nodes.
    AddressNotUpdated {
        route: String,
        detail: String,
    },
    /// Somebody else has made the records in `detail`.
    AddressConflict {
        route: String,
        detail: String,
    },
    /// The records stay, although no node in them serves.
    AddressUnserved {
        route: String,
    },
    /// The nodes in `detail` are up, but do not pass the check of their public addresses.
    AddressUnreachable {
        route: String,
        detail: String,
    },
    /// A DNS server of the zone differs from what the provider has accepted.
    AddressStale {
        route: String,
        detail: String,
    },
    /// The last order for the host has failed.
    OrderFailed {
        route: String,
        detail: String,
        retry_at: Timestamp,
    },
    /// A certificate that a user has added expires soon, or has expired.
    OwnCertificateExpires {
        route: String,
        expires_at: Timestamp,
    },
    /// `detail` is empty while the nodes have not tried the sink yet.
    LogSinkFailed {
        nodes: Vec<String>,
        detail: String,
    },
    LogsDropped {
        nodes: Vec<String>,
        detail: String,
    },
    /// The token expires soon, or has expired.
    TokenExpires {
        token: String,
        expires_at: Timestamp,
    },
    KeyRotationUnfinished,
    /// A newer leader has reported a cause that this version does not know.
    Unknown,
}

impl Problem {
    /// Creates a problem without a stack and without a start.
    #[must_use]
    pub fn new(kind: SubjectKind, name: impl Into<String>, cause: ProblemCause) -> Self {
        let name = name.into();
        Self {
            subject: ProblemSubject { kind, name },
            stack: None,
            since: None,
            cause,
            caused_by: None,
            offline: Vec::new(),
            impaired: Vec::new(),
            backup: LastBackup::Unknown,
            facts: StepFacts::default(),
        }
    }
}

impl SubjectKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::Stack => "stack",
            Self::Service => "service",
            Self::Volume => "volume",
        }
    }
}

impl ProblemCause {
    /// Returns whether the subject is a node that is down, for whatever reason.
    #[must_use]
    pub fn is_node_down(&self) -> bool {
        matches!(
            self,
            Self::NodeDown
                | Self::ClockRejected { .. }
                | Self::CertificateExpired { .. }
                | Self::SessionRejected { .. }
        )
    }

    /// Returns the names of all tasks or nodes that the reason speaks of.
    #[must_use]
    pub fn affected(&self) -> &[String] {
        match self {
            Self::DrainStuck { tasks, .. }
            | Self::TasksUnplaced { tasks, .. }
            | Self::CrashLoop { tasks, .. }
            | Self::TasksUnhealthy { tasks, .. }
            | Self::TasksGivenUp { tasks, .. }
            | Self::JobFailed { tasks, .. }
            | Self::TasksUnready { tasks, .. }
            | Self::TwoPrimaries { tasks }
            | Self::OutOfMemory { tasks }
            | Self::ReplicasMissing { tasks, .. } => tasks,
            Self::RootRotationBlocked { nodes }
            | Self::NodeUnreachable { nodes, .. }
            | Self::NodeCloned { nodes }
            | Self::HostLossRisk { nodes, .. }
            | Self::LogSinkFailed { nodes, .. }
            | Self::LogsDropped { nodes, .. }
            | Self::PortClosed { nodes, .. }
            | Self::PortExposed { nodes, .. }
            | Self::RoutePortClosed { nodes, .. }
            | Self::VolumeUnconfirmed { nodes }
            | Self::VolumeConflict { nodes } => nodes,
            Self::VolumeNodeDown { node, .. }
            | Self::VolumeNodeRemoved { node, .. }
            | Self::VolumeSuperseded { node }
            | Self::VolumeInaccessible { node }
            | Self::VolumeWritersUnknown { node }
            | Self::VolumeMissedWrites { node, .. }
            | Self::DataNotKept { node, .. }
            | Self::VolumeForeignWriter { node, .. }
            | Self::VolumeMissing { node } => std::slice::from_ref(node),
            Self::StandbyMissing { standby }
            | Self::FailoverPending { standby }
            | Self::FailoverBlocked { standby } => std::slice::from_ref(&standby.primary),
            Self::StandbyBehind { standby } => std::slice::from_ref(&standby.node),
            Self::NoLeader { .. }
            | Self::QuorumAtRisk { .. }
            | Self::NodeDown
            | Self::ClockDiffers { .. }
            | Self::ClockRejected { .. }
            | Self::CertificateExpired { .. }
            | Self::SessionRejected { .. }
            | Self::NodeUnknown
            | Self::MemoryLow { .. }
            | Self::DiskLow { .. }
            | Self::DiskFailed { .. }
            | Self::ServiceOffline { .. }
            | Self::EngineUnavailable { .. }
            | Self::NetworksUnavailable { .. }
            | Self::NodeDegraded { .. }
            | Self::ManagerLocked
            | Self::ManagerUnreachable
            | Self::ManagerDiskFull
            | Self::CertificateNotRenewed { .. }
            | Self::DeploymentFailed { .. }
            | Self::DeploymentRolledBack { .. }
            | Self::RollbackFailed { .. }
            | Self::NoEligibleNode { .. }
            | Self::RolloutFailed { .. }
            | Self::RolloutPaused
            | Self::NoPrimary
            | Self::SecondWriter { .. }
            | Self::ReplicasShareData { .. }
            | Self::WriterStartsFirst { .. }
            | Self::CanaryWaiting { .. }
            | Self::RolledBack { .. }
            | Self::BackupFailed { .. }
            | Self::BackupOverdue { .. }
            | Self::VerificationFailed { .. }
            | Self::BackupMissing
            | Self::BackupAnnounced { .. }
            | Self::ClusterConfined
            | Self::TokenSuspended { .. }
            | Self::StoreInherited { .. }
            | Self::RouteClosed { .. }
            | Self::RouteExposed { .. }
            | Self::RouteRefused { .. }
            | Self::RouteFailing { .. }
            | Self::PortRefused { .. }
            | Self::AcmeNotConfigured { .. }
            | Self::WildcardNotCertified { .. }
            | Self::ZoneInherited { .. }
            | Self::AddressNotUpdated { .. }
            | Self::AddressConflict { .. }
            | Self::AddressUnserved { .. }
            | Self::AddressUnreachable { .. }
            | Self::AddressStale { .. }
            | Self::OrderFailed { .. }
            | Self::OwnCertificateExpires { .. }
            | Self::WebhookFailed { .. }
            | Self::KeyRotationUnfinished
            | Self::TokenExpires { .. }
            | Self::RunFailed { .. }
            | Self::ImageUnavailable { .. }
            | Self::Unknown => &[],
        }
    }
}
