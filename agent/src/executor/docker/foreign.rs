//! Containers that users start themselves and connect to networks of the cluster.
//!
//! The engine remembers a connection while the container is stopped, and restores it with the next
//! start. Each connection carries the id of the node that has made it, because several nodes can share
//! an engine.

use std::collections::HashMap;

use bollard::{
    Docker as Client,
    models::{
        ContainerInspectResponse, ContainerStateStatusEnum, EndpointSettings,
        NetworkConnectRequest, NetworkDisconnectRequest,
    },
};
use muster_types::{
    id::NetworkId,
    network::{AssignedNetwork, ForeignContainer},
};

use super::{
    Docker, failure,
    networks::{self, network_of, requested_address},
    ownership,
    run::DEFAULT_NETWORK,
};
use crate::executor::{Identity, Result, UnmanagedContainer, labels};

/// Option of a connection with the id of the node that has made it. The engine ignores it.
const OPTION_NODE: &str = "muster.node";

impl Docker {
    pub(super) async fn inspect_unmanaged(&self, container: &str) -> Result<UnmanagedContainer> {
        let found = self.inspected(container).await?;
        let labels = found
            .config
            .as_ref()
            .and_then(|config| config.labels.as_ref());
        let is_task = ownership::has_name_of_task(labels, found.name.as_slice())
            || found
                .id
                .as_ref()
                .is_some_and(|id| self.own_containers.contains(id));
        Ok(foreign(found, is_task))
    }

    pub(super) async fn join(&self, container: &str, network: &AssignedNetwork) -> Result<()> {
        let client = self.client().await?;
        let identity = &self.options.identity;
        let found = super::inspected(&client, container).await?;
        let name = networks::name(network);
        if let Some(known) = connections(found).remove(&name) {
            if requested_address(&known) == Some(network.address) {
                return Ok(());
            }
            // It is left over from an earlier membership of this host.
            disconnect(&client, container, &name).await?;
        }
        networks::ensure(self, &client, std::slice::from_ref(network)).await?;
        let node = (OPTION_NODE.to_owned(), identity.node_id.to_string());
        let request = NetworkConnectRequest {
            container: container.to_owned(),
            endpoint_config: Some(EndpointSettings {
                driver_opts: Some(HashMap::from([node])),
                // The container keeps its way to the outside. Engines before 28 go by the names.
                gw_priority: Some(-1),
                ..networks::endpoint(network)
            }),
        };
        let connected = client.connect_network(&name, request).await;
        connected.map_err(failure::of_create)
    }

    pub(super) async fn part(&self, container: &str, network: NetworkId) -> Result<()> {
        let client = self.client().await?;
        let found = super::inspected(&client, container).await?;
        let mut names = connections(found).into_keys();
        match names.find(|name| network_of(name) == Some(network)) {
            Some(name) => disconnect(&client, container, &name).await,
            None => Ok(()),
        }
    }
}

/// Disconnects the container if this node has connected it.
pub(super) async fn give_up(
    client: &Client,
    identity: &Identity,
    container: &str,
    network: &str,
) -> Result<()> {
    let found = super::inspected(client, container).await?;
    let process = process(&found);
    let mut connections = connections(found);
    let options = connections
        .remove(network)
        .and_then(|connection| connection.driver_opts);
    let maker = options.and_then(|mut options| options.remove(OPTION_NODE));
    if maker != Some(identity.node_id.to_string()) {
        return Ok(());
    }
    // Without its last network, the container's queries would go to a DNS server that it no longer reaches. This
    // comes first, because nothing finds the container after its disconnection.
    let is_last = !connections.keys().any(|name| network_of(name).is_some());
    if let Some(process) = process.filter(|_| is_last)
        && let Err(error) = muster_network::plumbing::redirect_names(process, None).await
    {
        tracing::warn!(container, %error, "a container resolves no names until it is restarted");
    }
    disconnect(client, container, network).await
}

