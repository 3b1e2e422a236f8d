//! Reports what Docker Compose has on this node, so `muster up` can take over a project's data.
//!
//! Only a project's containers show where its data is, and `docker compose down` removes them. The node therefore keeps
//! a record of the containers that it has seen, and updates it at each complete survey and each request for a project.
//! This module changes no container and no volume.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use muster_files::{Durability, write_atomically};
use muster_proto::v1::{
    self, ComposeProject, DirectoryIdentity,
    compose_project::{Container, DockerNetwork, Mount, container::State, mount::Source},
    volume_request::FindProject,
};
use muster_types::{
    container::ContainerSpec, lock::MutexExt, project::inside_project, volume::VolumeCopy,
};

use super::{Volumes, blocking, directory::VolumeDirectory, mounts::Mounts};
use crate::executor::{
    ExecutorError, Result,
    docker::{Docker, compose},
    volumes::{NamedVolume, VolumeStore, is_unnamed, kept_record},
};

/// Maximum number of projects in the record. Above it, all projects that have no containers any more are dropped.
const PROJECTS_MAX: usize = 256;

type Projects = BTreeMap<String, ComposeProject>;

#[derive(Clone, PartialEq, prost::Message)]
struct RecordFile {
    #[prost(btree_map = "string, message", tag = "1")]
    projects: Projects,
    /// Names of the projects that `muster up` has requested.
    #[prost(string, repeated, tag = "2")]
    requested: Vec<String>,
}

impl RecordFile {
    fn write(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path.with_file_name(""))?;
        let bytes = prost::Message::encode_to_vec(self);
        write_atomically(path, "new", 0o600, Durability::Full, |file| {
            file.write_all(&bytes)
        })
    }

    /// Returns the names of the volumes that the requested projects mount.
    fn requested_volumes(&self) -> BTreeSet<&str> {
        self.requested
            .iter()
            .filter_map(|name| self.projects.get(name))
            .flat_map(|project| &project.containers)
            .flat_map(|container| &container.mounts)
            .filter_map(volume_of)
            .collect()
    }
}

/// The path of the file with the record. The lock is held while the file is updated.
#[derive(Clone, Debug)]
pub(super) struct ComposeRecord(Arc<Mutex<PathBuf>>);

impl ComposeRecord {
    pub(super) fn new(dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(dir.join("compose"))))
    }

    /// Adds the containers that exist at present, and returns the record. All containers in it have the state
    /// `Removed`. `requested` is the name of a project that `muster up` has requested. Blocks.
    fn update(&self, present: &Projects, requested: Option<&String>) -> RecordFile {
        let path = self.0.locked();
        let bytes = fs::read(&*path).unwrap_or_default();
        let before: RecordFile = prost::Message::decode(&bytes[..]).unwrap_or_default();
        let mut record = before.clone();
        for (name, project) in present {
            let recorded = record.projects.entry(name.clone()).or_default();
            recorded.working_dir.clone_from(&project.working_dir);
            let containers = project.containers.iter().map(|container| Container {
                state: State::Removed.into(),
                ports: None,
                ..container.clone()
            });
            replace_services(&mut recorded.containers, containers.collect());
        }
        if record.projects.len() > PROJECTS_MAX {
            record.projects.retain(|name, _| present.contains_key(name));
        }
        if let Some(name) = requested
            && !record.requested.contains(name)
        {
            record.requested.push(name.clone());
        }
        record
            .requested
            .retain(|name| record.projects.contains_key(name));
        if record != before
            && let Err(error) = record.write(&path)
        {
            tracing::warn!(%error, "cannot record the containers of Docker Compose");
        }
        record
    }
}

impl Volumes {
    /// Lists the engine's volumes. An unnamed volume is listed only if it belongs to a project that `muster up` has
    /// requested, or if a service keeps it.
    pub(super) async fn list(&self, store: &dyn VolumeStore) -> Result<Vec<NamedVolume>> {
        let mut volumes = store.list().await?;
        let Some(socket) = store.docker_socket() else {
            return Ok(volumes);
        };
        let present = compose::projects(socket).await.unwrap_or_default();
        let record = self.compose.clone();
        blocking(move || {
            let record = record.update(&present, None);
            let requested = record.requested_volumes();
            volumes.retain(|volume| {
                !is_unnamed(&volume.name) || requested.contains(&*volume.name) || is_kept(volume)
            });
            volumes
        })
        .await
    }

