//! Assignments, ingress and networks of the nodes, derived from the state. A node receives its own
//! tasks, every service's ingress, and the networks that it has tasks in.
//!
//! Called by the dispatcher. [`crate::apply`] uses the same functions to find the rows that a node
//! sees differently so that the changes it marks are those that are sent.

pub mod awaited_ports;
pub mod networks;
pub mod projects;

use crate::{
    services::{
        members,
        predicates::{serving, with_values},
    },
    volumes,
};
use muster_types::volume::Pinning;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    assignment::{Assignment, AwaitedPorts, Backend, IngressService},
    cluster::ClusterSpec,
    endpoint::PublishMode,
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    mount::Mount,
    node::{Node, NodeOrders, Role},
    observation::MonitorOrders,
    resources::{Limits, ResourceRequirements},
    runs::{RunKind, ServiceRole},
    service::{Service, ServiceSpec},
    stack,
    task::{Task, TaskSpec, Template},
    task_state::DesiredState,
    version::{Fence, TemplateVersion},
    writer::DataOwner,
};

use crate::formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT};
use crate::state::State;

/// Returns every task that `node` has to keep, run or clean up. These are all rows with this node
/// whose removal it has not confirmed.
#[must_use]
pub fn assignments(state: &State, node: NodeId) -> BTreeMap<TaskId, Assignment> {
    let cluster = state
        .cluster()
        .map(|cluster| cluster.spec.clone())
        .unwrap_or_default();
    let held = state
        .tasks_of_node(node)
        .filter(|task| changeable_part(task).is_some());
    held.map(|task| (task.id, assignment(state, &cluster, task)))
        .collect()
}

/// Returns every service with ingress ports or routes, and its ready tasks, in order of service id. Tasks on
/// nodes that are `down` are left out, because they would delay each client. They stay if the
/// service has no others: the requesting node may reach a node that the managers cannot.
#[must_use]
pub fn ingress(state: &State, down: &BTreeSet<NodeId>) -> Vec<IngressService> {
    let authenticators = crate::routing::authenticators(state);
    let services = state.services().filter(|service| {
        has_ingress(state, service) || authenticators.contains(&service.spec.name)
    });
    services
        .map(|service| ingress_of(state, service, down))
        .chain(crate::cluster::access::backends(state))
        .map(|service| avoiding(service, down))
        .collect()
}

/// Leaves out the tasks on these nodes, unless the service has no others.
#[must_use]
pub fn avoiding(mut service: IngressService, nodes: &BTreeSet<NodeId>) -> IngressService {
    if service
        .backends
        .iter()
        .any(|backend| !nodes.contains(&backend.node_id))
    {
        service
            .backends
            .retain(|backend| !nodes.contains(&backend.node_id));
    }
    service
}

pub(crate) fn has_ingress(state: &State, service: &Service) -> bool {
    has_ingress_ports(service)
        || crate::routing::has_routes(&state.routing().settings, &service.spec)
        || crate::routing::transition::retained_routes(state, service)
            .next()
            .is_some()
}

pub(crate) fn has_ingress_ports(service: &Service) -> bool {
    service
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Ingress)
}

/// Returns the part of a row that its node receives and that can change.
pub(crate) fn changeable_part(
    task: &Task,
) -> Option<(NodeId, Fence, DesiredState, TemplateVersion)> {
    let node = task.node_id.filter(|_| !task.status.removed)?;
    Some((
        node,
        task.fence,
        assigned_state(task),
        task.template_version,
    ))
}

/// Returns the desired state that the task's node receives. An terminated task is not to run there
/// again, even if the agent has lost its record and the container.
fn assigned_state(task: &Task) -> DesiredState {
    if task.status.state.is_final() {
        task.desired.max(DesiredState::Shutdown)
    } else {
        task.desired
    }
}

