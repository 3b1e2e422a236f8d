//! Converts containers in Docker's form to what Compose would have made, and describes those of other nodes.

use std::{collections::BTreeMap, mem};

use muster_types::{
    id::{NetworkId, TaskId},
    network::ethernet_address,
    project_containers::{
        ComposeIdentity, ContainerHealth, ProjectContainer, ProjectView, RemoteContainer,
    },
};
use serde_json::{Map, Value, json};

use crate::{cluster::NO_TIME, value};

/// Labels of a container with the ids of its task and of its node.
pub(crate) const TASK_LABEL: &str = "muster.task";
pub(crate) const NODE_LABEL: &str = "muster.node";

/// Returns the name that clients see.
pub(super) fn name(container: &ProjectContainer) -> &str {
    if container.has_name {
        &container.identity.name
    } else {
        &container.engine_name
    }
}

/// Returns Compose's labels. `config-hash` is left out on purpose: Docker Compose manages only containers that have it.
pub(crate) fn compose_labels(identity: &ComposeIdentity) -> BTreeMap<String, String> {
    let one_off = if identity.is_one_off { "True" } else { "False" };
    let labels = [
        ("project", identity.project.clone()),
        ("service", identity.service.clone()),
        ("container-number", identity.number.to_string()),
        ("oneoff", one_off.to_owned()),
    ];
    labels
        .into_iter()
        .map(|(key, value)| (format!("com.docker.compose.{key}"), value))
        .collect()
}

/// Returns the labels of a container on another node.
pub(crate) fn remote_labels(
    task: TaskId,
    container: &ProjectContainer,
    remote: &RemoteContainer,
) -> BTreeMap<String, String> {
    let mut labels = remote.labels.clone();
    let of_swarm = [
        ("task", String::new()),
        ("task.id", task.to_string()),
        ("task.name", container.engine_name.clone()),
        ("node.id", remote.node_id.to_string()),
        ("service.name", container.service_name.clone()),
    ];
    labels.extend(of_swarm.map(|(key, value)| (format!("com.docker.swarm.{key}"), value)));
    labels.extend(compose_labels(&container.identity));
    labels
}

/// Returns the task of this node that has a container with these labels, if it belongs to a project.
pub(crate) fn local_task<'v>(
    view: &'v ProjectView,
    labels: &Value,
) -> Option<&'v ProjectContainer> {
    let task: TaskId = labels[TASK_LABEL].as_str()?.parse().ok()?;
    let container = view.containers.get(&task)?;
    container.remote.is_none().then_some(container)
}

/// Returns the entries of an object of strings, such as labels.
pub(crate) fn strings(object: &Value) -> BTreeMap<String, String> {
    let entries = object.as_object().into_iter().flatten();
    entries
        .map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()))
        .collect()
}

/// Returns the name and the id of the cluster's network, if Docker Engine has a network of this name for it.
pub(crate) fn cluster_network(engine_name: &str) -> Option<(&str, NetworkId)> {
    let (name, id) = engine_name.rsplit_once('.')?;
    Some((name, id.parse().ok()?))
}

pub(crate) fn add_compose_labels(labels: &mut Value, identity: &ComposeIdentity) {
    for (key, value) in compose_labels(identity) {
        labels[key] = value.into();
    }
}

/// Converts an entry of the engine's list.
pub(super) fn convert_listed(view: &ProjectView, shown: &mut Value) {
    rename_networks(shown);
    let is_running = shown["State"] == "running";
    let Some(container) = local_task(view, &shown["Labels"]) else {
        return;
    };
    // Compose would have removed the stopped containers of earlier tasks.
    if !container.has_name && !is_running {
        return;
    }
    shown["Names"] = json!([format!("/{}", name(container))]);
    add_compose_labels(&mut shown["Labels"], &container.identity);
    if is_running {
        add_listed_ports(shown, &container.identity);
        add_shared_networks(view, container, shown);
        add_listed_health(shown, container.health);
    }
}

/// Converts the engine's description of one container.
pub(super) fn convert_inspected(view: &ProjectView, shown: &mut Value) {
    rename_networks(shown);
    let is_running = shown["State"]["Running"] == true;
    let Some(container) = local_task(view, &shown["Config"]["Labels"]) else {
        return;
    };
    if !container.has_name && !is_running {
        return;
    }
    shown["Name"] = format!("/{}", name(container)).into();
    add_compose_labels(&mut shown["Config"]["Labels"], &container.identity);
    add_inspected_ports(shown, &container.identity, is_running);
    if is_running {
        add_shared_networks(view, container, shown);
        add_inspected_health(shown, container.health);
    }
}

