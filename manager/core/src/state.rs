//! Replicated state: tables in memory that only [`crate::apply`] changes.
//!
//! Invariant: the indexes match the tables. Every write to a service or a task goes through
//! [`tables`], which maintains them and the counts in [`counts`]. Copies share their rows, and the
//! large tables in parts. A copy is therefore cheap, and changes of the original do not affect it.

mod access;
pub(crate) mod addresses;
pub(crate) mod counts;
mod dns;
pub(crate) mod files;
mod keys;
mod operation;
mod operations;
mod requests;
mod routing;
pub mod snapshot;
mod stacks;
mod standbys;
mod tables;
mod task_table;
pub(crate) mod times;
mod volumes;

pub use self::{
    access::{AccessCertificate, AccessState},
    dns::{
        AddressFault, AddressSpec, AddressStatus, ChallengeRecord, ChallengeUse, DnsState,
        PublicAddress, StaleServer,
    },
    keys::{KeyRotation, KeyState, RotationStage},
    operation::{
        BackupDemand, BackupPart, BackupReason, DumpLoad, Maintenance, OperationFailure,
        OperationKind, OperationSpec, OperationStep, RepositoryAccess, RestoreOptions,
        RestoredPath, StepOutput, StoredBackup, VolumeOperation,
    },
    operations::{
        BackupRecord, BackupStore, BackupSubject, DefaultBackups, LeftCopy, Operations,
        OriginalCluster, VerifiedBackup, VolumeDrain,
    },
    requests::CommandOutcome,
    routing::{
        AcmeAccount, AcmeOrder, CertificateIssuer, ManagedCertificate, Routing, StoredCertificate,
    },
    stacks::ReleasePart,
    standbys::Standbys,
    volumes::Volumes,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use muster_types::cluster_image::ClusterImage;
use muster_types::{
    cluster::Cluster,
    file::{FileKind, StoredFile},
    id::{FileId, NetworkId, NodeId, RequestId, ServiceId, TaskId},
    network::Network,
    node::Node,
    registry::{Registry, StoredCredentials},
    service::Service,
    task::{Slot, Task},
    time::Timestamp,
    trust::{CertificateAuthority, Tokens},
    version::{RaftId, Term, Version},
};
use serde::{Deserialize, Serialize};

pub(crate) use self::requests::Requests;
use self::{
    addresses::{AddressHolder, Addresses},
    counts::{NodeUse, OfNode, OfService},
    files::Files,
    task_table::TaskTable,
};
use crate::formats::LOG_FORMAT;

/// Lower bits of a Raft id, which distinguish the managers of one incarnation. No incarnation has
/// more managers than these bits can number.
pub const RAFT_ID_BITS: u32 = 20;

/// Position of an entry in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: Term,
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Position of the last applied entry.
    pub(crate) applied: LogPosition,
    /// Time of that entry. Only [`crate::command::Command::SetClockBack`] makes it go backwards.
    pub(crate) stamped: Timestamp,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) services: BTreeMap<ServiceId, Arc<Service>>,
    pub(crate) tasks: TaskTable,
    pub(crate) networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Secrets and configs, with an index of their uses.
    pub(crate) files: Files,
    pub(crate) credentials: BTreeMap<Registry, StoredCredentials>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) operations: Arc<Operations>,
    pub(crate) standbys: Arc<Standbys>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) access: Arc<AccessState>,
    pub(crate) keys: Arc<KeyState>,
    /// In the order of their pushes.
    pub(crate) images: Arc<Vec<ClusterImage>>,
    /// Bytes for one task of each large service.
    pub(crate) memory_estimates: Arc<BTreeMap<ServiceId, u64>>,
    pub(crate) stacks: stacks::Stacks,
    /// The last jobs of each service's `before_update`, oldest first. They have no row, and their tasks keep the logs.
    pub(crate) finished_hooks: BTreeMap<ServiceId, Vec<ServiceId>>,
    pub(crate) authority: Option<CertificateAuthority>,
    pub(crate) tokens: Tokens,
    /// Removed nodes. Each is remembered until its last certificate has lost its use.
    pub(crate) removed_nodes: BTreeMap<NodeId, Timestamp>,
    pub(crate) requests: Requests,
    /// The newest format of an applied entry, or zero for the formats of the first release.
    pub(crate) newest_entry: u16,
    // Indexes, rebuilt from the tables when a snapshot is read.
    pub(crate) services_by_name: BTreeMap<String, ServiceId>,
    pub(crate) tasks_by_service: BTreeMap<ServiceId, Arc<OfService>>,
    pub(crate) tasks_by_node: BTreeMap<NodeId, Arc<OfNode>>,
    pub(crate) tasks_without_node: BTreeSet<TaskId>,
    pub(crate) moving_tasks: BTreeSet<TaskId>,
    pub(crate) addresses: Addresses,
}