/// Returns the orders for `node`, or None if it is not a member.
#[must_use]
pub fn orders(state: &State, node: NodeId) -> Option<NodeOrders> {
    let row = state.node(node)?;
    let role = row.spec.role;
    let roots = state
        .authority()
        .into_iter()
        .flat_map(|authority| authority.roots());
    let roots: Vec<String> = roots.map(|root| root.digest.to_string()).collect();
    let rotation = state
        .authority()
        .filter(|authority| authority.previous.is_some());
    let show_certificate = rotation.is_some_and(|authority| !row.has_shown(authority.root.digest))
        || row
            .raft_id
            .is_some_and(|id| state.keys().offered_to(id).is_some())
        || has_outdated_log_format(row);
    let removed = state.removed().collect();
    let managers = manager_addresses(state);
    Some(NodeOrders {
        role,
        roots_digest: roots.join(","),
        managers,
        show_certificate,
        removed,
        manager_ids: managers_of(state).map(|node| node.id).collect(),
        manager_keys: crate::cluster::keys::manager_keys(state),
    })
}

/// Returns whether the node has changed its version since it reported the log format that it reads. It reports that
/// with each renewal of its certificate. A worker does not see the state, so it renews only on an order. With an
/// outdated format it could not be promoted.
fn has_outdated_log_format(node: &Node) -> bool {
    match &node.description {
        Some(description) if description.is_previous_release() => {
            node.log_format != PREVIOUS_LOG_FORMAT
        }
        Some(_) => node.log_format < LOG_FORMAT,
        None => false,
    }
}

/// Each node probes the next ones that are up in the ring of ids. So each node is probed by as many, and the cost for
/// one node does not grow with the cluster.
#[must_use]
pub fn monitor_orders(state: &State, node: NodeId, down: &BTreeSet<NodeId>) -> MonitorOrders {
    let ring = state.nodes.range(node..).chain(state.nodes.range(..node));
    let peers =
        ring.filter(|(id, peer)| **id != node && !down.contains(id) && peer.description.is_some());
    MonitorOrders {
        peers: peers
            .take(MonitorOrders::PEERS_MAX)
            .map(|(id, peer)| (*id, peer.address.clone()))
            .collect(),
        // The session adds it, because its URL may be encrypted.
        log_sink: None,
        outage_max: state.cluster().map(|cluster| cluster.spec.outage_max()),
        task_memory_bytes: state
            .node(node)
            .map(|node| node.task_memory())
            .filter(|bytes| *bytes > 0),
    }
}

/// Returns the addresses of the managers, as nodes receive them.
#[must_use]
pub fn manager_addresses(state: &State) -> Vec<String> {
    managers_of(state)
        .map(|node| node.address.clone())
        .collect()
}

fn managers_of(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| node.spec.role == Role::Manager)
}

fn ingress_of(state: &State, service: &Service, down: &BTreeSet<NodeId>) -> IngressService {
    let primary = members::primary(state, service.id);
    let backend = |task: &Task| {
        let (node_id, address) = serving(task).filter(|_| {
            members::gets_traffic(task, primary)
                && !crate::services::predicates::has_serving_successor(state, task, down)
        })?;
        let node_address = state.node(node_id)?.address.clone();
        Some(Backend {
            task_id: task.id,
            node_id,
            address,
            node_address,
        })
    };
    let mut backends: Vec<Backend> = state
        .tasks_of_service(service.id)
        .filter_map(backend)
        .collect();
    backends.sort_by_key(|backend| backend.task_id);
    let ports = service
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
        .cloned()
        .collect();
    IngressService {
        service_id: service.id,
        ports,
        is_primary: primary.is_some() && !backends.is_empty(),
        backends,
    }
}