/// Gives Compose's names to the `Containers` of a network.
pub(crate) fn rename_members(view: &ProjectView, members: &mut Value) {
    for container in view.containers.values() {
        let id = container.api_id().unwrap_or_default();
        if let Some(Value::Object(member)) = members.get_mut(&id) {
            member.insert("Name".to_owned(), name(container).into());
        }
    }
}

pub(super) fn listed_remote(
    view: &ProjectView,
    task: TaskId,
    container: &ProjectContainer,
    remote: &RemoteContainer,
) -> Value {
    let networks = networks(view, container);
    let mut shown = json!({
        "Id": container.api_id(),
        "Names": [format!("/{}", name(container))],
        "Image": remote.image,
        "ImageID": "",
        "Command": "",
        "Created": remote.created_at.millis() / 1000,
        "Ports": [],
        "Labels": remote_labels(task, container, remote),
        "State": "running",
        "Status": format!("Up on {}", remote.node_name),
        "HostConfig": {"NetworkMode": networks.keys().next()},
        "NetworkSettings": {"Networks": networks},
        "Mounts": [],
    });
    add_listed_ports(&mut shown, &container.identity);
    add_listed_health(&mut shown, container.health);
    shown
}

/// The field `Node` is left out, because nginx-proxy would send requests to a published port of that node.
pub(super) fn inspected_remote(
    view: &ProjectView,
    task: TaskId,
    container: &ProjectContainer,
    remote: &RemoteContainer,
) -> Value {
    let networks = networks(view, container);
    let mut shown = json!({
        "Id": container.api_id(),
        "Created": value::time(remote.created_at),
        "Path": "",
        "Args": [],
        "State": {
            "Status": "running",
            "Running": true,
            "Paused": false,
            "Restarting": false,
            "OOMKilled": false,
            "Dead": false,
            "Pid": 0,
            "ExitCode": 0,
            "Error": "",
            "StartedAt": value::time(remote.created_at),
            "FinishedAt": NO_TIME,
        },
        "Image": remote.image,
        "Name": format!("/{}", name(container)),
        "RestartCount": 0,
        "Platform": "linux",
        "HostConfig": {
            "NetworkMode": networks.keys().next(),
            "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},
            "LogConfig": {"Type": "none", "Config": {}},
        },
        "Mounts": [],
        "Config": {
            "Hostname": remote.hostname,
            "Tty": false,
            "Env": remote.env,
            "Image": remote.image,
            "Labels": remote_labels(task, container, remote),
        },
        "NetworkSettings": {"Ports": {}, "Networks": networks},
    });
    add_inspected_ports(&mut shown, &container.identity, true);
    add_inspected_health(&mut shown, container.health);
    shown
}

/// Replaces the names and ids of Docker Engine's networks with those of the cluster's, which `/networks` lists.
fn rename_networks(shown: &mut Value) {
    if let Some(Value::Object(networks)) = shown.pointer_mut("/NetworkSettings/Networks") {
        for (mut key, mut endpoint) in mem::take(networks) {
            if let Some((name, id)) = cluster_network(&key)
                && endpoint.is_object()
            {
                endpoint["NetworkID"] = id.to_string().into();
                key = name.to_owned();
            }
            networks.insert(key, endpoint);
        }
    }
    if let Some(Value::String(mode)) = shown.pointer_mut("/HostConfig/NetworkMode")
        && let Some(length) = cluster_network(mode).map(|(name, _)| name.len())
    {
        mode.truncate(length);
    }
}

fn networks(view: &ProjectView, container: &ProjectContainer) -> Map<String, Value> {
    let mut networks = Map::new();
    for (id, address) in &container.addresses {
        let Some(network) = view.networks.get(id) else {
            continue;
        };
        let digits = ethernet_address(*address).map(|byte| format!("{byte:02x}"));
        let endpoint = json!({
            "NetworkID": id.to_string(),
            "EndpointID": "",
            "IPAddress": address.to_string(),
            "IPPrefixLen": network.subnet.prefix(),
            "Gateway": network.gateway.to_string(),
            "MacAddress": digits.join(":"),
            "Aliases": [container.identity.name, container.identity.service],
        });
        networks.insert(network.name.clone(), endpoint);
    }
    networks
}

