//! The engine's part of the cluster's networks. The network process makes a bridge for each network.
//! The engine gets a network of its own that uses this bridge, and attaches containers to it.
//!
//! Names and addresses are the managers' choice. Containers never get a name from the engine, because
//! it would stand for the container of this host alone.

use super::Docker;
use std::{
    collections::{BTreeSet, HashMap},
    net::Ipv4Addr,
};

use bollard::{
    ClientVersion, Docker as Client,
    models::{
        ContainerInspectResponse, ContainerSummary, EndpointIpamConfig, EndpointSettings, Ipam,
        IpamConfig, NetworkConnectRequest, NetworkCreateRequest, NetworkInspect, NetworkingConfig,
    },
    query_parameters::{InspectNetworkOptions, ListContainersOptions, ListNetworksOptions},
};
use muster_network::plumbing::{confinement, remove_leftover_bridge};
use muster_types::{
    assignment::Assignment,
    id::NetworkId,
    network::{AssignedNetwork, ethernet_address},
};

use super::{failure, foreign, read_back};
use crate::executor::{Connection, ExecutorError, Identity, Result, labels};

/// States in which a container is or will be attached to its networks. Tasks that have finished are kept
/// for their logs and need no network.
const ATTACHED: [&str; 4] = ["created", "restarting", "running", "paused"];
/// Engine 25 and newer accept several networks at the creation of a container, each with an Ethernet address.
const SEVERAL_NETWORKS_SINCE: ClientVersion = ClientVersion {
    major_version: 1,
    minor_version: 44,
};
const LABEL_NETWORK: &str = "muster.network";
/// Marks a container's endpoint in an internal network. The bridge driver ignores it.
pub(super) const INTERNAL: &str = "muster.internal";

/// Name of the engine's network. It is the same for all nodes that share an engine.
pub(super) fn name(network: &AssignedNetwork) -> String {
    format!("{}.{}", network.name, network.id)
}

/// Returns the network of the cluster that the engine's network belongs to.
pub(super) fn network_of(name: &str) -> Option<NetworkId> {
    name.rsplit_once('.')?.1.parse().ok()
}

pub(super) fn requested_address(endpoint: &EndpointSettings) -> Option<Ipv4Addr> {
    let requested = endpoint.ipam_config.as_ref()?.ipv4_address.as_ref()?;
    requested.parse().ok()
}

/// Makes the engine's networks for containers, if they do not exist.
pub(super) async fn ensure(
    docker: &Docker,
    client: &Client,
    networks: &[AssignedNetwork],
) -> Result<()> {
    let identity = &docker.options.identity;
    for network in networks {
        let _making = docker.making_networks.lock().await;
        let request = request(identity, network);
        match found(client, network).await? {
            Some(found) if !is_outdated(&found) => {
                read_back::network(&request, &found)?;
                continue;
            }
            Some(_)
                if !containers(client, &name(network), &ATTACHED)
                    .await?
                    .is_empty() =>
            {
                continue;
            }
            Some(_) => {
                let removed = client.remove_network(&name(network)).await;
                removed.map_err(failure::of_engine)?;
            }
            None => {}
        }
        let created = client.create_network(request.clone()).await;
        // Another node that shares this engine may have been faster.
        match (found(client, network).await?, created) {
            (Some(found), _) => read_back::network(&request, &found)?,
            (None, Err(error)) => return Err(rejected(network, error)),
            (None, Ok(_)) => {
                return Err(ExecutorError::Failed(format!(
                    "Docker Engine's network {} was removed right after its creation; keep it on \
                     this host",
                    request.name
                )));
            }
        }
    }
    Ok(())
}

async fn found(client: &Client, network: &AssignedNetwork) -> Result<Option<NetworkInspect>> {
    let options = None::<InspectNetworkOptions>;
    match client.inspect_network(&name(network), options).await {
        Ok(found) => Ok(Some(found)),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(failure::of_engine(error)),
    }
}

