//! What Docker Compose has on this node, for `muster up` to take over.
//!
//! `docker compose down` removes the containers, and only they show where the project's data is. So the node keeps a
//! record of the containers that it has seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use muster_files::{Durability, write_atomically};
use muster_proto::v1::{
    self, ComposeProject, DirectoryIdentity,
    compose_project::{Container, Mount, container::State, mount::Source},
    volume_request::FindProject,
};
use muster_types::{
    container::ContainerSpec,
    lock::MutexExt,
    project::{FILE_BYTES_MAX, inside_project},
    volume::VolumeCopy,
};
use ring::digest::{SHA256, digest};

use super::{Volumes, blocking, directory::VolumeDirectory, mounts::Mounts};
use crate::executor::{
    ExecutorError, Result,
    docker::{Docker, compose},
    volumes::{NamedVolume, VolumeStore, is_unnamed, kept_record},
};

/// Maximum number of projects in the record. Those without containers go first.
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

#[derive(Clone, Debug)]
pub(super) struct ComposeRecord(Arc<Mutex<PathBuf>>);

impl ComposeRecord {
    pub(super) fn new(dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(dir.join("compose"))))
    }

    /// Adds the containers that exist, and returns the record, in which all count as removed. It blocks.
    fn update(&self, present: &Projects, requested: Option<&String>) -> RecordFile {
        let path = self.0.locked();
        let before: RecordFile =
            prost::Message::decode(&fs::read(&*path).unwrap_or_default()[..]).unwrap_or_default();
        let mut record = before.clone();
        for (name, project) in present {
            let known = record.projects.entry(name.clone()).or_default();
            known.working_dir.clone_from(&project.working_dir);
            known.containers.retain(|old| {
                project
                    .containers
                    .iter()
                    .all(|new| new.service != old.service)
            });
            known
                .containers
                .extend(project.containers.iter().map(|container| Container {
                    state: State::Removed.into(),
                    ..container.clone()
                }));
        }
        if record.projects.len() > PROJECTS_MAX {
            record.projects.retain(|name, _| present.contains_key(name));
        }
        record.requested.extend(
            requested
                .filter(|name| !before.requested.contains(name))
                .cloned(),
        );
        record
            .requested
            .retain(|name| record.projects.contains_key(name));
        let write = || {
            fs::create_dir_all(path.with_file_name(""))?;
            let bytes = prost::Message::encode_to_vec(&record);
            write_atomically(&path, "new", 0o600, Durability::Full, |file| {
                file.write_all(&bytes)
            })
        };
        if record != before
            && let Err(error) = write()
        {
            tracing::warn!(%error, "cannot record the containers of Docker Compose");
        }
        record
    }
}

impl Volumes {
    /// Lists the engine's volumes. One without a name counts once `muster up` may take it over, or a service keeps it.
    pub(super) async fn list(&self, store: &dyn VolumeStore) -> Result<Vec<NamedVolume>> {
        let mut volumes = store.list().await?;
        let Some(socket) = store.docker_socket() else {
            return Ok(volumes);
        };
        let present = compose::projects(socket).await.unwrap_or_default();
        let record = self.compose.clone();
        blocking(move || {
            let record = record.update(&present, None);
            let projects = record
                .requested
                .iter()
                .filter_map(|name| record.projects.get(name));
            let mounts = projects
                .flat_map(|project| &project.containers)
                .flat_map(|one| &one.mounts);
            let wanted: BTreeSet<&str> = mounts.filter_map(volume_of).collect();
            let is_marked = |data: &PathBuf| {
                matches!(
                    VolumeDirectory::new(data.clone()).copy(),
                    Some(VolumeCopy::Marked(_))
                )
            };
            volumes.retain(|one| {
                !is_unnamed(&one.name)
                    || wanted.contains(&*one.name)
                    || one
                        .data
                        .iter()
                        .any(|data| is_marked(data) || kept_record(data).exists())
            });
            volumes
        })
        .await
    }

    /// Returns `None` if this node lacks the image. Compose may have built or pulled it only here.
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

    pub(super) async fn find_project(&self, query: FindProject) -> Result<ComposeProject> {
        let Some(store) = self.executor.volumes() else {
            return Ok(ComposeProject::default());
        };
        let is_other = store.docker_socket().is_none();
        let socket = store.docker_socket().unwrap_or(Docker::SOCKET.as_ref());
        let mut engine = EngineContents {
            is_other,
            ..EngineContents::default()
        };
        if is_other && tokio::net::UnixStream::connect(socket).await.is_err() {
            (engine.offline_dir, engine.volumes) =
                blocking(compose::offline_volumes).await?.unzip();
        } else {
            let (projects, volumes) =
                tokio::try_join!(compose::projects(socket), compose::volumes(socket))?;
            engine.projects = projects;
            engine.volumes = Some(volumes);
        }
        let own = store.list().await?.into_iter().map(|one| one.name);
        let volumes = own.filter(|name| query.volumes.contains(name)).collect();
        let record = self.compose.clone();
        blocking(move || {
            let known = record.update(&engine.projects, Some(&query.name)).projects;
            ComposeProject {
                volumes,
                ..describe(&query, known, engine)
            }
        })
        .await
    }
}

