//! Decides which containers and processes count as writers of a volume.
//!
//! [`Writers`] is an index of the results of one scan: the mounts of containers that the engine lists, and the
//! [open files](super::open_files) of processes. The managers cannot stop these writers, so
//! [tasks and commands](super::writer_checks) wait or fail beside them. The [`Purpose`] decides which kinds of access
//! count. No rule depends on the name of a program. All functions block.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use muster_types::{host_storage::HostStorage, volume::ForeignWriter};

use super::{
    mounts::{Location, Mounts},
    open_files::{OpenMode, Process},
};
use crate::executor::{ContainerId, volumes::ForeignMount};

/// Directories that the host and the engines always write to. A task that mounts one of these, or a directory above it,
/// is meant to reach the files of other programs, as a log shipper or Portainer is.
const SYSTEM_PATHS: [&str; 4] = [
    "/var/log/journal",
    "/var/lib/docker/containers",
    "/var/lib/docker/volumes",
    "/var/lib/muster",
];

/// What is to be done with the files. It decides which writers count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A task is going to write to the files.
    Task,
    /// The files are backed up. As a second safeguard, the last pass of the backup fails if it finds a change.
    Backup,
    /// The files are moved, set aside or deleted.
    Replacement,
    /// Former data beside the files is deleted. A container that the engine lists with a mount of the files may have
    /// mounted them before they were replaced, and then it uses the former data.
    Pruning,
}

/// Where the files of a volume are: at a path that the engine has chosen, or on storage of the host.
#[derive(Clone, Debug)]
pub(super) enum Place {
    OfEngine(PathBuf),
    OnHost(HostStorage),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Foreign(ForeignWriter),
    /// A task of this node, with the name of its service.
    Task(String),
}

/// How a writer reaches a file or a directory. The clearest evidence sorts first, and is the one that is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    /// The engine lists the path as the source of a container's mount. The container may still use a directory that was
    /// at this path earlier.
    Mount,
    /// A process in a container has it as an open file, as its working directory or as a mount.
    InContainer,
    /// A program of the host both reads and writes the file, so it keeps its state there.
    State,
    /// A program of the host writes a log or a file that it does not read.
    Output,
}

impl Access {
    /// Returns the access of a process outside of containers. Only its open files count.
    fn on_host(mode: OpenMode) -> Option<Self> {
        match mode {
            OpenMode::WorkingDirectory | OpenMode::Mount => None,
            OpenMode::ReadWrite => Some(Self::State),
            OpenMode::WriteOnly => Some(Self::Output),
        }
    }
}

#[derive(Debug)]
pub(super) struct Writers {
    mounts: Mounts,
    writers: Vec<Writer>,
    /// For each volume that a container mounts by its name, the index of that container in `writers`.
    by_volume: BTreeMap<String, usize>,
    /// For each file or directory, the kinds of access with the indexes of their writers.
    by_location: BTreeMap<Location, BTreeSet<(Access, usize)>>,
}

impl Writers {
    /// `tasks` has the containers of this node that count, with the names of their services.
    pub(super) fn new(
        foreign: &[ForeignMount],
        tasks: &[(ContainerId, String)],
        processes: Vec<Process>,
    ) -> Self {
        let mut index = Self {
            mounts: Mounts::of_host(),
            writers: Vec::new(),
            by_volume: BTreeMap::new(),
            by_location: BTreeMap::new(),
        };
        let tasks = tasks.iter().cloned();
        let mut containers: BTreeMap<_, _> =
            tasks.map(|(id, name)| (id, Writer::Task(name))).collect();
        for mount in foreign {
            let writer = Writer::Foreign(ForeignWriter::new(&mount.container, None));
            containers.insert(mount.container_id.clone(), writer.clone());
            if let Some(name) = &mount.volume {
                index.by_volume.insert(name.clone(), index.writers.len());
            }
            let source = index.mounts.resolve(&mount.source);
            index.add(writer, [(index.mounts.locate(&source), Access::Mount)]);
        }
        for process in processes {
            let container = containers
                .iter()
                .find(|(id, _)| process.cgroups.contains(&id.0));
            let is_in_container = container.is_some() || process.is_in_container;
            let writer = match container {
                Some((_, writer)) => writer.clone(),
                None => Writer::Foreign(ForeignWriter::new(&process.name, Some(process.id))),
            };
            let files = process.files.into_iter().filter_map(|(file, mode)| {
                let access = if is_in_container {
                    Access::InContainer
                } else {
                    Access::on_host(mode)?
                };
                Some((file, access))
            });
            index.add(writer, files);
        }
        index
    }

    fn add(&mut self, writer: Writer, files: impl IntoIterator<Item = (Location, Access)>) {
        for (file, access) in files {
            let accesses = self.by_location.entry(file).or_default();
            accesses.insert((access, self.writers.len()));
        }
        self.writers.push(writer);
    }

    /// Returns a writer of the volume with this name whose files are at `place`. A container that mounts the volume by
    /// its name counts for every purpose.
    pub(super) fn find(
        &self,
        name: &str,
        place: Option<&Place>,
        purpose: Purpose,
    ) -> Option<&Writer> {
        let by_name = self
            .by_volume
            .get(name)
            .and_then(|index| self.writers.get(*index));
        by_name.or_else(|| self.find_at(place?, purpose))
    }

    fn find_at(&self, place: &Place, purpose: Purpose) -> Option<&Writer> {
        let (path, storage) = match place {
            Place::OfEngine(path) => (path.as_path(), None),
            Place::OnHost(storage) => (Path::new(storage.path()), Some(storage)),
        };
        let resolved = self.mounts.resolve(path);
        let mut trees = self.mounts.locate_tree(&resolved);
        let device = storage.and_then(HostStorage::file_system);
        if let Some((_, options)) = device {
            trees.extend(self.mounts.locate_device(path, options));
        }
        let host_path = (storage.is_some() && device.is_none()).then_some(path);
        let is_system_path = host_path.is_some_and(contains_system_path);
        let is_writer = |access: Access, is_root: bool| match purpose {
            // Only a container that mounts exactly the same path competes with such a task.
            Purpose::Task if is_system_path => access == Access::Mount && is_root,
            // A path of the host is often meant to receive the logs or files that programs of the host write.
            Purpose::Task | Purpose::Backup => host_path.is_none() || access != Access::Output,
            Purpose::Replacement => true,
            Purpose::Pruning => access == Access::Mount,
        };
        let mut matches: Vec<&(Access, usize)> = Vec::new();
        for tree in &trees {
            let files_from_tree = self.by_location.range(tree..);
            for (file, accesses) in files_from_tree.take_while(|(file, _)| tree.contains(file)) {
                let is_root = trees.first() == Some(file);
                matches.extend(
                    accesses
                        .iter()
                        .find(|(access, _)| is_writer(*access, is_root)),
                );
            }
        }
        let (_, index) = matches.into_iter().min()?;
        self.writers.get(*index)
    }
}

/// Returns whether the path is one of the [`SYSTEM_PATHS`] or a directory above one.
fn contains_system_path(path: &Path) -> bool {
    SYSTEM_PATHS
        .iter()
        .any(|system_path| Path::new(system_path).starts_with(path))
}

#[cfg(test)]
mod tests;
