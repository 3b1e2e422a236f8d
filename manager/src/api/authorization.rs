//! Authorization table: every RPC and the kinds of callers that may make it. A call that is not in
//! the table is denied.
//!
//! [`AuthorizationLayer`] consults the table for each call, at the port for nodes and at the local socket. A
//! caller's role must hold in its certificate and in the replicated state; the lesser of the two
//! counts. Rules about single objects (a worker reports only on its own tasks, a session belongs to
//! the node in the certificate) are up to the services, which use [`muster_ca::peer`]. The decision
//! is pure. This module does not identify callers; [`muster_ca`] does.

mod caller;
mod layer;
#[cfg(test)]
mod tests;

pub use caller::{Caller, CallerName, MemberList, NodeMembership};
pub use layer::AuthorizationLayer;

use muster_ca::InvalidCertificate;
use muster_proto::{rejection::RejectionReason, rights};
use muster_types::{id::NodeId, node::Role};
use tonic::{Code, Status};

/// Name in the table for a connection that an agent passes on to another agent. Such a connection
/// is not an RPC.
pub const RELAY: &str = "muster-relay";

/// Callers that an RPC is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audience {
    /// The command line on this host.
    Host,
    /// The command line, on this host or forwarded by another manager.
    Users,
    /// Every member, including one that this manager does not know yet: the service checks the
    /// leader's state.
    Nodes,
    /// Managers by their certificate, regardless of their role in this manager's copy of the state.
    /// The copy may lag behind, and a new leader must not be rejected by a manager that has yet to
    /// learn of it. The transport decides which Raft ids are accepted.
    Managers,
    /// Hosts without a certificate, directly or forwarded by another manager.
    Newcomers,
    /// Members, including those whose certificate has expired or is not valid yet.
    Renewers,
}

const DISPATCHER: &str = "muster.v1.Dispatcher";
const DOCTOR: &str = "muster.v1.Doctor";
const NODE_DOCTOR: &str = "muster.v1.NodeDoctor";
const HOST_ENGINE: &str = "muster.v1.HostEngine";
const IMAGES: &str = "muster.v1.Images";
const LOCAL: &str = "muster.v1.Local";
const MEMBERSHIP: &str = "muster.v1.Membership";
const RAFT: &str = "muster.v1.Raft";
const WHEREABOUTS: &str = "muster.v1.Whereabouts";
const EVENTS: &str = "muster.v1.Events";
const NODE_IMAGES: &str = "muster.v1.NodeImages";
const NODE_CONTAINERS: &str = "muster.v1.NodeContainers";
const NODE_VOLUME_DATA: &str = "muster.v1.NodeVolumeData";

/// Service, method, audience. The RPCs for users are in [`rights`]. A test compares both tables with the .proto files.
const TABLE: &[(&str, &str, Audience)] = &[
    (DISPATCHER, "Session", Audience::Nodes),
    (DISPATCHER, "FetchFile", Audience::Nodes),
    (DISPATCHER, "FetchLogin", Audience::Nodes),
    (DISPATCHER, "FetchCleanup", Audience::Nodes),
    (DISPATCHER, "FetchProjects", Audience::Nodes),
    (MEMBERSHIP, "Join", Audience::Newcomers),
    (MEMBERSHIP, "Renew", Audience::Renewers),
    (MEMBERSHIP, "Depart", Audience::Nodes),
    (MEMBERSHIP, "NoteClone", Audience::Nodes),
    (MEMBERSHIP, "AttachContainer", Audience::Nodes),
    (MEMBERSHIP, "DetachContainer", Audience::Nodes),
    (RAFT, "Append", Audience::Managers),
    (RAFT, "Vote", Audience::Managers),
    (RAFT, "InstallSnapshot", Audience::Managers),
    (RAFT, "Elect", Audience::Managers),
    (WHEREABOUTS, "Tell", Audience::Managers),
    (NODE_CONTAINERS, "Exec", Audience::Managers),
    (NODE_CONTAINERS, "Stats", Audience::Managers),
    (NODE_CONTAINERS, "CleanUp", Audience::Managers),
    (NODE_CONTAINERS, "ListMounts", Audience::Managers),
    (EVENTS, "NoteExec", Audience::Nodes),
    ("muster.v1.Audit", "NoteCall", Audience::Nodes),
    ("muster.v1.NodeUsage", "GetUsage", Audience::Managers),
    ("muster.v1.NodeUsage", "GetRecent", Audience::Managers),
    (NODE_VOLUME_DATA, "Export", Audience::Managers),
    (NODE_VOLUME_DATA, "Upload", Audience::Managers),
    ("muster.v1.ImageData", "FindImage", Audience::Nodes),
    (NODE_IMAGES, "GetBlob", Audience::Nodes),
    (NODE_IMAGES, "PutBlob", Audience::Managers),
    (NODE_IMAGES, "CopyBlobs", Audience::Managers),
    (NODE_IMAGES, "RetainBlobs", Audience::Managers),
    (NODE_IMAGES, "IdentifyImages", Audience::Managers),
    (NODE_IMAGES, "CopyEngineImage", Audience::Managers),
    (DOCTOR, "Examine", Audience::Host),
    (NODE_DOCTOR, "Probe", Audience::Nodes),
    (LOCAL, "Init", Audience::Host),
    (LOCAL, "Join", Audience::Host),
    (LOCAL, "Leave", Audience::Host),
    (LOCAL, "Info", Audience::Host),
    (LOCAL, "Restore", Audience::Host),
    (LOCAL, "Recover", Audience::Host),
    (LOCAL, "Unlock", Audience::Host),
    (LOCAL, "ConnectContainer", Audience::Host),
    (LOCAL, "DisconnectContainer", Audience::Host),
    (LOCAL, "PrepareShutdown", Audience::Host),
    (IMAGES, "List", Audience::Host),
    (IMAGES, "Load", Audience::Host),
    (IMAGES, "Pull", Audience::Host),
    (IMAGES, "Remove", Audience::Host),
    (IMAGES, "Prune", Audience::Host),
    (IMAGES, "Describe", Audience::Host),
    (IMAGES, "CheckLogin", Audience::Host),
    (HOST_ENGINE, "List", Audience::Host),
    (HOST_ENGINE, "Exec", Audience::Host),
    (HOST_ENGINE, "Stats", Audience::Host),
    (HOST_ENGINE, "Logs", Audience::Host),
    (HOST_ENGINE, "Wait", Audience::Host),
    (HOST_ENGINE, "Signal", Audience::Host),
    (HOST_ENGINE, "Remove", Audience::Host),
    (HOST_ENGINE, "Events", Audience::Host),
    (HOST_ENGINE, "CreateVolume", Audience::Host),
    (HOST_ENGINE, "RemoveVolume", Audience::Host),
    (HOST_ENGINE, "RemoveImages", Audience::Host),
    (HOST_ENGINE, "Write", Audience::Host),
    (HOST_ENGINE, "ListVolumes", Audience::Host),
    (HOST_ENGINE, "InspectImage", Audience::Host),
];