/// What Docker Engine has at present.
#[derive(Default)]
struct EngineContents {
    projects: Projects,
    /// Each with the name of its project. `None` if they are unknown.
    volumes: Option<BTreeMap<String, String>>,
    /// The node runs its tasks on another engine.
    is_other: bool,
    offline_dir: Option<String>,
}

/// `known` has the recorded projects. It blocks.
fn describe(
    query: &FindProject,
    mut known: Projects,
    mut engine: EngineContents,
) -> ComposeProject {
    let mut project = known.remove(&query.name).unwrap_or_default();
    let existing = engine
        .projects
        .remove(&query.name)
        .unwrap_or_default()
        .containers;
    let containers = &mut project.containers;
    containers.retain(|old| existing.iter().all(|new| new.service != old.service));
    containers.extend(existing);
    for container in containers
        .iter_mut()
        .filter(|one| one.state() != State::Running)
    {
        container.mounts.retain(|mount| match &mount.source {
            Some(Source::Path(path)) => {
                Mounts::read().is_shared(path.as_ref()) || Path::new(path).exists()
            }
            _ => volume_of(mount).is_some_and(|name| {
                engine
                    .volumes
                    .as_ref()
                    .is_none_or(|all| all.contains_key(name))
            }),
        });
    }
    for mount in containers.iter_mut().flat_map(|one| &mut one.mounts) {
        if let Some(Source::Path(path)) = &mount.source {
            mount.digest = digest_of(path.as_ref()).unwrap_or_default();
        }
    }
    // Its files get no digest, because the caller has chosen them.
    containers.push(holder_of(query, project.working_dir.as_ref(), &engine));
    containers.retain(|one| one.state() != State::Removed || !one.mounts.is_empty());
    let directory = query.directory.as_ref().filter(|one| is_here(one));
    known.retain(|_, other| match directory {
        Some(directory) if other.working_dir == directory.path => true,
        _ => containers.is_empty() && Path::new(&other.working_dir).ends_with(&query.name),
    });
    project.has_other_engine = engine.is_other && !containers.is_empty();
    project.offline_volumes_dir = engine.offline_dir.filter(|_| project.has_other_engine);
    project.has_directory = directory.is_some();
    project.others = known
        .into_iter()
        .map(|(name, other)| (name, other.working_dir))
        .collect();
    project
}

fn volume_of(mount: &Mount) -> Option<&str> {
    match mount.source.as_ref()? {
        Source::Volume(name) | Source::UnnamedVolume(name) => Some(name),
        Source::Path(_) => None,
    }
}

/// Returns a container without a name that has the project's volumes, and the sources that exist in its directory.
/// The real ones may have been removed before this node saw them.
fn holder_of(query: &FindProject, dir: &Path, engine: &EngineContents) -> Container {
    let volumes = engine.volumes.iter().flatten();
    let volumes = volumes
        .filter(|(name, of)| **of == query.name || engine.is_other && query.volumes.contains(name));
    let inside = query
        .sources
        .iter()
        .filter_map(|source| inside_project(source));
    let paths = inside
        .filter(|_| dir.is_absolute())
        .map(|below| dir.join(below));
    let paths = paths
        .filter(|path| path.exists())
        .map(|path| Source::Path(path.display().to_string()));
    let sources = volumes
        .map(|(name, _)| Source::Volume(name.clone()))
        .chain(paths);
    let mount = |source| Mount {
        source: Some(source),
        ..Mount::default()
    };
    Container {
        state: State::Removed.into(),
        mounts: sources.map(mount).collect(),
        ..Container::default()
    }
}

fn is_here(directory: &DirectoryIdentity) -> bool {
    nix::unistd::gethostname().is_ok_and(|own| own == *directory.hostname)
        && fs::metadata(&directory.path).is_ok_and(|found| found.ino() == directory.inode)
}

fn digest_of(path: &Path) -> io::Result<Vec<u8>> {
    if Mounts::read().is_shared(path)
        || !fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)
    {
        return Ok(Vec::new());
    }
    let mut content = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut content)?;
    Ok(digest(&SHA256, &content).as_ref().to_vec())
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
            sources.into_iter().collect::<Vec<_>>(),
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