/// Gives a sidecar the networks that it shares. The embedded engine reports it as if it were in the host's network.
fn add_shared_networks(view: &ProjectView, container: &ProjectContainer, shown: &mut Value) {
    if shown["HostConfig"]["NetworkMode"] != "host" {
        return;
    }
    let networks = networks(view, container);
    if let Some(first) = networks.keys().next().cloned() {
        shown["HostConfig"]["NetworkMode"] = first.into();
        shown["NetworkSettings"]["Networks"] = networks.into();
    }
}

/// Returns the number and the protocol of each exposed port.
fn exposed_ports(identity: &ComposeIdentity) -> Vec<(u16, String)> {
    let mut ports = Vec::new();
    for range in &identity.exposed_ports {
        let numbers = range.first..=range.last;
        ports.extend(numbers.map(|number| (number, range.protocol.to_string())));
    }
    ports
}

fn host_ip(ip: Option<std::net::IpAddr>) -> String {
    ip.map_or_else(|| "0.0.0.0".to_owned(), |ip| ip.to_string())
}

fn add_listed_ports(shown: &mut Value, identity: &ComposeIdentity) {
    let mut ports: BTreeMap<(u64, String), Vec<Value>> = BTreeMap::new();
    for (number, protocol) in exposed_ports(identity) {
        ports.insert((number.into(), protocol), Vec::new());
    }
    let of_engine = shown["Ports"].as_array().cloned().unwrap_or_default();
    let of_ingress = identity.published_ports.iter().map(|port| {
        json!({
            "IP": host_ip(port.host_ip),
            "PrivatePort": port.target,
            "PublicPort": port.published,
            "Type": port.protocol.to_string(),
        })
    });
    for port in of_engine.into_iter().chain(of_ingress) {
        let number = port["PrivatePort"].as_u64().unwrap_or_default();
        let protocol = port["Type"].as_str().unwrap_or_default().to_owned();
        let bindings = ports.entry((number, protocol)).or_default();
        if !port["PublicPort"].is_null() {
            bindings.push(port);
        }
    }
    let mut listed = Vec::new();
    for ((number, protocol), bindings) in ports {
        if bindings.is_empty() {
            listed.push(json!({"PrivatePort": number, "Type": protocol}));
        }
        listed.extend(bindings);
    }
    shown["Ports"] = listed.into();
}

fn add_inspected_ports(shown: &mut Value, identity: &ComposeIdentity, is_running: bool) {
    for (number, protocol) in exposed_ports(identity) {
        let key = format!("{number}/{protocol}");
        shown["Config"]["ExposedPorts"][&key] = json!({});
        if is_running && shown["NetworkSettings"]["Ports"].get(&key).is_none() {
            shown["NetworkSettings"]["Ports"][&key] = Value::Null;
        }
    }
    for port in &identity.published_ports {
        let key = format!("{}/{}", port.target, port.protocol);
        let binding =
            json!({"HostIp": host_ip(port.host_ip), "HostPort": port.published.to_string()});
        if is_running {
            append(
                &mut shown["NetworkSettings"]["Ports"][&key],
                binding.clone(),
            );
        }
        append(&mut shown["HostConfig"]["PortBindings"][&key], binding);
    }
}

fn append(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        other => *other = json!([item]),
    }
}

/// The agent runs the health checks, so Docker Engine reports none.
fn add_listed_health(shown: &mut Value, health: Option<ContainerHealth>) {
    let Some(health) = health else {
        return;
    };
    let reported = shown["Health"]["Status"].as_str();
    if reported.is_some_and(|status| status != "none") {
        return;
    }
    let prefix = match health {
        ContainerHealth::Starting => "health: ",
        ContainerHealth::Healthy | ContainerHealth::Unhealthy => "",
    };
    let status = shown["Status"].as_str().unwrap_or_default();
    let status = format!("{status} ({prefix}{})", health.as_str());
    shown["Status"] = status.into();
    shown["Health"] = json!({"Status": health.as_str(), "FailingStreak": 0});
}

fn add_inspected_health(shown: &mut Value, health: Option<ContainerHealth>) {
    if let Some(health) = health
        && shown["State"]["Health"].is_null()
    {
        shown["State"]["Health"] =
            json!({"Status": health.as_str(), "FailingStreak": 0, "Log": []});
    }
}
