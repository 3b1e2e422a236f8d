//! The tasks and containers in a network of the cluster.

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    container::api_container_id,
    id::{NodeId, TaskId},
    network::{Network, ethernet_address},
};
use serde_json::{Map, Value, json};

/// Returns whether a service, a task or a container is in the network.
pub(super) fn is_used(state: &State, network: &Network) -> bool {
    let name = network.spec.name.as_str();
    let mut services = state.services();
    !network.containers.is_empty()
        || state.tasks_of_network(network.id).next().is_some()
        || services.any(|service| service.spec.task.network_names().any(|used| used == name))
}

/// Returns the containers of one node in the network, by their ids.
pub(super) fn containers(state: &State, network: &Network, node: NodeId) -> Value {
    let prefix = network.subnet.prefix();
    let shown = |id: TaskId, name: &str, address: std::net::Ipv4Addr| {
        let digits = ethernet_address(address).map(|byte| format!("{byte:02x}"));
        json!({
            "Name": name,
            "EndpointID": id.to_string(),
            "MacAddress": digits.join(":"),
            "IPv4Address": format!("{address}/{prefix}"),
            "IPv6Address": "",
        })
    };
    let tasks = state
        .tasks_of_network(network.id)
        .filter_map(|(address, task)| {
            let container = task
                .status
                .container_id
                .as_deref()
                .map(api_container_id)
                .filter(|_| task.node_id == Some(node))?;
            let name = format!("{}.{}", task.name(), task.id);
            Some((container, shown(task.id, &name, address)))
        });
    let others = network
        .containers
        .iter()
        .filter(|other| other.node_id == node)
        .map(|other| {
            let container = &other.container;
            (
                container.id.clone(),
                shown(other.task_id, &container.name, other.address),
            )
        });
    Value::Object(tasks.chain(others).collect())
}

/// Returns the nodes that have an address in the network.
pub(super) fn peers(state: &State, network: &Network) -> Vec<Value> {
    let nodes = network.gateways.keys().filter_map(|id| state.node(*id));
    let peers = nodes.map(|node| {
        let host = node
            .address
            .rsplit_once(':')
            .map_or(&*node.address, |(host, _)| host);
        // Docker's command line 29 rejects the whole response if this is a host name.
        let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        json!({"Name": node.id.to_string(), "IP": ip.map(|ip| ip.to_string()).unwrap_or_default()})
    });
    peers.collect()
}

/// Returns the services in the network by name, with the addresses of their tasks.
pub(super) fn services(state: &State, services: Vec<v1::NetworkService>) -> Value {
    let services = services.into_iter().filter_map(|service| {
        let id = service.service_id.parse().ok()?;
        let name = state.service(id)?.spec.name.clone();
        let tasks = service.tasks.iter().map(|task| {
            let known = task.task_id.parse().ok().and_then(|id| state.task(id));
            let node = task.node_id.parse().ok().and_then(|id| state.node(id));
            let address = node.map_or("", |node| &*node.address);
            let name = known.map(|task| format!("{}.{}", task.name(), task.id));
            json!({
                "Name": name.unwrap_or_default(),
                "EndpointID": task.task_id,
                "EndpointIP": task.address,
                "Info": {"Host IP": address.rsplit_once(':').map_or(address, |(host, _)| host)},
            })
        });
        let shown = json!({
            "VIP": service.virtual_address.clone().unwrap_or_default(),
            "Ports": [],
            "LocalLBIndex": 0,
            "Tasks": tasks.collect::<Vec<_>>(),
        });
        Some((name, shown))
    });
    Value::Object(services.collect::<Map<_, _>>())
}
