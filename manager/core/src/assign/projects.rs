//! Each node's view of the Compose projects, for its Docker API.
//!
//! Under Compose, a proxy finds all containers in its networks through Docker's socket. The view therefore includes
//! the tasks of other nodes that run in the node's networks. It has their variables only where a stack has declared
//! that it reads them, by a mount of the socket with full access.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use muster_types::{
    container::ContainerSpec,
    endpoint::PublishMode,
    health::HealthPolicy,
    id::{NetworkId, NodeId},
    mount::ApiSocket,
    project_containers::{
        CONTAINER_NAME_LABEL, ComposeIdentity, ContainerHealth, IMAGE_HEALTH_LABEL, JoinedNetwork,
        ProjectContainer, ProjectView, RemoteContainer, SERVICE_KEY_LABEL, StopSettings,
    },
    restart::RestartCondition,
    runs::ServiceRole,
    service::Service,
    stack::owner,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};

use super::networks;
use crate::{services::predicates::with_values, state::State};

/// Number of characters of a task's id in the name of a single run. Compose's suffix has as many.
const RUN_SUFFIX_CHARS: usize = 12;

/// `down` holds the nodes whose lease has expired.
#[must_use]
pub fn view(state: &State, node: NodeId, down: &BTreeSet<NodeId>) -> ProjectView {
    let mut view = ProjectView {
        node_id: Some(node),
        ..ProjectView::default()
    };
    for network in networks::of_node(state, node) {
        let joined = JoinedNetwork {
            name: network.name,
            subnet: network.subnet,
            gateway: network.gateway,
            internal: network.internal,
        };
        view.networks.insert(network.id, joined);
    }
    for task in state.tasks_of_node(node) {
        if let Some(container) = describe(state, &view, task) {
            view.containers.insert(task.id, container);
        } else {
            view.other_tasks.insert(task.id);
        }
    }
    add_remote_tasks(state, node, down, &mut view);
    leave_names_to_oldest_services(state, &mut view);
    view
}

/// Two projects can choose the same `container_name`. The later one must not get the commands for the earlier one.
/// A name of Compose's pattern stays with its own service, or an older project could take it with an update.
fn leave_names_to_oldest_services(state: &State, view: &mut ProjectView) {
    let mut claims = Vec::new();
    for (task, container) in &mut view.containers {
        let service = state
            .task(*task)
            .and_then(|task| state.service(task.service_id));
        if let Some(service) = service.filter(|_| container.has_name) {
            let identity = &container.identity;
            let prefix = format!("{}-{}-", identity.project, identity.service);
            let is_chosen = !identity.name.starts_with(&prefix);
            claims.push(((is_chosen, service.created_at, service.id), container));
        }
    }
    claims.sort_by_key(|(rank, _)| *rank);
    let mut taken = BTreeSet::new();
    for (_, container) in claims {
        container.has_name = taken.insert(container.identity.name.clone());
    }
}

/// Returns whether a network that is not attachable takes further containers of the node. It does if a project runs in
/// it there, because every network of Compose takes the containers of its host.
#[must_use]
pub fn opens_network(state: &State, network: NetworkId, node: NodeId) -> bool {
    let is_closed = state
        .network(network)
        .is_some_and(|known| !known.spec.attachable);
    let mut tasks = state.tasks_of_network(network);
    is_closed
        && tasks.any(|(_, task)| task.node_id == Some(node) && identity(state, task).is_some())
}

fn add_remote_tasks(state: &State, node: NodeId, down: &BTreeSet<NodeId>, view: &mut ProjectView) {
    let readable = networks_of_socket_users(state, node);
    let services = state.services();
    for service in services.filter(|service| service.spec.is_of_project()) {
        for task in reachable_tasks(state, service, down) {
            let Some(task_node) = task.node_id.filter(|task_node| *task_node != node) else {
                continue;
            };
            // Most tasks of a large cluster share no network with the node, and are not worth describing.
            let task_addresses = addresses(state, task);
            if !task_addresses
                .keys()
                .any(|id| view.networks.contains_key(id))
            {
                continue;
            }
            let Some(mut container) = describe(state, view, task) else {
                continue;
            };
            let has_env = container.addresses.keys().any(|id| readable.contains(id));
            container.remote = Some(remote(state, task, task_node, has_env));
            // Each node has the first container of a global service.
            container.has_name &= !service.spec.mode.is_global();
            // An image that the deployment could not read may have a health check.
            if task.status.state == TaskState::Starting {
                container.health = Some(ContainerHealth::Starting);
            }
            view.containers.insert(task.id, container);
        }
    }
}

