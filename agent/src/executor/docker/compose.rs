//! The containers, volumes and networks that Docker Compose has made.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    path::Path,
    time::Duration,
};

use bollard::{
    models::{
        ContainerSummary, ContainerSummaryStateEnum as EngineState, MountPoint, PortSummaryTypeEnum,
    },
    query_parameters::{ListContainersOptions, ListNetworksOptions, ListVolumesOptions},
};
use muster_proto::v1::{
    ComposeProject, HostPorts,
    compose_project::{
        Container, DockerNetwork, Mount, NetworkMember, container::State, mount::Source,
    },
};

use super::{client, failure, networks::network_of, ownership, volumes::name_of};
use crate::executor::{Result, volumes::is_unnamed};

const PROJECT: &str = "com.docker.compose.project";
const SERVICE: &str = "com.docker.compose.service";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the projects that have containers, by their names.
pub(crate) async fn projects(socket: &Path) -> Result<BTreeMap<String, ComposeProject>> {
    let options = ListContainersOptions {
        all: true,
        // Images that Compose has built pass the label of the project on to all of their containers.
        filters: Some(HashMap::from([(
            "label".to_owned(),
            vec!["com.docker.compose.oneoff=False".to_owned()],
        )])),
        ..ListContainersOptions::default()
    };
    let client = client::connect(socket, RESPONSE_TIMEOUT).await?;
    let mut listed = client
        .list_containers(Some(options))
        .await
        .map_err(failure::of_engine)?;
    listed.retain(|found| !ownership::is_listed_as_task(found));
    listed.sort_by(|one, other| name_of(one).cmp(name_of(other)));
    let mut projects: BTreeMap<String, ComposeProject> = BTreeMap::new();
    for found in &listed {
        let project = projects.entry(label(found, PROJECT)).or_default();
        project.working_dir = label(found, "com.docker.compose.project.working_dir");
        project.containers.push(container(found));
    }
    Ok(projects)
}

/// Returns the names of all volumes, each with its project or an empty string.
pub(crate) async fn volumes(socket: &Path) -> Result<BTreeMap<String, String>> {
    let client = client::connect(socket, RESPONSE_TIMEOUT).await?;
    let listed = client
        .list_volumes(None::<ListVolumesOptions>)
        .await
        .map_err(failure::of_engine)?;
    let volumes = listed.volumes.into_iter().flatten();
    Ok(volumes
        .map(|mut volume| {
            (
                volume.name,
                volume.labels.remove(PROJECT).unwrap_or_default(),
            )
        })
        .collect())
}

/// Returns the networks with these names, each with the containers that run in it.
pub(crate) async fn networks(
    socket: &Path,
    names: &[String],
) -> Result<BTreeMap<String, DockerNetwork>> {
    let mut networks = BTreeMap::new();
    if names.is_empty() {
        return Ok(networks);
    }
    let client = client::connect(socket, RESPONSE_TIMEOUT).await?;
    let listed = client
        .list_networks(None::<ListNetworksOptions>)
        .await
        .map_err(failure::of_engine)?;
    let mut running = client
        .list_containers(Some(ListContainersOptions::default()))
        .await
        .map_err(failure::of_engine)?;
    running.retain(|container| !ownership::is_listed_as_task(container));
    running.sort_by(|one, other| name_of(one).cmp(name_of(other)));
    for network in listed {
        let Some(name) = network.name.filter(|name| names.contains(name)) else {
            continue;
        };
        let ranges = network.ipam.and_then(|ipam| ipam.config);
        let subnets = ranges
            .into_iter()
            .flatten()
            .filter_map(|range| range.subnet);
        let members = running
            .iter()
            .filter_map(|container| member(container, &name));
        let found = DockerNetwork {
            subnets: subnets.collect(),
            members: members.collect(),
        };
        networks.insert(name, found);
    }
    Ok(networks)
}

/// Describes the container if it is in the engine's network of this name.
fn member(container: &ContainerSummary, network: &str) -> Option<NetworkMember> {
    let joined = container.network_settings.as_ref()?.networks.as_ref()?;
    if !joined.contains_key(network) {
        return None;
    }
    // The engine knows a network of the cluster by its name and its id.
    let is_connected = joined.keys().any(|name| {
        network_of(name).is_some()
            && name
                .rsplit_once('.')
                .is_some_and(|(name, _)| name == network)
    });
    Some(NetworkMember {
        name: name_of(container).to_owned(),
        project: label(container, PROJECT),
        service: label(container, SERVICE),
        is_connected,
    })
}

/// Returns the directory with the volumes of an engine that does not run, and their names as [`volumes`] does. Only
/// the engine knows their projects. It blocks.
pub(crate) fn offline_volumes() -> Option<(String, BTreeMap<String, String>)> {
    let settings = fs::read("/etc/docker/daemon.json").unwrap_or_default();
    let settings: serde_json::Value = serde_json::from_slice(&settings).unwrap_or_default();
    let dir =
        Path::new(settings["data-root"].as_str().unwrap_or("/var/lib/docker")).join("volumes");
    let entries = fs::read_dir(&dir).ok()?.flatten();
    let volumes = entries.filter(|entry| entry.path().join("_data").is_dir());
    let names = volumes.filter_map(|entry| entry.file_name().into_string().ok());
    Some((
        dir.display().to_string(),
        names.map(|name| (name, String::new())).collect(),
    ))
}

fn label(container: &ContainerSummary, key: &str) -> String {
    container
        .labels
        .as_ref()
        .and_then(|labels| labels.get(key))
        .cloned()
        .unwrap_or_default()
}

fn container(found: &ContainerSummary) -> Container {
    let state = match found.state {
        Some(EngineState::RUNNING | EngineState::PAUSED | EngineState::RESTARTING) => {
            State::Running
        }
        _ => State::Stopped,
    };
    let mut mounts: Vec<_> = found.mounts.iter().flatten().filter_map(mount).collect();
    mounts.sort_by(|one, other| one.target.cmp(&other.target));
    Container {
        name: name_of(found).to_owned(),
        service: label(found, SERVICE),
        state: state.into(),
        mounts,
        ports: Some(published_ports(found)),
    }
}

fn published_ports(container: &ContainerSummary) -> HostPorts {
    let mut ports = HostPorts::default();
    for port in container.ports.iter().flatten() {
        let numbers = match port.typ {
            Some(PortSummaryTypeEnum::UDP) => &mut ports.udp,
            _ => &mut ports.tcp,
        };
        numbers.extend(port.public_port.map(u32::from));
    }
    ports
}

fn mount(point: &MountPoint) -> Option<Mount> {
    let source = match point.name.clone().filter(|name| !name.is_empty()) {
        Some(name) if is_unnamed(&name) => Source::UnnamedVolume(name),
        Some(name) => Source::Volume(name),
        None => Source::Path(point.source.clone().filter(|path| !path.is_empty())?),
    };
    Some(Mount {
        target: point.destination.clone()?,
        source: Some(source),
    })
}