/// Returns whether the engine would give containers a gateway that this host no longer is. A node
/// can get another address when it comes back to a network.
fn is_outdated(found: &NetworkInspect) -> bool {
    let ipam = found.ipam.as_ref().and_then(|ipam| ipam.config.as_ref());
    let mut gateways = ipam.into_iter().flatten().filter_map(|config| {
        let gateway = config.gateway.as_ref()?;
        gateway.parse::<Ipv4Addr>().ok()
    });
    // Nodes that share the host share the engine's network.
    gateways.any(|gateway| !muster_network::is_of_this_host(gateway.into()))
}

fn rejected(network: &AssignedNetwork, error: bollard::errors::Error) -> ExecutorError {
    let AssignedNetwork { name, subnet, .. } = network;
    match failure::of_engine(error) {
        away @ ExecutorError::Unavailable(_) => away,
        // Its own chains are gone, for example after `nft flush ruleset`.
        other if other.to_string().to_lowercase().contains("iptables") => {
            ExecutorError::Failed(format!(
                "Docker Engine cannot set up its nftables rules for network {name}: {other}; \
                 restart Docker Engine, which makes missing rules again"
            ))
        }
        other => ExecutorError::Failed(format!(
            "Docker Engine rejects network {name} with {subnet}: {other}; find the network in the way with \
             `docker network ls` and remove it, or create {name} with another --subnet, or ipam in the \
             Compose file"
        )),
    }
}

fn request(identity: &Identity, network: &AssignedNetwork) -> NetworkCreateRequest {
    let option = |key: &str, value: String| (format!("com.docker.network.{key}"), value);
    let options = [
        option("bridge.name", muster_network::bridge(network.id)),
        option("driver.mtu", network.mtu.to_string()),
    ];
    let labels = [
        (labels::CLUSTER, identity.cluster_id.to_string()),
        (LABEL_NETWORK, network.id.to_string()),
    ];
    let config = IpamConfig {
        subnet: Some(network.subnet.to_string()),
        // The engine must not choose addresses, because each host would choose the same.
        ip_range: Some(format!("{}/32", network.gateway)),
        gateway: Some(network.gateway.to_string()),
        ..IpamConfig::default()
    };
    NetworkCreateRequest {
        name: name(network),
        driver: Some("bridge".to_owned()),
        internal: Some(network.internal),
        ipam: Some(Ipam {
            config: Some(vec![config]),
            ..Ipam::default()
        }),
        options: Some(HashMap::from(options)),
        labels: Some(HashMap::from(
            labels.map(|(key, value)| (key.to_owned(), value)),
        )),
        ..NetworkCreateRequest::default()
    }
}

/// Returns the Ethernet address that other hosts expect, in the engine's form.
pub(super) fn mac_address(address: Ipv4Addr) -> String {
    let bytes = ethernet_address(address).map(|byte| format!("{byte:02x}"));
    bytes.join(":")
}

pub(super) fn endpoint(network: &AssignedNetwork) -> EndpointSettings {
    EndpointSettings {
        ipam_config: Some(EndpointIpamConfig {
            ipv4_address: Some(network.address.to_string()),
            ..EndpointIpamConfig::default()
        }),
        // Engines before 25 ignore it, and choose the same one by themselves.
        mac_address: Some(mac_address(network.address)),
        driver_opts: network
            .internal
            .then(|| HashMap::from([(INTERNAL.to_owned(), "true".to_owned())])),
        ..EndpointSettings::default()
    }
}

/// Returns the networks with which the container is created: as many as the engine accepts. Engines 28.0 to 29.2
/// ignore the Ethernet address for a network that is connected later.
pub(super) fn at_creation(assignment: &Assignment, api: ClientVersion) -> Option<NetworkingConfig> {
    if assignment.is_confined && is_on_default_bridge(assignment) {
        let endpoint = EndpointSettings {
            mac_address: Some(confinement::ethernet_address(assignment.task_id)),
            ..EndpointSettings::default()
        };
        return Some(NetworkingConfig {
            endpoints_config: Some(HashMap::from([("bridge".to_owned(), endpoint)])),
        });
    }
    let count = if api >= SEVERAL_NETWORKS_SINCE {
        usize::MAX
    } else {
        1
    };
    let networks = assignment.networks.iter().take(count);
    let endpoints = networks.map(|network| (name(network), endpoint(network)));
    (!assignment.networks.is_empty()).then(|| NetworkingConfig {
        endpoints_config: Some(endpoints.collect()),
    })
}

