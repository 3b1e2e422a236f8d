//! The containers and volumes that Docker Compose has made.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    path::Path,
    time::Duration,
};

use bollard::{
    models::{ContainerSummary, ContainerSummaryStateEnum as EngineState, MountPoint},
    query_parameters::{ListContainersOptions, ListVolumesOptions},
};
use muster_proto::v1::{
    ComposeProject,
    compose_project::{Container, Mount, container::State, mount::Source},
};

use super::{client, failure, ownership, volumes::name_of};
use crate::executor::{Result, volumes::is_unnamed};

const PROJECT: &str = "com.docker.compose.project";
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
        service: label(found, "com.docker.compose.service"),
        state: state.into(),
        mounts,
    }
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
        digest: Vec::new(),
    })
}