/// Returns the running tasks of a service. Tasks on nodes that are down are left out, unless the service has no others:
/// the view's node may reach a node that the managers cannot.
fn reachable_tasks<'s>(
    state: &'s State,
    service: &Service,
    down: &BTreeSet<NodeId>,
) -> Vec<&'s Task> {
    let (on_live_nodes, on_lost_nodes): (Vec<&Task>, Vec<&Task>) = state
        .tasks_of_service(service.id)
        .filter(|task| task.desired == DesiredState::Running && is_running(task))
        .partition(|task| task.node_id.is_some_and(|node| is_up(state, node, down)));
    if on_live_nodes.is_empty() {
        on_lost_nodes
    } else {
        on_live_nodes
    }
}

/// A new leader has only the state's record of the nodes that its predecessor found down.
fn is_up(state: &State, node: NodeId, down: &BTreeSet<NodeId>) -> bool {
    !down.contains(&node) && state.node(node).is_some_and(|row| row.last_seen.is_none())
}

fn is_running(task: &Task) -> bool {
    task.status.container_id.is_some()
        && task.status.state >= TaskState::Starting
        && !task.status.state.is_final()
}

/// Returns the networks of the node's tasks that mount the socket with full access, and of the node's other tasks in
/// their stacks. A proxy often reads the socket through another service of its stack.
fn networks_of_socket_users(state: &State, node: NodeId) -> BTreeSet<NetworkId> {
    let tasks: Vec<&Task> = state
        .tasks_of_node(node)
        .filter(|task| task.is_active())
        .collect();
    let stacks: BTreeSet<&str> = tasks
        .iter()
        .filter(|task| mounts_full_socket(task))
        .filter_map(|task| stack_of(state, task))
        .collect();
    let mut networks = BTreeSet::new();
    for task in tasks {
        let is_in_stack = stack_of(state, task).is_some_and(|stack| stacks.contains(stack));
        if is_in_stack || mounts_full_socket(task) {
            networks.extend(task.addresses.iter().map(|at| at.network_id));
        }
    }
    networks
}

fn mounts_full_socket(task: &Task) -> bool {
    let mut mounts = task.template.spec.container.mounts.iter();
    mounts.any(|mount| mount.source.api_socket() == Some(ApiSocket::Full))
}

fn stack_of<'s>(state: &'s State, task: &Task) -> Option<&'s str> {
    owner(&state.service(task.service_id)?.spec.labels)
}

/// Returns `None` unless the task belongs to a project.
fn describe(state: &State, view: &ProjectView, task: &Task) -> Option<ProjectContainer> {
    let identity = identity(state, task)?;
    let spec = &task.template.spec;
    let is_always_replaced =
        spec.restart.condition == RestartCondition::Any && spec.has_compose_semantics;
    let mut addresses = addresses(state, task);
    addresses.retain(|network, _| view.networks.contains_key(network));
    Some(ProjectContainer {
        identity,
        has_name: name_holder(state, task).is_some_and(|holder| holder.id == task.id),
        engine_name: format!("{}.{}", task.name(), task.id),
        service_name: task.service_name.clone(),
        container_id: task.status.container_id.clone(),
        is_running: is_running(task),
        health: health(state, task),
        has_health_check: matches!(spec.container.health, HealthPolicy::Check(_)),
        addresses,
        restart: is_always_replaced.then(|| StopSettings {
            signal: spec.container.stop_signal.clone(),
            grace_period: spec.container.stop_grace_period,
        }),
        remote: None,
    })
}

fn identity(state: &State, task: &Task) -> Option<ComposeIdentity> {
    let own_service = state.service(task.service_id)?;
    let service = match own_service.spec.role {
        ServiceRole::Run { of, .. } => state.service(of)?,
        ServiceRole::Ordinary | ServiceRole::Held => own_service,
    };
    let spec = &service.spec;
    if !spec.is_of_project() {
        return None;
    }
    let project = owner(&spec.labels)?;
    let key = match spec.labels.get(SERVICE_KEY_LABEL) {
        Some(key) => key.as_str(),
        None => spec.name_in_stack()?.1,
    };
    let number = match task.slot {
        Slot::Number(number) => number,
        Slot::Node(_) => 1,
    };
    let is_one_off = service.id != own_service.id;
    let name = match spec.labels.get(CONTAINER_NAME_LABEL) {
        _ if is_one_off => format!(
            "{project}-{key}-run-{:.RUN_SUFFIX_CHARS$}",
            task.id.to_string()
        ),
        Some(name) if number == 1 => name.clone(),
        Some(_) | None => format!("{project}-{key}-{number}"),
    };
    let ports = own_service.ports.iter();
    Some(ComposeIdentity {
        name,
        project: project.to_owned(),
        service: key.to_owned(),
        number,
        is_one_off,
        exposed_ports: own_service.spec.exposed_ports(),
        published_ports: ports
            .filter(|port| port.mode == PublishMode::Ingress)
            .cloned()
            .collect(),
    })
}