pub(super) fn is_on_default_bridge(assignment: &Assignment) -> bool {
    assignment.networks.is_empty() && assignment.template.spec.container.has_own_network()
}

/// On the default bridge, only its Ethernet address distinguishes a confined task from other containers.
pub(super) fn check_confinement(assignment: &Assignment, api: ClientVersion) -> Result<()> {
    if is_on_default_bridge(assignment) && api < SEVERAL_NETWORKS_SINCE {
        return Err(ExecutorError::Rejected(
            "it is in no network, and Docker Engine is older than version 25".to_owned(),
        ));
    }
    Ok(())
}

/// Attaches a container to the networks that it is not in yet. An earlier attempt may have got part
/// of the way.
pub(super) async fn connect_others(
    client: &Client,
    assignment: &Assignment,
    container: &str,
    found: ContainerInspectResponse,
) -> Result<()> {
    let attached = found
        .network_settings
        .and_then(|settings| settings.networks);
    let attached = attached.unwrap_or_default();
    let all = assignment.networks.iter();
    for network in all.filter(|network| !attached.contains_key(&name(network))) {
        let request = NetworkConnectRequest {
            container: container.to_owned(),
            endpoint_config: Some(endpoint(network)),
        };
        let connected = client.connect_network(&name(network), request).await;
        connected.map_err(failure::of_create)?;
    }
    Ok(())
}

/// Removes this cluster's networks from the engine, except for `kept`. Disconnects the containers that
/// users had connected through this node, except for `connected`. Fails if others still use a network.
pub(super) async fn keep(
    client: &Client,
    identity: &Identity,
    kept: &BTreeSet<NetworkId>,
    connected: &BTreeSet<Connection>,
) -> Result<()> {
    let label = format!("{}={}", labels::CLUSTER, identity.cluster_id);
    let options = ListNetworksOptions {
        filters: Some(HashMap::from([("label".to_owned(), vec![label])])),
    };
    let listed = client.list_networks(Some(options)).await;
    let mut in_use = None;
    for network in listed.map_err(failure::of_engine)? {
        let labels = network.labels.unwrap_or_default();
        let id: Option<NetworkId> = labels.get(LABEL_NETWORK).and_then(|id| id.parse().ok());
        let (Some(id), Some(name)) = (id, network.name) else {
            continue;
        };
        // The engine connects stopped containers again when they start.
        for container in containers(client, &name, &[]).await? {
            let is_task = super::ownership::is_listed_as_task(&container);
            let place = (id, container.id.unwrap_or_default());
            if !is_task && !connected.contains(&place) {
                foreign::give_up(client, identity, &place.1, &name).await?;
            }
        }
        if kept.contains(&id) {
            continue;
        }
        if !containers(client, &name, &ATTACHED).await?.is_empty() {
            in_use = Some(name);
            continue;
        }
        // The bridge goes first, because only the engine's network leads to it after a reboot.
        remove_leftover_bridge(id).await.map_err(|error| {
            ExecutorError::Failed(format!(
                "cannot remove the bridge of network {name}: {error}"
            ))
        })?;
        match client.remove_network(&name).await {
            Err(error) if !failure::is_not_found(&error) => return Err(failure::of_engine(error)),
            Ok(()) | Err(_) => {}
        }
    }
    in_use.map_or(Ok(()), |name| {
        Err(ExecutorError::Failed(format!(
            "containers still use the engine's network {name}"
        )))
    })
}

/// Returns the network's containers in these states, or in all if there are none. Also returns those
/// of other nodes that share the engine.
async fn containers(
    client: &Client,
    network: &str,
    states: &[&str],
) -> Result<Vec<ContainerSummary>> {
    let mut filters = HashMap::from([("network".to_owned(), vec![network.to_owned()])]);
    if !states.is_empty() {
        let states = states.iter().map(|state| (*state).to_owned());
        filters.insert("status".to_owned(), states.collect());
    }
    let options = ListContainersOptions {
        all: true,
        filters: Some(filters),
        ..ListContainersOptions::default()
    };
    client
        .list_containers(Some(options))
        .await
        .map_err(failure::of_engine)
}
