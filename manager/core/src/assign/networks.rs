//! Each node's view of its networks. A node knows the networks that it has tasks in, with all
//! services, tasks and nodes there.

pub(crate) mod successors;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use muster_types::{
    container::ContainerSpec,
    id::{NetworkId, NodeId, ServiceId},
    isolation::OnIsolation,
    members::MemberRole,
    network::{
        AssignedNetwork, AttachedContainer, MTU, Network, NetworkAddress, NetworkPeer,
        NetworkService, NetworkTask, NodeNetwork, Presence,
    },
    service::{STACK_LABEL, Service},
    task::Task,
    task_state::{DesiredState, TaskState},
};

use super::serving;
use crate::{
    services::members,
    state::{
        State,
        addresses::{AddressHolder, attachment_of, reserved_names},
    },
};

/// Length of the ids of Docker Engine's containers, and of the part that is their default host name.
const DOCKER_ID_CHARS: usize = 64;
const DOCKER_HOSTNAME_CHARS: usize = 12;

/// Returns the networks that the node has tasks or other containers in, in order of id.
#[must_use]
pub fn of_node(state: &State, node: NodeId) -> Vec<NodeNetwork> {
    let tasks = state
        .tasks_of_node(node)
        .filter(|task| task.holds_resources());
    let joined: BTreeSet<NetworkId> = tasks
        .flat_map(|task| &task.addresses)
        .map(|at| at.network_id)
        .collect();
    let is_joined = |network: &&Network| {
        joined.contains(&network.id) || network.containers.iter().any(|other| other.node_id == node)
    };
    state
        .networks()
        .filter(is_joined)
        .filter_map(|network| node_view(state, network, node))
        .collect()
}

fn node_view(state: &State, network: &Network, node: NodeId) -> Option<NodeNetwork> {
    let peer = |(id, gateway): (&NodeId, &Ipv4Addr)| {
        Some(NetworkPeer {
            node_id: *id,
            node_address: state.node(*id)?.address.clone(),
            gateway: *gateway,
        })
    };
    let others = network.gateways.iter().filter(|(id, _)| **id != node);
    Some(NodeNetwork {
        id: network.id,
        name: network.spec.name.clone(),
        number: network.number,
        subnet: network.subnet,
        gateway: *network.gateways.get(&node)?,
        node_address: state.node(node)?.address.clone(),
        internal: network.spec.internal,
        encrypted: network.spec.encrypted,
        mtu: network.spec.mtu.unwrap_or(MTU),
        peers: others.filter_map(peer).collect(),
        containers: network
            .containers
            .iter()
            .filter(|other| other.node_id == node)
            .cloned()
            .collect(),
    })
}

/// Returns the services of a network and their tasks, in order of id. Tasks on nodes that are
/// `down` take no connections, unless the service has no others.
#[must_use]
pub fn services(state: &State, network: NetworkId, down: &BTreeSet<NodeId>) -> Vec<NetworkService> {
    let containers = state.network(network).map(|network| &network.containers);
    let name = state.network(network).map(|network| &network.spec.name);
    let full = name.map_or_else(BTreeSet::new, |name| full_names(state, name));
    let containers = containers.into_iter().flatten();
    let mut services: BTreeMap<ServiceId, NetworkService> = containers
        .map(|other| container_view(network, other, &full))
        .map(|sent| (sent.service_id, sent))
        .collect();
    for (address, holder) in state.addresses.of(network) {
        let (AddressHolder::Service(id) | AddressHolder::Task(id, _)) = holder else {
            continue;
        };
        let service = services.entry(id).or_insert_with(|| {
            let known = state.service(id);
            NetworkService {
                network_id: network,
                service_id: id,
                names: (known.zip(name))
                    .map_or(Vec::new(), |(service, name)| names(service, name, &full)),
                stack: known
                    .and_then(|service| service.spec.name_in_stack())
                    .map_or_else(String::new, |(stack, _)| stack.to_ascii_lowercase()),
                virtual_address: None,
                tasks: Vec::new(),
                member_names: member_names(state, id),
                has_fixed_address: known
                    .zip(name)
                    .is_some_and(|(service, name)| service.spec.fixed_address(name).is_some()),
                awaits_successor: false,
            }
        });
        match holder {
            AddressHolder::Task(_, task) => {
                let sent = state
                    .task(task)
                    .and_then(|task| task_view(state, task, address, down));
                service.tasks.extend(sent);
            }
            AddressHolder::Service(_) => service.virtual_address = Some(address),
            AddressHolder::Gateway
            | AddressHolder::Node(_)
            | AddressHolder::Container(_)
            | AddressHolder::Reserved => {}
        }
    }
    for service in services.values_mut() {
        service.tasks.sort_by_key(|task| task.task_id);
        let has_roles = service.tasks.iter().any(|task| task.role.is_some());
        if has_roles {
            follow_primary(state, service);
        }
        if service.tasks.iter().any(|task| task.is_ready) {
            continue;
        }
        service.awaits_successor = service.virtual_address.is_some()
            && successors::is_awaited(state, service.service_id, down);
        if !has_roles {
            for task in &mut service.tasks {
                task.is_ready = state.task(task.task_id).is_some_and(stands_in);
            }
        }
    }
    let services = services.into_values();
    services.map(|service| avoiding(service, down)).collect()
}