impl State {
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    /// Returns the time of the state. Only entries advance it.
    #[must_use]
    pub fn stamped(&self) -> Timestamp {
        self.stamped
    }

    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns the nodes in order of id.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the nodes with the role manager, in order of id.
    pub fn managers(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| node.raft_id.is_some())
    }

    /// Returns whether the node was removed from the cluster.
    #[must_use]
    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removed_nodes.contains_key(&id)
    }

    /// Returns the removed nodes that are still remembered, in order of id.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed_nodes.keys().copied()
    }

    /// Returns whether this Raft id is retired: its manager was demoted, removed or lost its store.
    /// An id that this copy of the state does not know yet is not retired, because the copy may lag
    /// behind.
    #[must_use]
    pub fn is_retired(&self, id: RaftId) -> bool {
        let given = self
            .cluster
            .as_ref()
            .is_some_and(|cluster| id < cluster.next_raft_id);
        given && !self.managers().any(|node| node.raft_id == Some(id))
    }

    #[must_use]
    pub fn authority(&self) -> Option<&CertificateAuthority> {
        self.authority.as_ref()
    }

    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Returns the newest log format that every manager reads. It decides which commands may be
    /// used.
    #[must_use]
    pub fn log_format(&self) -> u16 {
        self.managers()
            .map(|node| node.log_format)
            .min()
            .unwrap_or(LOG_FORMAT)
    }

    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    #[must_use]
    pub fn operations(&self) -> &Operations {
        &self.operations
    }

    #[must_use]
    pub fn standbys(&self) -> &Standbys {
        &self.standbys
    }

    /// Returns whether the log has an entry of [`LOG_FORMAT`]. From then on, `apply` follows the rules of this version,
    /// and the cluster cannot go back to the previous release.
    #[must_use]
    pub fn uses_current_format(&self) -> bool {
        self.newest_entry >= LOG_FORMAT
    }

    /// Returns whether the last node runs this version, so its defaults apply to what exists.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        // Only managers report their log format.
        self.nodes().all(|node| {
            let description = node.description.as_ref();
            !description.is_some_and(muster_types::node::NodeDescription::is_previous_release)
                && (node.raft_id.is_none() || node.log_format >= LOG_FORMAT)
        })
    }

    /// Returns whether this cluster was restored, and may be a rehearsal. Its schedules and webhooks then rest, and
    /// its containers reach nothing outside of their networks.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        let original = self.operations.original.as_ref();
        original.is_some_and(|original| original.confines)
    }

    #[must_use]
    pub fn images(&self) -> &[ClusterImage] {
        &self.images
    }

    #[must_use]
    pub fn routing(&self) -> &Routing {
        &self.routing
    }

    /// Returns whether this cluster was restored, and has not replaced its original in all that they share.
    #[must_use]
    pub fn may_have_original(&self) -> bool {
        self.keys.is_account_inherited
            || self.operations.original.is_some()
            || self
                .operations
                .stores
                .values()
                .any(|store| store.is_inherited)
            || self
                .routing
                .dns
                .zones
                .values()
                .any(|zone| zone.is_inherited)
    }

    pub(crate) fn operations_mut(&mut self) -> &mut Operations {
        Arc::make_mut(&mut self.operations)
    }

    pub(crate) fn standbys_mut(&mut self) -> &mut Standbys {
        Arc::make_mut(&mut self.standbys)
    }

    pub(crate) fn volumes_mut(&mut self) -> &mut Volumes {
        Arc::make_mut(&mut self.volumes)
    }

    /// Returns the manager that limits the cluster to [`State::log_format`].
    #[must_use]
    pub fn oldest_manager(&self) -> Option<&Node> {
        self.managers().min_by_key(|node| node.log_format)
    }

    /// Returns the outcome of a recent request.
    #[must_use]
    pub fn first_outcome(&self, id: RequestId) -> Option<CommandOutcome> {
        self.requests.outcome(id)
    }

    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Service> {
        self.services.get(&id).map(Arc::as_ref)
    }

    #[must_use]
    pub fn service_named(&self, name: &str) -> Option<&Service> {
        self.services_by_name
            .get(name)
            .and_then(|id| self.service(*id))
    }

    /// Returns the services in order of id.
    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.values().map(Arc::as_ref)
    }

    /// Returns the ids of all services, and of removed services that still have tasks.
    pub fn service_ids(&self) -> impl Iterator<Item = ServiceId> {
        self.services
            .keys()
            .chain(self.tasks_by_service.keys())
            .copied()
    }

    #[must_use]
    pub fn network(&self, id: NetworkId) -> Option<&Network> {
        self.networks.get(&id).map(Arc::as_ref)
    }

    #[must_use]
    pub fn network_named(&self, name: &str) -> Option<&Network> {
        self.networks().find(|network| network.spec.name == name)
    }

    /// Returns the networks in order of id.
    pub fn networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().map(Arc::as_ref)
    }

    #[must_use]
    pub fn file(&self, id: FileId) -> Option<&StoredFile> {
        self.files.get(id)
    }

    #[must_use]
    pub fn file_named(&self, kind: FileKind, name: &str) -> Option<&StoredFile> {
        self.files.named(kind, name)
    }

    /// Returns the secrets or the configs in order of id.
    pub fn files_of(&self, kind: FileKind) -> impl Iterator<Item = &StoredFile> {
        self.files.rows().filter(move |file| file.spec.kind == kind)
    }

    #[must_use]
    pub fn registry_credentials(&self, registry: &Registry) -> Option<&StoredCredentials> {
        self.credentials.get(registry)
    }

    /// Returns the credentials in order of their registries.
    pub fn all_credentials(&self) -> impl Iterator<Item = &StoredCredentials> {
        self.credentials.values()
    }

    /// Returns the tasks that hold an address in the network, in order of address.
    pub fn tasks_of_network(&self, id: NetworkId) -> impl Iterator<Item = (Ipv4Addr, &Task)> {
        let held = self.addresses.of(id);
        held.filter_map(|(address, holder)| match holder {
            AddressHolder::Task(_, task) => Some((address, self.task(task)?)),
            AddressHolder::Gateway
            | AddressHolder::Node(_)
            | AddressHolder::Service(_)
            | AddressHolder::Container(_)
            | AddressHolder::Reserved => None,
        })
    }

    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(id).map(Arc::as_ref)
    }

    /// Returns the tasks in order of id.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values().map(Arc::as_ref)
    }

    /// Returns a service's tasks in order of slot and id, also after the service was removed.
    pub fn tasks_of_service(&self, id: ServiceId) -> impl Iterator<Item = &Task> {
        self.tasks_by_service
            .get(&id)
            .into_iter()
            .flat_map(|of| of.rows.values())
            .map(Arc::as_ref)
    }

    /// Returns a slot's tasks in order of id.
    pub fn tasks_of_slot(&self, id: ServiceId, slot: Slot) -> impl Iterator<Item = &Task> {
        let range = (slot, TaskId::from_bits(0))..=(slot, TaskId::from_bits(u128::MAX));
        let rows = self
            .tasks_by_service
            .get(&id)
            .into_iter()
            .flat_map(move |of| of.rows.range(range.clone()));
        rows.map(|(_, task)| task.as_ref())
    }

    /// Returns the highest version among a slot's tasks, or zero if there are none. It grows
    /// whenever one of them changes.
    #[must_use]
    pub fn slot_version(&self, id: ServiceId, slot: Slot) -> Version {
        self.tasks_of_slot(id, slot)
            .map(|task| task.version)
            .max()
            .unwrap_or_default()
    }

    /// Returns a node's tasks in order of id.
    pub fn tasks_of_node(&self, id: NodeId) -> impl Iterator<Item = &Task> {
        self.tasks_by_node
            .get(&id)
            .into_iter()
            .flat_map(|of| &of.rows)
            .filter_map(|task| self.task(*task))
    }

    /// Returns what the tasks of a service add up to, or None if it has none.
    pub(crate) fn counts_of_service(&self, id: ServiceId) -> Option<&OfService> {
        self.tasks_by_service.get(&id).map(Arc::as_ref)
    }

    #[must_use]
    pub fn reserved_memory(&self, node: NodeId) -> u64 {
        let bytes = self
            .tasks_by_node
            .get(&node)
            .map_or(0, |of| of.in_use.memory_bytes);
        bytes.try_into().unwrap_or(u64::MAX)
    }

    /// Returns the use of every node that has tasks, in order of id.
    pub(crate) fn use_of_nodes(&self) -> impl Iterator<Item = (NodeId, &NodeUse)> {
        self.tasks_by_node
            .iter()
            .map(|(node, of)| (*node, &of.in_use))
    }

    /// Returns the tasks without a node in order of id, regardless of their desired state.
    pub fn tasks_without_node(&self) -> impl Iterator<Item = &Task> {
        self.tasks_without_node
            .iter()
            .filter_map(|task| self.task(*task))
    }

    /// Returns the tasks that a rebalance moves, in order of id and regardless of their desired
    /// state.
    pub fn moving_tasks(&self) -> impl Iterator<Item = &Task> {
        self.moving_tasks.iter().filter_map(|task| self.task(*task))
    }
}
