//! Serialized form of the state, for storage and transfer. It leaves out everything that can be
//! derived, and it has each distinct template once.
//!
//! Called by the manager's state machine, which chooses the encoding and adds the checksum. A
//! digest of the encoded form is a digest of the state, because the rows are ordered and contain no
//! memory addresses. Creating a snapshot copies no rows: each is converted when it is written.
//! Reading checks that every reference has a target and returns an error otherwise, because a
//! damaged snapshot must not become a state that panics later.

mod error;
mod migrate;
mod rows;

use super::{Operations, Routing, Standbys, Volumes};
use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    cluster::Cluster,
    endpoint::PortConfig,
    file::StoredFile,
    id::{NodeId, ServiceId, TaskId},
    network::{Network, NetworkAddress},
    node::Node,
    registry::StoredCredentials,
    restart::RestartRecord,
    rollout::Rollout,
    service::{JobRun, PreviousSpec, Service, ServiceSpec},
    task::{Slot, Task, TaskStatus, Template},
    task_state::DesiredState,
    time::Timestamp,
    trust::{CertificateAuthority, Tokens},
    version::{Fence, TemplateVersion, Version},
    waiting::WaitingOn,
};
use serde::{Deserialize, Serialize};

pub use self::error::SnapshotError;
use self::rows::TableRows;
use super::{State, requests, stacks::Stacks};
use crate::state::LogPosition;

/// Newest snapshot format. It is raised when managers of the previous release could not read a
/// snapshot, and only together with the log format: a leader sends its snapshots to such managers
/// too.
pub const SNAPSHOT_FORMAT: u16 = 16;

/// The snapshot format of the previous release.
const PREVIOUS_SNAPSHOT_FORMAT: u16 = 15;

/// Returns the format of the state's snapshot. The previous release reads it until the log has an entry of this
/// version's format.
fn format(state: &State) -> u16 {
    if state.uses_current_format() {
        SNAPSHOT_FORMAT
    } else {
        migrate::old_format(state).unwrap_or(PREVIOUS_SNAPSHOT_FORMAT)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    format: u16,
    applied: LogPosition,
    stamped: Timestamp,
    cluster: Option<Cluster>,
    templates: BTreeMap<TemplateVersion, Arc<Template>>,
    nodes: Vec<Node>,
    services: TableRows<Service, ServiceRow>,
    tasks: TableRows<Task, TaskRow>,
    authority: Option<CertificateAuthority>,
    tokens: Tokens,
    removed_nodes: BTreeMap<NodeId, Timestamp>,
    requests: requests::Requests,
    #[serde(default, skip_serializing_if = "is_zero")]
    newest_entry: u16,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    networks: Vec<Network>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    files: Vec<StoredFile>,
    #[serde(rename = "logins", default, skip_serializing_if = "Vec::is_empty")]
    credentials: Vec<StoredCredentials>,
    #[serde(default, skip_serializing_if = "Volumes::is_empty")]
    volumes: Arc<Volumes>,
    #[serde(default, skip_serializing_if = "Stacks::is_empty")]
    stacks: Stacks,
    #[serde(default, skip_serializing_if = "Operations::is_empty")]
    operations: Arc<Operations>,
    #[serde(default, skip_serializing_if = "Routing::is_empty")]
    routing: Arc<Routing>,
    #[serde(default, skip_serializing_if = "super::AccessState::is_empty")]
    access: Arc<super::AccessState>,
    #[serde(default, skip_serializing_if = "super::KeyState::is_empty")]
    keys: Arc<super::KeyState>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    images: Arc<Vec<muster_types::cluster_image::ClusterImage>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    memory_estimates: Arc<BTreeMap<ServiceId, u64>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    finished_hooks: BTreeMap<ServiceId, Vec<ServiceId>>,
    #[serde(default, skip_serializing_if = "Standbys::is_default")]
    standbys: Arc<Standbys>,
}

fn is_zero(format: &u16) -> bool {
    *format == 0
}

/// A [`Service`] that refers to its templates by version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ServiceRow {
    id: ServiceId,
    version: Version,
    created_at: Timestamp,
    updated_at: Timestamp,
    spec: ServiceSpec,
    template_version: TemplateVersion,
    previous: Option<(Box<ServiceSpec>, TemplateVersion)>,
    ports: Vec<PortConfig>,
    rollout: Option<Box<Rollout>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    virtual_addresses: Vec<NetworkAddress>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run: Option<JobRun>,
}

/// A [`Task`] that refers to its template by version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct TaskRow {
    id: TaskId,
    version: Version,
    created_at: Timestamp,
    service_id: ServiceId,
    service_name: String,
    slot: Slot,
    template_version: TemplateVersion,
    node_id: Option<NodeId>,
    fence: Fence,
    desired: DesiredState,
    status: TaskStatus,
    start_after: Option<Timestamp>,
    restarts: RestartRecord,
    waiting: Option<WaitingOn>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moves_to: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node_hostname: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<NetworkAddress>,
}