/// Returns the task of the same slot that has the container's name: the newest one that is to run, or else the newest
/// one that has run.
fn name_holder<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    state
        .tasks_of_slot(task.service_id, task.slot)
        .filter(|other| other.status.container_id.is_some() && !other.status.removed)
        .max_by_key(|other| {
            let is_to_run = other.is_active() && other.desired == DesiredState::Running;
            let has_started = other.status.state >= TaskState::Starting;
            (
                is_to_run,
                is_to_run || has_started,
                other.created_at,
                other.id,
            )
        })
}

fn has_health_check(state: &State, task: &Task) -> bool {
    let container = &task.template.spec.container;
    match container.health {
        HealthPolicy::Check(_) => true,
        HealthPolicy::Disabled => false,
        // The label describes the image of the service's current spec.
        HealthPolicy::FromImage => state.service(task.service_id).is_some_and(|service| {
            let current = &service.spec.task.container;
            service.spec.labels.contains_key(IMAGE_HEALTH_LABEL)
                && current.image == container.image
                && current.pin == container.pin
        }),
    }
}

fn health(state: &State, task: &Task) -> Option<ContainerHealth> {
    let has_check =
        has_health_check(state, task) || task.template.spec.container.checks.ready.is_some();
    if !has_check || task.status.state.is_final() {
        None
    } else if task.status.state < TaskState::Running {
        Some(ContainerHealth::Starting)
    } else if task.status.is_ready() {
        Some(ContainerHealth::Healthy)
    } else {
        Some(ContainerHealth::Unhealthy)
    }
}

fn addresses(state: &State, task: &Task) -> BTreeMap<NetworkId, Ipv4Addr> {
    let holder = network_owner(state, task).unwrap_or(task);
    let addresses = holder.addresses.iter();
    addresses.map(|at| (at.network_id, at.address)).collect()
}

/// Returns the task whose network a sidecar shares.
fn network_owner<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let service = state.service_named(task.template.spec.network_owner()?)?;
    state
        .tasks_of_service(service.id)
        .filter(|other| other.node_id == task.node_id && other.slot.can_have_sidecars())
        .filter(|other| is_running(other))
        .min_by_key(|other| (other.created_at, other.id))
}

