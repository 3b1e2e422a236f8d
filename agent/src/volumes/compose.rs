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
    container::ContainerSpec, lock::MutexExt, project::FILE_BYTES_MAX, volume::VolumeCopy,
};
use ring::digest::{SHA256, digest};

use super::{Volumes, blocking, directory::VolumeDirectory, host_files::Mounts};
use crate::executor::{
    ExecutorError, Result,
    docker::{Docker, compose},
    volumes::{NamedVolume, VolumeStore, is_unnamed},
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
    /// Lists the engine's volumes. One without a name counts once `muster up` may take it over.
    pub(super) async fn list(&self, store: &dyn VolumeStore) -> Result<Vec<NamedVolume>> {
        let mut volumes = store.list().await?;
        let Some(socket) = store.docker_socket() else {
            return Ok(volumes);
        };
        let (present, record) = (
            compose::projects(socket).await.unwrap_or_default(),
            self.compose.clone(),
        );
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
                    || one.data.iter().any(is_marked)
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

    pub(super) async fn find_project(
        &self,
        FindProject {
            name,
            directory,
            volumes: mounted,
        }: FindProject,
    ) -> Result<ComposeProject> {
        let Some(store) = self.executor.volumes() else {
            return Ok(ComposeProject::default());
        };
        let has_other_engine = store.docker_socket().is_none();
        let socket = store.docker_socket().unwrap_or(Docker::SOCKET.as_ref());
        let is_offline = has_other_engine && tokio::net::UnixStream::connect(socket).await.is_err();
        let (mut present, volumes, offline_dir) = if is_offline {
            // Their labels are in the engine's database.
            let (dir, names) = blocking(compose::offline_volumes).await?;
            let with_project = |volume: String| {
                let project = mounted.contains(&volume).then(|| name.clone());
                (volume, project.unwrap_or_default())
            };
            (
                Projects::new(),
                names.into_iter().map(with_project).collect(),
                Some(dir.display().to_string()),
            )
        } else {
            let (present, volumes) =
                tokio::try_join!(compose::projects(socket), compose::volumes(socket))?;
            (present, volumes, None)
        };
        let record = self.compose.clone();
        blocking(move || {
            let mut known = record.update(&present, Some(&name)).projects;
            let mut project = known.remove(&name).unwrap_or_default();
            let existing = present.remove(&name).unwrap_or_default().containers;
            project
                .containers
                .retain(|old| existing.iter().all(|new| new.service != old.service));
            for container in &mut project.containers {
                container.mounts.retain(|mount| match &mount.source {
                    Some(Source::Path(path)) => {
                        Mounts::read().is_shared(path.as_ref()) || Path::new(path).exists()
                    }
                    _ => volume_of(mount).is_some_and(|volume| volumes.contains_key(volume)),
                });
            }
            project.containers.extend(existing);
            project
                .containers
                .push(holder_of(volumes.into_iter().filter(|(_, of)| *of == name)));
            project
                .containers
                .retain(|one| one.state() != State::Removed || !one.mounts.is_empty());
            for mount in project
                .containers
                .iter_mut()
                .flat_map(|one| &mut one.mounts)
            {
                if let Some(Source::Path(path)) = &mount.source {
                    mount.digest = digest_of(path.as_ref()).unwrap_or_default();
                }
            }
            if let Some(directory) = directory.filter(is_here) {
                project.has_directory = true;
                present.retain(|_, other| other.working_dir == directory.path);
                project.others = present.into_keys().collect();
            }
            project.has_other_engine = has_other_engine && !project.containers.is_empty();
            project.offline_volumes_dir = offline_dir.filter(|_| project.has_other_engine);
            project
        })
        .await
    }
}

fn volume_of(mount: &Mount) -> Option<&str> {
    match mount.source.as_ref()? {
        Source::Volume(name) | Source::UnnamedVolume(name) => Some(name),
        Source::Path(_) => None,
    }
}

/// Returns a container without a name. The real ones may have been removed before this node saw them.
fn holder_of(volumes: impl Iterator<Item = (String, String)>) -> Container {
    let mount = |(name, _)| Mount {
        source: Some(Source::Volume(name)),
        ..Mount::default()
    };
    Container {
        state: State::Removed.into(),
        mounts: volumes.map(mount).collect(),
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