#[must_use]
pub fn assignment(state: &State, cluster: &ClusterSpec, task: &Task) -> Assignment {
    let spec = state.service(task.service_id).map(|service| &service.spec);
    let writes = (task.template.spec.container.mounts.iter()).any(Mount::is_exclusive);
    Assignment {
        task_id: task.id,
        service_id: task.service_id,
        service_name: task.service_name.clone(),
        slot: task.slot,
        fence: task.fence,
        desired: assigned_state(task),
        template: assigned_template(task, spec),
        limits: limits_in_service(state, cluster, task.service_id, &task.template.spec),
        networks: networks::assigned(state, task),
        volumes: volumes::pinned_at(state, task)
            .filter(|(_, pinning)| *pinning != Pinning::Never)
            .map(|(volume, _)| volume.claim())
            .collect(),
        awaits_volumes: volumes::are_in_doubt(state, task),
        awaits_writers: writes && !spec.is_some_and(ServiceSpec::shares_data),
        data_owner: writes.then(|| data_owner(state, spec, task)),
        has_private_ipc: spec.is_some_and(ServiceSpec::has_private_ipc),
        skips_image_check: skips_image_check(state, task),
        awaited_ports: AwaitedPorts::default(),
        is_confined: task
            .node_id
            .is_some_and(|node| volumes::original::confines(state, node)),
        no_new_privileges: (task.template.spec.container.no_new_privileges)
            .unwrap_or(cluster.no_new_privileges),
    }
}

/// Returns the task's template, with the timeout of `muster stop` as its stop grace period.
///
/// A task that must stop in isolation gets no more than its own period, because a successor waits no longer for it.
fn assigned_template(task: &Task, spec: Option<&ServiceSpec>) -> Arc<Template> {
    let mut template = Arc::clone(&task.template);
    if task.desired >= DesiredState::Shutdown
        && let Some(timeout) = spec.and_then(ServiceSpec::stop_timeout)
    {
        let assigned = &mut Arc::make_mut(&mut template).spec;
        assigned.container.stop_grace_period = match assigned.on_isolation {
            OnIsolation::Keep => timeout,
            OnIsolation::Stop => timeout.min(assigned.container.stop_grace_period),
        };
    }
    template
}

/// A single run writes in the name of its service. The task of a removed service has only the labels of its container.
fn data_owner(state: &State, spec: Option<&ServiceSpec>, task: &Task) -> DataOwner {
    let Some(spec) = spec else {
        let stack = stack::owner(&task.template.spec.container.labels);
        return DataOwner::new(stack, &task.service_name);
    };
    let service = match spec.role {
        ServiceRole::Run { of, .. } => state.service(of).map(|service| &service.spec),
        ServiceRole::Ordinary | ServiceRole::Held => None,
    };
    service.unwrap_or(spec).data_owner()
}

/// An image's check is meant for its server. A job has it only if it sets its timing, or
/// runs that server for a verification.
fn skips_image_check(state: &State, task: &Task) -> bool {
    task.template.spec.container.health_timing.is_empty()
        && state.service(task.service_id).is_some_and(|service| {
            service.spec.mode.is_job()
                && service.spec.role.run_kind() != Some(RunKind::Verification)
        })
}

/// Like [`limits_of_task`], but also for the jobs and runs of a project, whose tasks look like those of other stacks.
#[must_use]
pub fn limits_in_service(
    state: &State,
    cluster: &ClusterSpec,
    service: ServiceId,
    task: &TaskSpec,
) -> Limits {
    let job = state
        .service(service)
        .filter(|service| service.spec.mode.is_job());
    let stack_name = job.and_then(|job| stack::owner(&job.spec.labels));
    // The first deployment runs a job before it creates the services that depend on it.
    let revision = stack_name.and_then(|name| state.stack(name)?.latest());
    let is_of_project = revision.is_some_and(|revision| {
        let mut services = revision.release.services.values();
        services.any(|service| service.spec.is_of_project())
    });
    if is_of_project {
        limits_in_project(cluster, &task.resources)
    } else {
        limits_of_task(cluster, task)
    }
}

#[must_use]
pub fn limits_of_task(cluster: &ClusterSpec, task: &TaskSpec) -> Limits {
    if task.has_compose_semantics {
        limits_in_project(cluster, &task.resources)
    } else {
        limits(cluster, &task.resources)
    }
}

/// A project of `muster up` gets no memory limit that its file lacks. The limit of all tasks protects the host.
fn limits_in_project(cluster: &ClusterSpec, requested: &ResourceRequirements) -> Limits {
    Limits {
        memory_bytes: requested.limits.memory_bytes,
        ..limits(cluster, requested)
    }
}