    /// Returns what an image declares, or `None` if this node lacks it. An image that Compose has built or pulled may
    /// exist only on this node.
    pub(super) async fn inspect_image(
        &self,
        spec: v1::ContainerSpec,
    ) -> Result<Option<v1::ImageDeclarations>> {
        let spec = ContainerSpec::try_from(spec)
            .map_err(|error| ExecutorError::Rejected(error.to_string()))?;
        match self.executor.images() {
            Some(store) if store.held(&spec).await?.is_some() => {
                store.declarations(&spec, None).await.map(Some)
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Describes a project of Docker Compose. It also queries Docker Engine if this node runs its tasks on another
    /// engine, and reads that engine's directory if it does not run.
    pub(super) async fn find_project(&self, query: FindProject) -> Result<ComposeProject> {
        let Some(store) = self.executor.volumes() else {
            return Ok(ComposeProject::default());
        };
        let is_other_engine = store.docker_socket().is_none();
        let socket = store.docker_socket().unwrap_or(Docker::SOCKET.as_ref());
        let mut engine = EngineContents {
            is_other_engine,
            ..EngineContents::default()
        };
        if is_other_engine && tokio::net::UnixStream::connect(socket).await.is_err() {
            if let Some((dir, volumes)) = blocking(compose::offline_volumes).await? {
                engine.offline_dir = Some(dir);
                engine.volumes = Some(volumes);
            }
        } else {
            let (projects, volumes, networks) = tokio::try_join!(
                compose::projects(socket),
                compose::volumes(socket),
                compose::networks(socket, &query.networks)
            )?;
            engine.networks = networks;
            engine.projects = projects;
            engine.volumes = Some(volumes);
        }
        let names = store.list().await?.into_iter().map(|volume| volume.name);
        let volumes = names.filter(|name| query.volumes.contains(name)).collect();
        let record = self.compose.clone();
        blocking(move || {
            let recorded = record.update(&engine.projects, Some(&query.name)).projects;
            ComposeProject {
                volumes,
                ..describe(&query, recorded, engine)
            }
        })
        .await
    }
}

/// What Docker Engine has at present.
#[derive(Default)]
struct EngineContents {
    projects: Projects,
    /// The names of the volumes, each with the name of its project. `None` if the volumes are unknown.
    volumes: Option<BTreeMap<String, String>>,
    /// The requested networks, by their names.
    networks: BTreeMap<String, DockerNetwork>,
    /// The node runs its tasks on another engine.
    is_other_engine: bool,
    /// The directory of the volumes, if they were listed from the disk because Docker Engine does not run.
    offline_dir: Option<String>,
}

impl EngineContents {
    /// Returns false if the source of the mount is known to be gone. Blocks.
    fn may_have_source(&self, mount: &Mount) -> bool {
        match &mount.source {
            // A path on a shared file system is not accessed, because its server may hang.
            Some(Source::Path(path)) => {
                Mounts::read().is_shared(path.as_ref()) || Path::new(path).exists()
            }
            Some(Source::Volume(name) | Source::UnnamedVolume(name)) => self
                .volumes
                .as_ref()
                .is_none_or(|volumes| volumes.contains_key(name)),
            None => false,
        }
    }
}

/// Describes the requested project from its recorded and its present containers. Blocks.
fn describe(
    query: &FindProject,
    mut recorded: Projects,
    mut engine: EngineContents,
) -> ComposeProject {
    let mut project = recorded.remove(&query.name).unwrap_or_default();
    let present = engine.projects.remove(&query.name).unwrap_or_default();
    let containers = &mut project.containers;
    replace_services(containers, present.containers);
    for container in containers.iter_mut() {
        if container.state() != State::Running {
            container
                .mounts
                .retain(|mount| engine.may_have_source(mount));
        }
    }
    containers.push(placeholder_container(
        query,
        project.working_dir.as_ref(),
        &engine,
    ));
    containers
        .retain(|container| container.state() != State::Removed || !container.mounts.is_empty());
    let has_containers = !containers.is_empty();

    let directory = query
        .directory
        .as_ref()
        .filter(|directory| is_on_this_host(directory));
    // The same application may have run under another project name.
    recorded.retain(|_, other_project| {
        let working_dir = &other_project.working_dir;
        let has_same_directory = directory.is_some_and(|directory| *working_dir == directory.path);
        has_same_directory || (!has_containers && Path::new(working_dir).ends_with(&query.name))
    });
    project.has_other_engine = engine.is_other_engine && has_containers;
    project.offline_volumes_dir = if project.has_other_engine {
        engine.offline_dir
    } else {
        None
    };
    project.runs_embedded_engine = engine.is_other_engine && !engine.networks.is_empty();
    project.networks = engine.networks;
    project.has_directory = directory.is_some();
    project.others = recorded
        .into_iter()
        .map(|(name, other_project)| (name, other_project.working_dir))
        .collect();
    project
}

/// Adds `newer` to the containers, and removes the containers that their services had before.
fn replace_services(containers: &mut Vec<Container>, newer: Vec<Container>) {
    containers.retain(|old| newer.iter().all(|new| new.service != old.service));
    containers.extend(newer);
}

/// Returns whether an unnamed volume has a marker, or the record that it outlives its container. Blocks.
fn is_kept(volume: &NamedVolume) -> bool {
    let Some(data) = &volume.data else {
        return false;
    };
    let copy = VolumeDirectory::new(data.clone()).copy();
    matches!(copy, Some(VolumeCopy::Marked(_))) || kept_record(data).exists()
}

fn volume_of(mount: &Mount) -> Option<&str> {
    match mount.source.as_ref()? {
        Source::Volume(name) | Source::UnnamedVolume(name) => Some(name),
        Source::Path(_) => None,
    }
}

/// Returns a container without a name that mounts the project's volumes, and those of the requested sources that exist
/// in the project's directory. It stands for containers that were removed before this node saw them.
fn placeholder_container(query: &FindProject, dir: &Path, engine: &EngineContents) -> Container {
    let mut sources = Vec::new();
    for (name, project) in engine.volumes.iter().flatten() {
        if *project == query.name || (engine.is_other_engine && query.volumes.contains(name)) {
            sources.push(Source::Volume(name.clone()));
        }
    }
    if dir.is_absolute() {
        for relative_path in query
            .sources
            .iter()
            .filter_map(|source| inside_project(source))
        {
            let path = dir.join(relative_path);
            if path.exists() {
                sources.push(Source::Path(path.display().to_string()));
            }
        }
    }
    let mounts = sources.into_iter().map(|source| Mount {
        source: Some(source),
        ..Mount::default()
    });
    Container {
        state: State::Removed.into(),
        mounts: mounts.collect(),
        ..Container::default()
    }
}

/// Returns whether the directory from which the client has run is on this host.
fn is_on_this_host(directory: &DirectoryIdentity) -> bool {
    nix::unistd::gethostname().is_ok_and(|hostname| hostname == *directory.hostname)
        && fs::metadata(&directory.path).is_ok_and(|stat| stat.ino() == directory.inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_directory_shows_data_without_a_container_and_projects_of_another_name() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("shop");
        fs::create_dir_all(dir.join("index")).unwrap();
        let query = FindProject {
            name: "shop".to_owned(),
            sources: ["./index", "./new", "./../shop", ".//etc", "/etc"]
                .map(str::to_owned)
                .into(),
            ..FindProject::default()
        };
        let [own, other] = ["shop", "prod"].map(|name| {
            let project = ComposeProject {
                working_dir: dir.display().to_string(),
                ..ComposeProject::default()
            };
            describe(
                &query,
                [(name.to_owned(), project)].into(),
                EngineContents::default(),
            )
        });
        let sources = own.containers[0]
            .mounts
            .iter()
            .filter_map(|mount| mount.source.clone());
        assert_eq!(
            sources.collect::<Vec<_>>(),
            [Source::Path(dir.join("index").display().to_string())]
        );
        assert_eq!(
            (
                other.containers.len(),
                other.others.into_keys().collect::<Vec<_>>()
            ),
            (0, vec!["prod".to_owned()])
        );
    }
}