/// Reason for a rejection, as the caller reads it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    #[error("this muster does not know the call; run the same version on all nodes")]
    Unknown,
    #[error(
        "the call carries no certificate and is for members of the cluster; join this host with \
         `muster join --token TOKEN HOST:PORT`"
    )]
    NoCertificate,
    #[error(
        "the certificate that was shown is not of this cluster's CA; run `muster leave --force` \
         on its node and join it again"
    )]
    OtherAuthority,
    #[error(
        "the certificate that was shown expired too long ago to be renewed; if `date` is right on the hosts, run \
         `muster leave --force` on its node and join it again"
    )]
    LongExpired,
    #[error(
        "by the clock of the node that was called, both its own certificate and the one that was shown have expired; \
         correct that clock if `date` is wrong there, and try again in a moment"
    )]
    WrongClock,
    #[error(
        "the certificate that was shown is not valid yet by the clock of the node that was called; compare `date` on \
         both hosts and correct the wrong one, because a node with a right clock renews its certificate by itself"
    )]
    NotYetValid,
    #[error(
        "the certificate that was shown does not have a member's key; if its node has just joined, \
         try again in a moment"
    )]
    UnknownKey,
    #[error(
        "the certificate of node {0} has expired; its daemon renews it by itself, so try again in \
         a moment"
    )]
    Expired(NodeId),
    #[error(
        "node {0} was removed from this cluster; run `muster leave --force` there and join it \
         again"
    )]
    Removed(NodeId),
    #[error("this manager does not know node {0} yet; try again in a moment")]
    Unlisted(NodeId),
    #[error(
        "node {0} is a worker and this is for managers; run the command on a manager, or promote \
         the node first"
    )]
    Worker(NodeId),
    #[error("node {0} is a member already; leave the cluster first with `muster leave`")]
    Member(NodeId),
    #[error("this is served on the host itself only; run the command there")]
    HostOnly,
    #[error(
        "this command concerns a single host, which a token does not reach; run it there, or with \
         `-H ssh://HOST`"
    )]
    NotByToken,
    #[error(
        "this is for nodes, through the port for nodes; run one of the commands that \
         `muster --help` lists"
    )]
    NodesOnly,
}

impl AccessDenied {
    #[must_use]
    pub fn status(&self) -> Status {
        let code = match self {
            Self::Unknown => Code::Unimplemented,
            Self::NoCertificate
            | Self::OtherAuthority
            | Self::LongExpired
            | Self::WrongClock
            | Self::NotYetValid
            | Self::Expired(_) => Code::Unauthenticated,
            Self::Unlisted(_) | Self::UnknownKey => Code::Unavailable,
            Self::Removed(_)
            | Self::Worker(_)
            | Self::Member(_)
            | Self::HostOnly
            | Self::NotByToken
            | Self::NodesOnly => Code::PermissionDenied,
        };
        let mut status = Status::new(code, self.to_string());
        if let Self::Removed(node) = self {
            RejectionReason::NodeRemoved(*node).mark(&mut status);
        }
        if matches!(
            self,
            Self::NotYetValid | Self::WrongClock | Self::Expired(_)
        ) {
            RejectionReason::CertificateDates.mark(&mut status);
        }
        status
    }
}