impl Snapshot {
    #[must_use]
    pub fn of(state: &State) -> Self {
        let tasks = state.tasks();
        let of_tasks = tasks.map(|task| (task.template_version, &task.template));
        let of_services = state.services().flat_map(|service| {
            let before = service
                .previous
                .iter()
                .map(|before| (before.template_version, &before.template));
            before.chain([(service.template_version, &service.template)])
        });
        let templates = of_tasks
            .chain(of_services)
            .map(|(version, template)| (version, Arc::clone(template)))
            .collect();
        Self {
            format: format(state),
            applied: state.applied,
            stamped: state.stamped,
            cluster: state.cluster.clone(),
            templates,
            nodes: state.nodes.values().cloned().collect(),
            services: TableRows::Held(state.services.values().cloned().collect()),
            tasks: TableRows::Held(state.tasks.values().cloned().collect()),
            authority: state.authority.clone(),
            tokens: state.tokens.clone(),
            removed_nodes: state.removed_nodes.clone(),
            requests: state.requests.clone(),
            newest_entry: state.newest_entry,
            networks: state.networks().cloned().collect(),
            files: state.files.rows().cloned().collect(),
            credentials: state.all_credentials().cloned().collect(),
            volumes: Arc::clone(&state.volumes),
            stacks: state.stacks.clone(),
            operations: Arc::clone(&state.operations),
            routing: Arc::clone(&state.routing),
            access: Arc::clone(&state.access),
            keys: Arc::clone(&state.keys),
            images: Arc::clone(&state.images),
            memory_estimates: Arc::clone(&state.memory_estimates),
            finished_hooks: state.finished_hooks.clone(),
            standbys: Arc::clone(&state.standbys),
        }
    }

    /// Returns the position of the last entry in the snapshot.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    pub fn into_state(self) -> Result<State, SnapshotError> {
        if self.format > SNAPSHOT_FORMAT {
            return Err(SnapshotError::Format { found: self.format });
        }
        let mut state = State {
            applied: self.applied,
            stamped: self.stamped,
            cluster: self.cluster,
            authority: self.authority,
            tokens: self.tokens,
            removed_nodes: self.removed_nodes,
            requests: self.requests,
            newest_entry: self.newest_entry,
            volumes: self.volumes,
            stacks: self.stacks,
            operations: self.operations,
            routing: self.routing,
            access: self.access,
            keys: self.keys,
            images: self.images,
            memory_estimates: self.memory_estimates,
            finished_hooks: self.finished_hooks,
            standbys: self.standbys,
            ..State::default()
        };
        for node in self.nodes {
            let id = node.id;
            if state.nodes.insert(id, node).is_some() {
                return Err(SnapshotError::Twice(id.to_string()));
            }
        }
        self.files
            .into_iter()
            .for_each(|file| state.files.put(file));
        let credentials = self.credentials.into_iter();
        state.credentials = credentials
            .map(|stored| (stored.registry.clone(), stored))
            .collect();
        for network in self.networks {
            let id = network.id;
            if state.network(id).is_some() {
                return Err(SnapshotError::Twice(id.to_string()));
            }
            state.put_network(network);
        }
        for service in self
            .services
            .into_rows(|row| row.into_service(&self.templates))
        {
            let service = service?;
            if state.services.contains_key(&service.id) {
                return Err(SnapshotError::Twice(service.id.to_string()));
            }
            if state.service_named(&service.spec.name).is_some() {
                return Err(SnapshotError::NameTwice(service.spec.name.clone()));
            }
            state.put_service(service);
        }
        for task in self.tasks.into_rows(|row| row.into_task(&self.templates)) {
            let task = task?;
            if state.task(task.id).is_some() {
                return Err(SnapshotError::Twice(task.id.to_string()));
            }
            // The node of an terminated task may have been removed.
            let terminated = task.status.state.is_final();
            if let Some(node) = task
                .node_id
                .filter(|id| !terminated && !state.nodes.contains_key(id))
            {
                return Err(SnapshotError::NoNode(node));
            }
            state.insert_task(task);
        }
        Ok(state)
    }
}

type Templates = BTreeMap<TemplateVersion, Arc<Template>>;

fn look_up(
    templates: &Templates,
    version: TemplateVersion,
) -> Result<Arc<Template>, SnapshotError> {
    templates
        .get(&version)
        .cloned()
        .ok_or(SnapshotError::NoTemplate(version))
}

impl From<&Service> for ServiceRow {
    fn from(service: &Service) -> Self {
        let Service {
            id,
            version,
            created_at,
            updated_at,
            spec,
            template: _,
            template_version,
            previous,
            ports,
            virtual_addresses,
            rollout,
            run,
        } = service.clone();
        let previous =
            previous.map(|before| (Box::new(before.spec.clone()), before.template_version));
        Self {
            id,
            version,
            created_at,
            updated_at,
            spec,
            template_version,
            previous,
            ports,
            rollout,
            virtual_addresses,
            run: run.as_deref().cloned(),
        }
    }
}