/// Returns the effective limits of a task. Requested limits take precedence over the cluster's
/// defaults. A default is never below a reservation: a task may always use the resources that are
/// reserved for it.
fn limits(cluster: &ClusterSpec, requested: &ResourceRequirements) -> Limits {
    let memory_default = match cluster.default_memory_limit_bytes {
        0 => 0,
        bytes => bytes.max(requested.reservations.memory_bytes),
    };
    let or = |requested: u64, default: u64| if requested == 0 { default } else { requested };
    Limits {
        nano_cpus: requested.limits.nano_cpus,
        memory_bytes: or(requested.limits.memory_bytes, memory_default),
        pids: or(requested.limits.pids, cluster.default_pids_limit),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{id::ServiceId, resources::Resources, task_state::TaskState};

    use super::*;
    use crate::plan::schedule::fixture;

    fn requested(memory_bytes: u64, pids: u64, reserved: u64) -> ResourceRequirements {
        ResourceRequirements {
            limits: Limits {
                nano_cpus: 0,
                memory_bytes,
                pids,
            },
            reservations: Resources {
                nano_cpus: 0,
                memory_bytes: reserved,
            },
        }
    }

    #[test]
    fn defaults_fill_in_what_was_not_requested() {
        let cluster = ClusterSpec {
            default_memory_limit_bytes: 100,
            default_pids_limit: 7,
            ..ClusterSpec::default()
        };
        assert_eq!(
            limits(&cluster, &requested(0, 0, 0)),
            Limits {
                nano_cpus: 0,
                memory_bytes: 100,
                pids: 7
            }
        );
        assert_eq!(
            limits(&cluster, &requested(50, 9, 0)),
            Limits {
                nano_cpus: 0,
                memory_bytes: 50,
                pids: 9
            }
        );
        assert_eq!(
            limits(&cluster, &requested(0, 0, 500)).memory_bytes,
            500,
            "no default undercuts a reservation"
        );
    }

    #[test]
    fn tasks_on_nodes_that_are_down_are_listed_only_where_there_are_no_others() {
        let down: BTreeSet<NodeId> = [2, 3].map(NodeId::from_bits).into();
        let left = |nodes: &[u128]| -> Vec<NodeId> {
            let backend = |node: &u128| Backend {
                task_id: TaskId::from_bits(*node),
                node_id: NodeId::from_bits(*node),
                address: [10, 0, 0, 1].into(),
                node_address: "10.0.0.9:7377".into(),
            };
            let backends = nodes.iter().map(backend).collect();
            let service = IngressService {
                service_id: ServiceId::from_bits(1),
                ports: Vec::new(),
                backends,
                is_primary: false,
            };
            avoiding(service, &down)
                .backends
                .iter()
                .map(|backend| backend.node_id)
                .collect()
        };
        assert_eq!(left(&[1, 2, 3, 4]), [1, 4].map(NodeId::from_bits));
        assert_eq!(left(&[2, 3]), [2, 3].map(NodeId::from_bits));
        assert_eq!(left(&[]), []);
    }

    #[test]
    fn a_terminated_task_is_not_to_run_again_on_a_node_that_has_lost_its_records() {
        let node = fixture::node(1);
        let service = fixture::service(1);
        let running = fixture::task(1, &service, 1, &node);
        let mut terminated = fixture::task(2, &service, 2, &node);
        terminated.status.state = TaskState::Complete;
        let (state, _) = fixture::cluster([node.clone()], [running, terminated]);
        let sent = assignments(&state, node.id);
        let sent: Vec<DesiredState> = sent.values().map(|task| task.desired).collect();
        assert_eq!(sent, [DesiredState::Running, DesiredState::Shutdown]);
    }

    #[test]
    fn a_cluster_without_defaults_limits_nothing() {
        let cluster = ClusterSpec {
            default_memory_limit_bytes: 0,
            default_pids_limit: 0,
            ..ClusterSpec::default()
        };
        assert_eq!(limits(&cluster, &requested(0, 0, 500)), Limits::default());
    }
}