/// Checks that the caller may make the call. `rpc` is `<service>/<method>`, with or without a
/// leading slash, or [`RELAY`].
pub fn decide(rpc: &str, caller: Caller) -> Result<(), AccessDenied> {
    admit(audience(rpc).ok_or(AccessDenied::Unknown)?, caller)
}

/// Returns every RPC in the table, as `<service>/<method>`.
pub fn rpcs() -> impl Iterator<Item = String> {
    TABLE
        .iter()
        .map(|(service, method, _)| format!("{service}/{method}"))
        .chain(
            rights::all()
                .map(|right| format!("muster.v1.{}", right.rpc.name()))
                .filter(|rpc| audience(rpc) == Some(Audience::Users)),
        )
}

fn audience(rpc: &str) -> Option<Audience> {
    if rpc == RELAY {
        return Some(Audience::Nodes);
    }
    let (service, method) = rpc.strip_prefix('/').unwrap_or(rpc).split_once('/')?;
    TABLE
        .iter()
        .find(|row| (row.0, row.1) == (service, method))
        .map(|row| row.2)
        .or_else(|| rights::of_path(rpc).map(|_| Audience::Users))
}

/// Applies the column of the table for this kind of caller.
fn admit(audience: Audience, caller: Caller) -> Result<(), AccessDenied> {
    use Audience::{Host, Managers, Newcomers, Nodes, Renewers, Users};
    match caller {
        // A process that may open the socket may do anything on this host.
        Caller::Local => match audience {
            Host | Users => Ok(()),
            Nodes | Managers | Newcomers | Renewers => Err(AccessDenied::NodesOnly),
        },
        // The access check examines its role and its stacks.
        Caller::Token(_) => match audience {
            Users => Ok(()),
            Host => Err(AccessDenied::NotByToken),
            Nodes | Managers | Newcomers | Renewers => Err(AccessDenied::NodesOnly),
        },
        Caller::Manager(_) => match audience {
            // A manager forwards the users' commands and the hosts' joins that it receives.
            Users | Nodes | Managers | Newcomers | Renewers => Ok(()),
            Host => Err(AccessDenied::HostOnly),
        },
        Caller::Worker(node) => match audience {
            Nodes | Renewers => Ok(()),
            Newcomers => Err(AccessDenied::Member(node)),
            Users | Managers => Err(AccessDenied::Worker(node)),
            Host => Err(AccessDenied::HostOnly),
        },
        Caller::Demoted(node) => match audience {
            Nodes | Renewers | Managers => Ok(()),
            Newcomers => Err(AccessDenied::Member(node)),
            Users => Err(AccessDenied::Worker(node)),
            Host => Err(AccessDenied::HostOnly),
        },
        Caller::Unlisted { node, role } => match (audience, role) {
            (Nodes | Renewers, Role::Worker | Role::Manager) | (Managers, Role::Manager) => Ok(()),
            (Newcomers, Role::Worker | Role::Manager) => Err(AccessDenied::Member(node)),
            (Users, Role::Manager) => Err(AccessDenied::Unlisted(node)),
            (Users | Managers, Role::Worker) => Err(AccessDenied::Worker(node)),
            (Host, Role::Worker | Role::Manager) => Err(AccessDenied::HostOnly),
        },
        Caller::Expired(node) => match audience {
            Renewers => Ok(()),
            Host | Users | Nodes | Managers | Newcomers => Err(AccessDenied::Expired(node)),
        },
        Caller::NotYetValid(_) => match audience {
            Renewers => Ok(()),
            Host | Users | Nodes | Managers | Newcomers => Err(AccessDenied::NotYetValid),
        },
        Caller::Nobody => match audience {
            // The token in the call authenticates the host.
            Newcomers => Ok(()),
            Host | Users | Nodes | Managers | Renewers => Err(AccessDenied::NoCertificate),
        },
        Caller::Removed(node) => Err(AccessDenied::Removed(node)),
        Caller::Invalid(InvalidCertificate::OtherAuthority) => Err(AccessDenied::OtherAuthority),
        Caller::Invalid(InvalidCertificate::LongExpired) => Err(AccessDenied::LongExpired),
        Caller::Invalid(InvalidCertificate::NotYetValid) => Err(AccessDenied::NotYetValid),
        Caller::Invalid(InvalidCertificate::WrongClock) => Err(AccessDenied::WrongClock),
        Caller::Invalid(InvalidCertificate::UnknownKey) => Err(AccessDenied::UnknownKey),
    }
}
