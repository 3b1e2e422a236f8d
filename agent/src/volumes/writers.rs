//! Finds the containers and processes that write to a volume. The managers cannot stop them, so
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
use crate::executor::volumes::ForeignMount;

/// The host and the engines always write here. A task that mounts one of these, or a directory above it, is there to
/// reach the files of others, as a log shipper or Portainer is.
const PATHS_OF_OTHERS: [&str; 3] = ["/var/log", "/var/lib/docker/volumes", "/var/lib/muster"];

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
    Mount,
    OpenInContainer,
    OpenOnHost(OpenMode),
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
    pub(super) fn new(foreign: &[ForeignMount], processes: Vec<Process>) -> Self {
        let mut writers = Self {
            mounts: Mounts::read(),
            all: Vec::new(),
            by_volume: BTreeMap::new(),
            by_location: BTreeMap::new(),
        };
        let container =
            |mount: &ForeignMount| Writer::Foreign(ForeignWriter::new(&mount.container, None));
        for mount in foreign {
            let named = mount.volume.clone().map(|name| (name, writers.all.len()));
            writers.by_volume.extend(named);
            writers.add_mount(container(mount), &mount.source);
        }
        for process in processes {
            let is_inside = |mount: &&ForeignMount| process.cgroups.contains(&mount.container_id.0);
            let inside = foreign.iter().find(is_inside);
            let files = process.files.into_iter().filter_map(|(file, mode)| {
                let access = match (inside, mode) {
                    // Redis has no file open between two saves.
                    (Some(_), _) => Access::OpenInContainer,
                    // Any shell has one.
                    (None, OpenMode::WorkingDirectory) => return None,
                    (None, _) if is_swap_file(&file) => Access::OpenOnHost(OpenMode::WriteOnly),
                    (None, _) => Access::OpenOnHost(mode),
                };
                Some((file, access))
            });
            let own = || Writer::Foreign(ForeignWriter::new(&process.name, Some(process.id)));
            writers.add(inside.map_or_else(own, container), files);
        }
        writers
    }

    pub(super) fn add_mount(&mut self, writer: Writer, source: &Path) {
        let location = self.mounts.locate(&self.mounts.resolve(source));
        self.add(writer, [(location, Access::Mount)]);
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
        let by_name = self.by_volume.get(name).copied();
        self.all
            .get(by_name.or_else(|| self.find_at(place?, purpose))?)
    }

    fn find_at(&self, place: &Place, purpose: Purpose) -> Option<usize> {
        let (path, storage) = match place {
            Place::OfEngine(path) => (path.as_path(), None),
            Place::OnHost(storage) => (Path::new(storage.path()), Some(storage)),
        };
        let mut trees = self.mounts.locate_tree(&self.mounts.resolve(path));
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
        let counts = |file: &Location, (access, index): &(Access, usize)| match purpose {
            Purpose::Task if is_of_others => {
                *access == Access::Mount && trees.first() == Some(file)
            }
            // A path is also there to take the logs and the files that programs of the host deliver.
            Purpose::Task | Purpose::Backup => {
                host_path.is_none() || *access != Access::OpenOnHost(OpenMode::WriteOnly)
            }
            Purpose::Replacement => true,
            Purpose::Pruning => {
                *access == Access::Mount && matches!(self.all.get(*index), Some(Writer::Foreign(_)))
            }
        };
        let inside = trees.iter().flat_map(|tree| {
            let following = self.by_location.range(tree..);
            following.take_while(|(file, _)| tree.contains(file))
        });
        let found = inside.filter_map(|(file, all)| all.iter().find(|one| counts(file, one)));
        found.min().map(|(_, index)| *index)
    }
}

/// Vim keeps such a file open beside the one that it edits. That is no reason to keep a service down.
fn is_swap_file(file: &Location) -> bool {
    let name = file.file_name().as_encoded_bytes();
    matches!(name, [b'.', .., b'.', b's', b'w', b'a'..=b'p'])
}

#[cfg(test)]
mod tests;