fn follow_primary(state: &State, service: &mut NetworkService) {
    let primary = members::primary(state, service.service_id);
    for sent in service.tasks.iter_mut().filter(|sent| sent.is_ready) {
        sent.is_ready = state
            .task(sent.task_id)
            .is_some_and(|task| members::gets_traffic(task, primary));
        if sent.is_ready {
            sent.role = primary.map(|_| MemberRole::Primary);
        } else if sent.presence == Presence::Active {
            sent.role = Some(MemberRole::Standby);
        }
    }
}

fn member_names(state: &State, service: ServiceId) -> Vec<String> {
    if !state
        .service(service)
        .is_some_and(|service| is_member(&service.spec.task.container))
    {
        return Vec::new();
    }
    let wanted = state
        .tasks_of_service(service)
        .filter(|task| task.desired <= DesiredState::Running);
    let names = wanted.filter_map(|task| task_names(state, task).pop());
    names
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Returns whether the task takes connections while no task of its service is ready.
fn stands_in(task: &Task) -> bool {
    let spec = &task.template.spec;
    spec.has_compose_semantics
        && spec.container.checks.is_empty()
        && task.is_active()
        && task.status.state == TaskState::Starting
}

/// Sends no new connections to the tasks on these nodes, unless the service has no other ready task.
#[must_use]
pub fn avoiding(mut service: NetworkService, nodes: &BTreeSet<NodeId>) -> NetworkService {
    let is_avoided = |task: &NetworkTask| nodes.contains(&task.node_id);
    let mut ready = service.tasks.iter().filter(|task| task.is_ready);
    if !ready.all(is_avoided) {
        let avoided = service.tasks.iter_mut().filter(|task| is_avoided(task));
        avoided.for_each(|task| task.is_ready = false);
    }
    service
}

/// Returns a service that consists of the container alone.
fn container_view(
    network: NetworkId,
    other: &AttachedContainer,
    full: &BTreeSet<String>,
) -> NetworkService {
    let AttachedContainer {
        task_id,
        node_id,
        address,
        container,
    } = other;
    let name = container.name.to_ascii_lowercase();
    let own = Some(name).filter(|name| !full.contains(name));
    let aliases = container
        .aliases
        .iter()
        .map(|alias| alias.to_ascii_lowercase());
    let names: BTreeSet<String> = own.into_iter().chain(aliases).collect();
    NetworkService {
        network_id: network,
        service_id: ServiceId::from_bits(task_id.bits()),
        names: names.into_iter().collect(),
        virtual_address: None,
        stack: String::new(),
        tasks: vec![NetworkTask {
            task_id: *task_id,
            node_id: *node_id,
            address: *address,
            is_ready: true,
            presence: Presence::Active,
            names: Vec::new(),
            keep_for: Duration::ZERO,
            is_member: false,
            role: None,
        }],
        member_names: Vec::new(),
        has_fixed_address: false,
        awaits_successor: false,
    }
}

fn task_view(
    state: &State,
    task: &Task,
    address: Ipv4Addr,
    down: &BTreeSet<NodeId>,
) -> Option<NetworkTask> {
    let node_id = task.node_id?;
    let presence = if down.contains(&node_id) {
        Presence::NodeDown
    } else if task.is_active() {
        Presence::Active
    } else {
        Presence::Stopping
    };
    // Until a successor runs, this includes tasks that would not be kept beside one.
    let may_return = presence == Presence::NodeDown
        && task.is_active()
        && task.template.spec.on_isolation != OnIsolation::Stop;
    Some(NetworkTask {
        task_id: task.id,
        node_id,
        address,
        is_ready: serving(task).is_some()
            && !crate::services::predicates::has_serving_successor(state, task, down),
        presence,
        keep_for: if may_return {
            crate::cluster::lease_timing::keep_for(state)
        } else {
            Duration::ZERO
        },
        names: task_names(state, task),
        is_member: is_member(&task.template.spec.container),
        role: members::has_primary_check(task).then_some(MemberRole::Unready),
    })
}

fn is_member(container: &ContainerSpec) -> bool {
    let has_own_name = container
        .hostname
        .as_ref()
        .is_some_and(|name| name.contains("{{"));
    has_own_name && container.mounts.iter().any(|mount| mount.is_exclusive())
}

/// Returns the name of the task's container and its host name, in lower case.
fn task_names(state: &State, task: &Task) -> Vec<String> {
    let hostname = match (
        &task.template.spec.container.hostname,
        docker_hostname(task),
    ) {
        (Some(own), _) => super::with_values(state, task, |values| values.fill(own).into_owned()),
        (None, Some(of_docker)) => of_docker.to_owned(),
        (None, None) => ContainerSpec::default_hostname(task.id),
    };
    let mut names = vec![format!("{}.{}", task.name(), task.id), hostname];
    names
        .iter_mut()
        .for_each(|name| name.make_ascii_lowercase());
    names
}

/// Returns the default host name of a container of Docker Engine.
fn docker_hostname(task: &Task) -> Option<&str> {
    let id = task.status.container_id.as_deref();
    id.filter(|id| id.len() == DOCKER_ID_CHARS)?
        .get(..DOCKER_HOSTNAME_CHARS)
}

/// Returns the names that stand for the service in the network, in lower case. A service of a stack
/// also has its name without the stack's, alone and followed by the stack: `shop_web`, `web` and
/// `web.shop`. It does not get a short name that another service has in `full`.
fn names(service: &Service, network: &str, full: &BTreeSet<String>) -> Vec<String> {
    let spec = &service.spec;
    let mut names = vec![spec.name.clone()];
    let aliases = attachment_of(service, network).map(|attachment| &attachment.aliases);
    let aliases = aliases.into_iter().flatten();
    names.extend(aliases.filter(|alias| !spec.is_short_name(alias)).cloned());
    if let Some((stack, short)) = spec.name_in_stack() {
        let others = [short.to_owned(), format!("{short}.{stack}")].into_iter();
        names.extend(others.filter(|name| !full.contains(&name.to_ascii_lowercase())));
    }
    let mut known = BTreeSet::new();
    names
        .iter_mut()
        .for_each(|name| name.make_ascii_lowercase());
    names.retain(|name| known.insert(name.clone()));
    names
}

/// Returns the names and aliases in the network that users have given, in lower case.
fn full_names(state: &State, network: &str) -> BTreeSet<String> {
    let in_network = state
        .services()
        .filter_map(|service| Some((&service.spec, attachment_of(service, network)?)));
    let containers = state.network_named(network).into_iter();
    let aliases = containers
        .flat_map(|network| &network.containers)
        .flat_map(|other| &other.container.aliases);
    in_network
        .flat_map(|(spec, attachment)| reserved_names(spec, attachment, true))
        .chain(aliases)
        .map(|name| name.to_ascii_lowercase())
        .collect()
}

/// Returns the networks of a task with everything that its container needs.
pub(super) fn assigned(state: &State, task: &Task) -> Vec<AssignedNetwork> {
    let assigned = |at: &NetworkAddress| {
        let network = state.network(at.network_id)?;
        Some(AssignedNetwork {
            id: network.id,
            name: network.spec.name.clone(),
            subnet: network.subnet,
            address: at.address,
            gateway: *network.gateways.get(&task.node_id?)?,
            internal: network.spec.internal,
            mtu: network.spec.mtu.unwrap_or(MTU),
        })
    };
    task.addresses.iter().filter_map(assigned).collect()
}

/// Returns the part of a service that the nodes of its networks receive.
pub(crate) fn service_network_part(service: &Service) -> Option<impl PartialEq> {
    let networks = &service.spec.task.networks;
    let addresses = &service.virtual_addresses;
    let fixed_addresses: Vec<_> = networks
        .iter()
        .map(|attachment| service.spec.fixed_address(&attachment.network))
        .collect();
    let is_in_any = !networks.is_empty() || !addresses.is_empty();
    is_in_any.then(|| {
        (
            &**networks,
            &**addresses,
            service.spec.labels.get(STACK_LABEL),
            fixed_addresses,
        )
    })
}

/// Returns the part of a task that the nodes of its networks receive.
pub(crate) fn task_network_part(task: &Task) -> Option<impl PartialEq> {
    let is_visible = !task.addresses.is_empty() && task.holds_resources();
    is_visible.then(|| {
        (
            &*task.addresses,
            serving(task).is_some(),
            task.is_active(),
            stands_in(task),
            members::claim(task),
            docker_hostname(task),
        )
    })
}