impl From<&Task> for TaskRow {
    fn from(task: &Task) -> Self {
        let Task {
            id,
            version,
            created_at,
            service_id,
            service_name,
            slot,
            template_version,
            template: _,
            node_id,
            fence,
            desired,
            status,
            start_after,
            restarts,
            waiting,
            moves_to,
            node_hostname,
            addresses,
        } = task.clone();
        Self {
            id,
            version,
            created_at,
            service_id,
            service_name,
            slot,
            template_version,
            node_id,
            fence,
            desired,
            status,
            start_after,
            restarts,
            waiting,
            moves_to,
            node_hostname,
            addresses,
        }
    }
}

impl ServiceRow {
    fn into_service(self, templates: &Templates) -> Result<Service, SnapshotError> {
        let Self {
            id,
            version,
            created_at,
            updated_at,
            spec,
            template_version,
            previous,
            ports,
            rollout,
            virtual_addresses,
            run,
        } = self;
        let previous_of = |(spec, template_version): (Box<ServiceSpec>, _)| {
            Ok(Arc::new(PreviousSpec {
                spec: *spec,
                template: look_up(templates, template_version)?,
                template_version,
            }))
        };
        Ok(Service {
            id,
            version,
            created_at,
            updated_at,
            spec,
            template: look_up(templates, template_version)?,
            template_version,
            previous: previous.map(previous_of).transpose()?,
            ports,
            virtual_addresses,
            rollout,
            run: run.map(Arc::new),
        })
    }
}

impl TaskRow {
    fn into_task(self, templates: &Templates) -> Result<Task, SnapshotError> {
        let Self {
            id,
            version,
            created_at,
            service_id,
            service_name,
            slot,
            template_version,
            node_id,
            fence,
            desired,
            status,
            start_after,
            restarts,
            waiting,
            moves_to,
            node_hostname,
            addresses,
        } = self;
        Ok(Task {
            id,
            version,
            created_at,
            service_id,
            service_name,
            slot,
            template_version,
            template: look_up(templates, template_version)?,
            node_id,
            fence,
            desired,
            status,
            start_after,
            restarts,
            waiting,
            moves_to,
            node_hostname,
            addresses,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
        plan::schedule::fixture,
    };

    fn snapshot() -> Snapshot {
        let node = fixture::node(1);
        let service = fixture::service(1);
        let tasks = [
            fixture::task(1, &service, 1, &node),
            fixture::task(2, &service, 2, &node),
        ];
        let (mut state, _) = fixture::cluster([node], tasks);
        state.put_service(service);
        let bytes = rmp_serde::to_vec_named(&Snapshot::of(&state)).expect("a state can be written");
        rmp_serde::from_slice(&bytes).expect("and read")
    }

    fn read<T, R>(rows: &mut TableRows<T, R>) -> &mut Vec<R> {
        match rows {
            TableRows::Read(rows) => rows,
            TableRows::Held(_) => panic!("it was read"),
        }
    }

    fn twice<T, R: Clone>(rows: &mut TableRows<T, R>) {
        let rows = read(rows);
        rows.push(rows[0].clone());
    }

    #[test]
    fn a_template_is_stored_once_and_shared_again() {
        let snapshot = snapshot();
        assert_eq!(snapshot.templates.len(), 1);
        let state = snapshot.into_state().expect("a whole snapshot");
        let service = state.services().next().expect("a service");
        assert!(
            state
                .tasks()
                .all(|task| Arc::ptr_eq(&task.template, &service.template))
        );
    }

    #[test]
    fn the_previous_release_reads_a_snapshot_until_the_new_format_is_used() {
        let (mut state, _) = fixture::cluster([], []);
        state.newest_entry = PREVIOUS_LOG_FORMAT;
        assert_eq!(Snapshot::of(&state).format, PREVIOUS_SNAPSHOT_FORMAT);
        state.newest_entry = LOG_FORMAT;
        assert_eq!(Snapshot::of(&state).format, SNAPSHOT_FORMAT);
    }

    #[test]
    fn a_damaged_snapshot_is_rejected() {
        let rejected = |damage: fn(&mut Snapshot)| {
            let mut snapshot = snapshot();
            damage(&mut snapshot);
            snapshot
                .into_state()
                .expect_err("it is damaged")
                .to_string()
        };
        let newer = rejected(|s| s.format = SNAPSHOT_FORMAT + 1);
        assert!(newer.contains("start a newer muster"), "{newer}");
        assert!(rejected(|s| s.templates.clear()).contains("template 1"));
        assert!(rejected(|s| s.nodes.clear()).contains("node 0000000000000000000000001"));
        assert!(rejected(|s| twice(&mut s.tasks)).contains("two rows"));
        assert!(rejected(|s| s.nodes.push(s.nodes[0].clone())).contains("two rows"));
        assert!(rejected(|s| twice(&mut s.services)).contains("two rows"));
        let twins = |s: &mut Snapshot| {
            let services = read(&mut s.services);
            let twin = ServiceRow {
                id: ServiceId::from_bits(9),
                ..services[0].clone()
            };
            services.push(twin);
        };
        assert!(rejected(twins).contains("named service-1"));
    }
}
