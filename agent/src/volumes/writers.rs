//! Finds what writes to a volume: containers, and processes with open files. The managers cannot stop them, so
//! [tasks and commands](super::writer_checks) wait or fail beside them. Everything here blocks.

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

/// The host and the engines always write here. A task that mounts one of these, or a directory above it, is there to
/// reach the files of others, as a log shipper or Portainer is.
const PATHS_OF_OTHERS: [&str; 4] = [
    "/var/log/journal",
    "/var/lib/docker/containers",
    "/var/lib/docker/volumes",
    "/var/lib/muster",
];

/// What is to be done with the files. It decides which writers count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Task,
    /// The last pass also fails if it finds a change.
    Backup,
    /// They are moved, set aside or deleted.
    Replacement,
    /// Former data beside them is deleted. A container that has mounted them earlier may have followed that.
    Pruning,
}

/// A directory or a file, or the storage of the host that has the files.
#[derive(Clone, Debug)]
pub(super) enum Place {
    OfEngine(PathBuf),
    OnHost(HostStorage),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Foreign(ForeignWriter),
    /// Has the name of its service.
    Task(String),
}

/// How a writer reaches a file or a directory. In order, the plainest evidence is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    /// The engine lists this source. The container may have what was there before.
    Mount,
    /// By an open file, the working directory or a mount.
    InContainer,
    /// A program of the host keeps its state there.
    State,
    /// A program of the host writes a log or a file that it does not read.
    Output,
}

impl Access {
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
    all: Vec<Writer>,
    /// These two have indexes into `all`.
    by_volume: BTreeMap<String, usize>,
    by_location: BTreeMap<Location, BTreeSet<(Access, usize)>>,
}

impl Writers {
    /// `tasks` has the containers of this node that count, with the names of their services.
    pub(super) fn new(
        foreign: &[ForeignMount],
        tasks: &[(ContainerId, String)],
        processes: Vec<Process>,
    ) -> Self {
        let mut writers = Self {
            mounts: Mounts::of_host(),
            all: Vec::new(),
            by_volume: BTreeMap::new(),
            by_location: BTreeMap::new(),
        };
        let tasks = tasks.iter().cloned();
        let mut containers: BTreeMap<_, _> =
            tasks.map(|(id, name)| (id, Writer::Task(name))).collect();
        for mount in foreign {
            let writer = Writer::Foreign(ForeignWriter::new(&mount.container, None));
            containers.insert(mount.container_id.clone(), writer.clone());
            let named = mount.volume.clone().map(|name| (name, writers.all.len()));
            writers.by_volume.extend(named);
            let source = writers.mounts.resolve(&mount.source);
            writers.add(writer, [(writers.mounts.locate(&source), Access::Mount)]);
        }
        for process in processes {
            let mut known = containers.iter();
            let container = known.find(|(id, _)| process.cgroups.contains(&id.0));
            let files = process.files.into_iter().filter_map(|(file, mode)| {
                let access = if container.is_some() || process.is_in_container {
                    Access::InContainer
                } else {
                    Access::on_host(mode)?
                };
                Some((file, access))
            });
            let own = || Writer::Foreign(ForeignWriter::new(&process.name, Some(process.id)));
            writers.add(container.map_or_else(own, |(_, it)| it.clone()), files);
        }
        writers
    }

    fn add(&mut self, writer: Writer, files: impl IntoIterator<Item = (Location, Access)>) {
        for (file, access) in files {
            let known = self.by_location.entry(file).or_default();
            known.insert((access, self.all.len()));
        }
        self.all.push(writer);
    }

    pub(super) fn find(
        &self,
        name: &str,
        place: Option<&Place>,
        purpose: Purpose,
    ) -> Option<&Writer> {
        let by_name = self.by_volume.get(name).and_then(|at| self.all.get(*at));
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
        let is_above = |path: &Path| {
            PATHS_OF_OTHERS
                .iter()
                .any(|it| Path::new(it).starts_with(path))
        };
        let is_of_others = host_path.is_some_and(is_above);
        let counts = |access: Access, is_root: bool| match purpose {
            Purpose::Task if is_of_others => access == Access::Mount && is_root,
            // A path is also there to take the logs and the files that programs of the host deliver.
            Purpose::Task | Purpose::Backup => host_path.is_none() || access != Access::Output,
            Purpose::Replacement => true,
            Purpose::Pruning => access == Access::Mount,
        };
        let inside = trees.iter().flat_map(|tree| {
            let following = self.by_location.range(tree..);
            following.take_while(|(file, _)| tree.contains(file))
        });
        let found = inside.filter_map(|(file, all)| {
            let is_root = trees.first() == Some(file);
            all.iter().find(|(access, _)| counts(*access, is_root))
        });
        let (_, index) = found.min()?;
        self.all.get(*index)
    }
}

#[cfg(test)]
mod tests;