async fn disconnect(client: &Client, container: &str, network: &str) -> Result<()> {
    let request = NetworkDisconnectRequest {
        container: container.to_owned(),
        force: Some(true),
    };
    match client.disconnect_network(network, request).await {
        Err(error) if !failure::is_not_found(&error) => Err(failure::of_engine(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn connections(found: ContainerInspectResponse) -> HashMap<String, EndpointSettings> {
    let networks = found
        .network_settings
        .and_then(|settings| settings.networks);
    networks.unwrap_or_default()
}

fn process(found: &ContainerInspectResponse) -> Option<i32> {
    let state = found.state.as_ref()?;
    let pid = state
        .pid
        .filter(|pid| state.running == Some(true) && *pid > 0)?;
    i32::try_from(pid).ok()
}

fn foreign(found: ContainerInspectResponse, is_task: bool) -> UnmanagedContainer {
    let process = process(&found);
    let name = found.name.clone().unwrap_or_default();
    let name = name.trim_start_matches('/').to_owned();
    let rejection = rejection(&found, &name, is_task);
    let servers = found.host_config.as_ref().and_then(|host| host.dns.clone());
    let container = ForeignContainer {
        id: found.id.clone().unwrap_or_default(),
        name,
        aliases: Vec::new(),
        name_servers: servers
            .iter()
            .flatten()
            .filter_map(|server| server.parse().ok())
            .collect(),
    };
    // Only volumes have a name, which the engine makes up if need be.
    let mounts = found.mounts.iter().flatten();
    let volumes = mounts.filter(|mount| mount.name.as_ref().is_some_and(|name| !name.is_empty()));
    let volume_targets = volumes
        .filter_map(|mount| mount.destination.clone())
        .collect();
    let connections = connections(found);
    UnmanagedContainer {
        volume_targets,
        container,
        process,
        addresses: connections
            .iter()
            .filter_map(|(name, connection)| {
                Some((network_of(name)?, requested_address(connection)?))
            })
            .collect(),
        has_engine_names: (connections.keys())
            .any(|name| name != DEFAULT_NETWORK && network_of(name).is_none()),
        rejection,
    }
}

/// Returns why the container cannot join a network, with the next step.
fn rejection(found: &ContainerInspectResponse, name: &str, is_task: bool) -> Option<String> {
    let labels = found
        .config
        .as_ref()
        .and_then(|config| config.labels.as_ref());
    if is_task {
        let service = labels.and_then(|labels| labels.get(labels::SERVICE_NAME));
        let service = service.map_or("SERVICE", String::as_str);
        return Some(format!(
            "container {name} is a task of service {service}; put the service into the network \
             with `muster service update --network-add NETWORK {service}`, or with networks in the Compose file"
        ));
    }
    let host = found.host_config.as_ref();
    let mode = host.and_then(|host| host.network_mode.as_deref());
    let status = found.state.as_ref().and_then(|state| state.status.as_ref());
    let awaits_first_start = status == Some(&ContainerStateStatusEnum::CREATED);
    match mode.unwrap_or_default() {
        "host" => Some(format!(
            "container {name} uses the network of its host; start it without `docker run --network host`"
        )),
        "none" => Some(format!(
            "container {name} was started with `docker run --network none`; start it without this flag"
        )),
        shared if shared.starts_with("container:") => Some(format!(
            "container {name} shares the network of another container; connect that one instead"
        )),
        _ if process(found).is_none() && !awaits_first_start => Some(format!(
            "container {name} does not run; start it with `docker start {name}` first"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{ContainerConfig, ContainerState, HostConfig};

    use super::*;

    fn found(mode: &str, pid: i64, label: Option<&str>) -> ContainerInspectResponse {
        let labels = label
            .map(|service| HashMap::from([(labels::SERVICE_NAME.to_owned(), service.to_owned())]));
        ContainerInspectResponse {
            id: Some("c0ffee".to_owned()),
            name: Some("/shell".to_owned()),
            state: Some(ContainerState {
                running: Some(pid > 0),
                pid: Some(pid),
                ..ContainerState::default()
            }),
            host_config: Some(HostConfig {
                network_mode: Some(mode.to_owned()),
                dns: Some(vec!["192.0.2.1".to_owned()]),
                ..HostConfig::default()
            }),
            config: Some(ContainerConfig {
                labels,
                ..ContainerConfig::default()
            }),
            ..ContainerInspectResponse::default()
        }
    }

    #[test]
    fn rejections_name_the_next_step() {
        let rejection = |mode, pid, label: Option<_>| {
            foreign(found(mode, pid, label), label.is_some()).rejection
        };
        assert_eq!(rejection("default", 7, None), None);
        assert_eq!(rejection("my-bridge", 7, None), None);
        for (said, step) in [
            (rejection("default", 0, None), "`docker start shell`"),
            (
                rejection("host", 7, None),
                "without `docker run --network host`",
            ),
            (rejection("none", 7, None), "without this flag"),
            (rejection("container:x", 7, None), "connect that one"),
            (
                rejection("app.1", 7, Some("web")),
                "--network-add NETWORK web`",
            ),
        ] {
            assert!(
                said.as_ref().is_some_and(|said| said.contains(step)),
                "{said:?}"
            );
        }
    }

    #[test]
    fn containers_keep_their_own_name_servers() {
        let found = foreign(found("default", 7, None), false);
        let ForeignContainer {
            name, name_servers, ..
        } = found.container;
        assert_eq!((name.as_str(), found.process), ("shell", Some(7)));
        assert_eq!(name_servers, [std::net::IpAddr::from([192, 0, 2, 1])]);
    }
}