fn remote(state: &State, task: &Task, node_id: NodeId, has_env: bool) -> RemoteContainer {
    let written = &task.template.spec.container;
    let filled = with_values(state, task, |values| values.fill_container(written));
    let container = filled.as_ref().unwrap_or(written);
    let description = state
        .node(node_id)
        .and_then(|node| node.description.as_ref());
    let variables = container.env.iter();
    RemoteContainer {
        node_id,
        node_name: description.map_or_else(|| node_id.to_string(), |node| node.hostname.clone()),
        image: container.image.clone(),
        hostname: container
            .hostname
            .clone()
            .unwrap_or_else(|| ContainerSpec::default_hostname(task.id)),
        labels: container.labels.clone(),
        env: variables
            .filter(|variable| has_env && variable.contains('='))
            .cloned()
            .collect(),
        created_at: task.created_at,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        id::TaskId, network::NetworkAddress, node::Node, parse, service::STACK_LABEL,
    };

    use super::*;
    use crate::plan::schedule::fixture;

    fn project_service(container_name: Option<&str>) -> Service {
        let mut service = fixture::service(1);
        let spec = &mut service.spec;
        spec.name = "shop_web".to_owned();
        spec.task.has_compose_semantics = true;
        spec.labels
            .insert(STACK_LABEL.to_owned(), "shop".to_owned());
        if let Some(name) = container_name {
            spec.labels
                .insert(CONTAINER_NAME_LABEL.to_owned(), name.to_owned());
        }
        service.template = Arc::new(service.spec.template());
        service
    }

    fn task(number: u128, service: &Service, slot: u32, node: &Node) -> Task {
        let mut task = fixture::task(number, service, slot, node);
        task.status.container_id = Some(format!("container-{number}"));
        task
    }

    fn view_of(service: Service, node: &Node, tasks: Vec<Task>) -> ProjectView {
        let (mut state, _) = fixture::cluster([node.clone()], tasks);
        state.services.insert(service.id, service.into());
        view(&state, node.id, &BTreeSet::new())
    }

    #[test]
    fn the_first_replica_has_the_container_name_and_others_have_numbers() {
        let node = fixture::node(1);
        let service = project_service(Some("my-web"));
        let tasks = vec![task(1, &service, 1, &node), task(2, &service, 2, &node)];
        let view = view_of(service, &node, tasks);
        let holder = |name: &str| view.named(name).map(|(id, _)| id.bits());
        assert_eq!(holder("my-web"), Some(1));
        assert_eq!(holder("shop-web-2"), Some(2));
        assert_eq!(holder("shop-web-1"), None);
    }

    #[test]
    fn a_stopped_task_keeps_the_name_until_its_successor_is_to_run() {
        let node = fixture::node(1);
        let service = project_service(None);
        let mut stopped = task(1, &service, 1, &node);
        stopped.status.state = TaskState::Failed;
        let mut successor = task(2, &service, 1, &node);
        successor.status.state = TaskState::Ready;
        for (desired, holder) in [(DesiredState::Ready, 1), (DesiredState::Running, 2)] {
            successor.desired = desired;
            let tasks = vec![stopped.clone(), successor.clone()];
            let view = view_of(service.clone(), &node, tasks);
            let (id, _) = view.named("shop-web-1").expect("a task with the name");
            assert_eq!(id, TaskId::from_bits(holder));
        }
    }

    #[test]
    fn a_health_check_of_the_image_gives_a_container_its_health() {
        let node = fixture::node(1);
        for (has_label, state, expected) in [
            (true, TaskState::Starting, Some(ContainerHealth::Starting)),
            (true, TaskState::Running, Some(ContainerHealth::Healthy)),
            (false, TaskState::Starting, None),
        ] {
            let mut service = project_service(None);
            if has_label {
                let labels = &mut service.spec.labels;
                labels.insert(IMAGE_HEALTH_LABEL.to_owned(), "true".to_owned());
            }
            let mut replica = task(1, &service, 1, &node);
            replica.status.state = state;
            let view = view_of(service, &node, vec![replica]);
            assert_eq!(view.containers[&TaskId::from_bits(1)].health, expected);
        }
    }

    #[test]
    fn the_older_service_keeps_a_container_name() {
        let node = fixture::node(1);
        let older = project_service(Some("db"));
        let mut newer = older.clone();
        newer.id = fixture::service(2).id;
        let tasks = [task(1, &newer, 1, &node), task(2, &older, 1, &node)];
        let (mut state, _) = fixture::cluster([node.clone()], tasks);
        for service in [older, newer] {
            state.services.insert(service.id, service.into());
        }
        let view = view(&state, node.id, &BTreeSet::new());
        assert_eq!(view.named("db").map(|(id, _)| id.bits()), Some(2));
    }

    #[test]
    fn a_container_name_does_not_take_the_default_name_of_another_project() {
        let node = fixture::node(1);
        let older = project_service(Some("blog-web-1"));
        let mut newer = project_service(None);
        newer.id = fixture::service(2).id;
        newer.spec.name = "blog_web".to_owned();
        let labels = &mut newer.spec.labels;
        labels.insert(STACK_LABEL.to_owned(), "blog".to_owned());
        let tasks = [task(1, &older, 1, &node), task(2, &newer, 1, &node)];
        let (mut state, _) = fixture::cluster([node.clone()], tasks);
        for service in [older, newer] {
            state.services.insert(service.id, service.into());
        }
        let view = view(&state, node.id, &BTreeSet::new());
        assert_eq!(view.named("blog-web-1").map(|(id, _)| id.bits()), Some(2));
    }

    #[test]
    fn only_a_stack_with_the_full_socket_gets_variables_from_its_networks() {
        let node = fixture::node(1);
        let network_id = NetworkId::from_bits(7);
        for (path, is_readable) in [
            ("/var/run/docker.sock", true),
            (ApiSocket::READ_ONLY, false),
        ] {
            let mut service = project_service(None);
            let mount = parse::mount(&format!("type=bind,source={path},target=/docker.sock"));
            service
                .spec
                .task
                .container
                .mounts
                .push(mount.expect("a mount"));
            service.template = Arc::new(service.spec.template());
            let mut proxy = task(1, &service, 1, &node);
            let address = Ipv4Addr::new(10, 0, 0, 2);
            proxy.addresses.push(NetworkAddress {
                network_id,
                address,
            });
            let (state, _) = fixture::cluster([node.clone()], [proxy]);
            let networks = networks_of_socket_users(&state, node.id);
            assert_eq!(networks.contains(&network_id), is_readable, "{path}");
        }
    }

    #[test]
    fn tasks_of_other_stacks_and_tasks_without_a_shared_network_are_left_out() {
        let node = fixture::node(1);
        let service = project_service(None);
        let elsewhere = task(1, &service, 1, &fixture::node(2));
        let of_stack = task(2, &fixture::service(2), 1, &node);
        let view = view_of(service, &node, vec![elsewhere, of_stack]);
        assert_eq!(view.containers, BTreeMap::new());
        assert_eq!(view.other_tasks, BTreeSet::from([TaskId::from_bits(2)]));
    }
}
