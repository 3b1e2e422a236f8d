//! Reasons why a command, or an item of one, changed nothing. Users read these messages.

mod access;
mod address;
mod image;
mod operation;
mod routing;
mod run;

use std::net::Ipv4Addr;

use muster_types::{
    file::FileKind,
    id::{FileId, NetworkId, NodeId, ServiceId, TaskId},
    network::Subnet,
    node::Role,
    registry::Registry,
    show,
    version::{Revision, Term, Version},
};
use serde::{Deserialize, Serialize};

pub(crate) use self::routing::ROUTES_MAX;
pub use self::{
    access::AccessError,
    address::{AddressError, AddressUser},
    image::ImageError,
    operation::OperationError,
    routing::RoutingError,
    run::RunError,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("this cluster exists already")]
    ClusterExists,
    #[error("there is no cluster yet; run `muster init` first")]
    NoCluster,
    #[error(
        "a service named {name} exists already (id {id}); choose another name, or change it with \
         `muster service update {name}`"
    )]
    NameTaken { name: String, id: ServiceId },
    #[error("no service {0}; `muster service ls` lists them")]
    NoSuchService(ServiceId),
    #[error(
        "the service has changed since it was read (version {read}, now {now}); read it again and \
         repeat the change"
    )]
    ServiceChanged { read: Version, now: Version },
    #[error(
        "port {port} is published by service {by} already; choose another port or remove it there"
    )]
    PortTaken { port: u16, by: String },
    #[error("port {0} is published twice; publish it once")]
    PortRepeated(u16),
    #[error("no free port is left in {first}-{last}; publish on a port of your choice")]
    NoFreePort { first: u16, last: u16 },
    #[error("a service cannot change between replicated and global; remove it and create it anew")]
    ModeChanged,
    #[error("a service cannot become a job, nor a job a service; remove it and create it anew")]
    NotAJob,
    #[error(
        "{0} is a job, which has no rollouts; run it again with \
         `muster service update --force {0}`, or stop it with `muster service rm {0}`"
    )]
    NoRolloutsOfJobs(String),
    #[error("a service cannot be renamed (it is {0}); remove it and create it anew")]
    NameChanged(String),
    #[error(
        "service {0} has no previous spec to roll back to: it was never updated since it was \
         created or rolled back; change it with `muster service update {0}` and the flags that \
         you want"
    )]
    NoPreviousSpec(String),
    #[error(
        "no rollout of service {0} is under way, so there is none to pause; \
         `muster service update {0}` begins one"
    )]
    NothingToPause(String),
    #[error("the rollout of service {0} is paused already; go on with `muster service resume {0}`")]
    PausedAlready(String),
    #[error(
        "no rollout of service {0} is paused; `muster service inspect --pretty {0}` shows how far \
         the last one came"
    )]
    NothingToResume(String),
    #[error(
        "the update of service {0} waits for the promotion of its canaries; go on with \
         `muster service promote {0}`, or back with `muster service rollback {0}`"
    )]
    WaitsForPromotion(String),
    #[error(
        "service {0} has no canary to promote; `muster service update --canary 1 --image IMAGE {0}` starts \
         an update with one, as does x-muster.canary in the Compose file"
    )]
    NoCanary(String),
    #[error(
        "it is not known yet whether the canaries of service {0} work; wait until \
         `muster service inspect --pretty {0}` shows that they do"
    )]
    CanaryNotReady(String),
    #[error("no node {0}; `muster node ls` lists them")]
    NoSuchNode(NodeId),
    #[error("no task {0}")]
    NoSuchTask(TaskId),
    #[error("node {0} exists already")]
    NodeExists(NodeId),
    #[error(
        "the node has changed since it was read (version {read}, now {now}); read it again and \
         repeat the change"
    )]
    NodeChanged { read: Version, now: Version },
    #[error(
        "node {node} uses the address {address} already; give the new node another, as in \
         `muster join --advertise-addr ADDRESS`, or remove the old one first with `muster node rm {node}`"
    )]
    AddressTaken { address: String, node: NodeId },
    #[error(
        "node {0} was removed from this cluster; run `muster leave --force` there and join it \
         again"
    )]
    NodeRemoved(NodeId),
    #[error(
        "node {0} has joined with another key; run `muster leave --force` there and join it again"
    )]
    OtherKey(NodeId),
    #[error(
        "the cluster's settings have changed since they were read (version {read}, now {now}); \
         read them again and repeat the change"
    )]
    ClusterChanged { read: Version, now: Version },
    #[error(
        "the join token is not valid: it was mistyped, rotated, has expired or is used up; print \
         a valid one with `muster join-token worker` or `muster join-token manager` on a manager"
    )]
    TokenUnknown,
    #[error(
        "the join token has expired; print another with `muster join-token {role}` on a manager"
    )]
    TokenExpired { role: Role },
    #[error(
        "the join token is used up; print another with `muster join-token {role}` on a manager"
    )]
    TokenUsedUp { role: Role },
    #[error(
        "{0} join tokens are in use already; void them with `muster join-token worker --rotate` \
         or `manager --rotate`"
    )]
    TooManyTokens(usize),
    #[error(
        "the host's muster reads log entries up to format {reads} and the cluster uses format \
         {uses}; upgrade muster there first"
    )]
    ReadsOlderLog { reads: u16, uses: u16 },
    #[error("node {0} is the only manager; promote another first with `muster node promote NODE`")]
    LastManager(NodeId),
    #[error("node {0} is now a {1}; request its certificate again")]
    OtherRole(NodeId, Role),
    #[error(
        "a rotation of the root certificate is under way; `muster ca rotate` shows what it waits \
         for"
    )]
    RotationUnderWay,
    #[error("node {0} has not shown a certificate of the new root yet")]
    NotCertified(NodeId),
    #[error(
        "stack {0} is being deployed; wait until `muster stack history {0}` shows that it has \
         finished, or cancel it with `muster stack rollback {0}`"
    )]
    StackDeploying(String),
    #[error("stack {0} has changed since the plan was made; repeat the command")]
    StackChanged(String),
    #[error("too many large stacks are being sent at once; repeat the command in a minute")]
    TooManyUploads,
    #[error("the slot's tasks have changed since the plan was made")]
    SlotChanged,
    #[error("the task has changed since the plan was made")]
    TaskChanged,
    #[error("the plan was made in term {made}, this is term {now}")]
    StaleTerm { made: Term, now: Term },
    #[error("the report is about a superseded assignment")]
    StaleFence,
    #[error("the template is no longer the service's")]
    StaleTemplate,
    #[error("the task is not serving, is already on that node, or is already moving")]
    CannotMove,
    #[error("the change does not move the task forward")]
    NotForward,
    #[error(
        "a network named {name} exists already (id {id}); choose another name, or remove it with \
         `muster network rm {name}`"
    )]
    NetworkNameTaken { name: String, id: NetworkId },
    #[error("no network {0}; `muster network ls` lists them")]
    NoSuchNetwork(NetworkId),
    #[error(
        "there is no network named {0}; create it with `muster network create {0}`, or choose one \
         that `muster network ls` lists"
    )]
    NoNetworkNamed(String),
    #[error(
        "subnet {subnet} overlaps with {taken} of network {by}; a subnet exists once in a cluster, so \
         choose another with --subnet or in the Compose file's ipam, or leave it out"
    )]
    SubnetTaken {
        subnet: Subnet,
        taken: Subnet,
        by: String,
    },
    #[error(
        "subnet {subnet} overlaps with {taken}, which the host of node {node} uses itself; choose another \
         with --subnet or ipam in the Compose file, or another pool with `muster cluster update --address-pool SUBNET`"
    )]
    SubnetOnHost {
        subnet: Subnet,
        taken: Subnet,
        node: String,
    },
    #[error(
        "no free subnet is left in the address pool {pool}; remove a network, choose one with --subnet or \
         ipam in the Compose file, or set a larger pool with `muster cluster update --address-pool SUBNET`"
    )]
    NoFreeSubnet { pool: Subnet },
    #[error(
        "network {network} is used by service {service}; remove it there first with \
         `muster service update --network-rm {network} {service}` or from its networks in the Compose file, \
         and wait for that update to complete"
    )]
    NetworkInUse { network: String, service: String },
    #[error(
        "network {network} waits for {} to stop; try again in a moment, and see `muster node ls` if it lasts",
        show::counted(*.tasks, "task")
    )]
    NetworkHasTasks { network: String, tasks: usize },
    #[error(
        "the name {name} belongs to service {by} in network {network} already; choose another \
         alias"
    )]
    AliasTaken {
        name: String,
        network: String,
        by: String,
    },
    #[error(
        "network {network} is too small for the service: {subnet} has {capacity} addresses, and \
         it needs {needs}; use fewer replicas, or a network with a larger subnet"
    )]
    NetworkTooSmall {
        network: String,
        subnet: Subnet,
        capacity: u64,
        needs: u64,
    },
    #[error(
        "network {network} has no free address left in {subnet}; stop services there, or use a \
         network with a larger subnet"
    )]
    NoFreeAddress { network: String, subnet: Subnet },
    #[error(
        "the address pool {pool} contains {address}, the address of node {node}; choose a range \
         that no host uses"
    )]
    PoolHasNode {
        pool: Subnet,
        node: String,
        address: Ipv4Addr,
    },
    #[error(
        "network {0} takes no containers that were started without muster; create one that does \
         with `muster network create --attachable NAME`, and add it to the services with \
         `muster service update --network-add NAME SERVICE`, or to their networks in the Compose file"
    )]
    NotAttachable(String),
    #[error(
        "the name {name} belongs to container {container} in network {network} already; choose \
         another, or disconnect the container with \
         `muster network disconnect {network} {container}` on its host"
    )]
    AliasOfContainer {
        name: String,
        network: String,
        container: String,
    },
    #[error(
        "container {container} on node {node} is in network {network}; run \
         `muster network disconnect {network} {container}` there, or remove the container"
    )]
    NetworkHasContainer {
        network: String,
        container: String,
        node: String,
    },
    #[error("an address of the plan belongs to somebody else by now")]
    AddressChanged,
    #[error(
        "a {kind} named {name} exists already (id {id}); choose another name, or change its \
         content with `muster {kind} update {name} FILE`"
    )]
    FileNameTaken {
        kind: FileKind,
        name: String,
        id: FileId,
    },
    #[error("no secret or config {0}; `muster secret ls` and `muster config ls` list them")]
    NoSuchFile(FileId),
    #[error(
        "there is no {kind} named {name}; create it with `muster {kind} create {name} FILE`, or \
         choose one that `muster {kind} ls` lists"
    )]
    NoFileNamed { kind: FileKind, name: String },
    #[error(
        "{kind} {name} has changed since it was read (version {read}, now {now}); read it again \
         and repeat the change"
    )]
    FileChanged {
        kind: FileKind,
        name: String,
        read: Version,
        now: Version,
    },
    #[error(
        "{kind} {name} is used by service {service}; remove it there first with \
         `muster service update --{kind}-rm {name} {service}` or from its {kind}s in the Compose file, and \
         wait for that update to complete"
    )]
    FileInUse {
        kind: FileKind,
        name: String,
        service: String,
    },
    #[error(
        "{kind} {name} is still used by task {task}; try again once `muster service ps` shows \
         that it was replaced"
    )]
    FileHasTask {
        kind: FileKind,
        name: String,
        task: String,
    },
    #[error(
        "revision {revision} of {kind} {name} was removed; use the present one with \
         `muster service update --{kind}-add {name} SERVICE`, or deploy its Compose file again"
    )]
    RevisionGone {
        kind: FileKind,
        name: String,
        revision: Revision,
    },
    #[error(
        "the secrets and configs of a cluster can take {max_mib} MiB together; remove some that \
         no service uses"
    )]
    NoRoomForFiles { max_mib: usize },
    #[error("the cluster has no credentials for {0}; `muster registry ls` lists those that it has")]
    #[serde(rename = "NoLogin")]
    NoCredentials(Registry),
    #[error(
        "the cluster has credentials for {max} registries already; remove one with \
         `muster registry logout SERVER`"
    )]
    #[serde(rename = "TooManyLogins")]
    TooManyCredentials { max: usize },
    #[error(
        "a volume named {0} exists already; choose another name, or see it with \
         `muster volume inspect --pretty {0}`"
    )]
    VolumeExists(String),
    #[error("volume {name} is used by service {service}; remove the service or its mount first")]
    VolumeInUse { name: String, service: String },
    #[error("a volume of the task is on another node by now")]
    VolumeMoved,
    #[error(transparent)]
    Operation(#[from] OperationError),
    #[error(transparent)]
    Routing(#[from] RoutingError),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Run(#[from] RunError),
    #[error(transparent)]
    Address(#[from] AddressError),
}
