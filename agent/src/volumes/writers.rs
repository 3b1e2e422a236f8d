//! Guards against containers that write to a volume and are no tasks of this node. The managers cannot stop them.

use std::path::{Path, PathBuf};

use muster_types::host_storage::HostStorage;

use super::{
    Volumes, blocking,
    directory::VolumeDirectory,
    host_files::{self, Mounts},
};
use crate::executor::{
    ExecutorError, Result,
    volumes::{ForeignMount, VolumeStore},
};

/// How much of a volume a container has to mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Whole,
    /// Also a file or a directory in it.
    AnyPart,
}

/// Everything here blocks.
pub(super) struct ForeignWriters {
    /// Their sources have no links.
    writers: Vec<ForeignMount>,
    mounts: Mounts,
}

impl ForeignWriters {
    pub(super) fn new(mut writers: Vec<ForeignMount>) -> Self {
        let mounts = Mounts::read();
        for writer in &mut writers {
            writer.source = without_links(&mounts, &writer.source);
        }
        Self { writers, mounts }
    }

    /// Returns where the files of a volume are. `data` is its directory in the engine.
    pub(super) fn place(
        &self,
        storage: Option<&HostStorage>,
        data: Option<&Path>,
    ) -> Option<PathBuf> {
        match storage {
            Some(storage) => Some(Path::new(storage.path()))
                .filter(|path| path.is_absolute())
                .map(|path| without_links(&self.mounts, path)),
            None => data.map(Path::to_owned),
        }
    }

    /// Returns the name of a container.
    pub(super) fn find(&self, name: &str, place: Option<&Path>, reach: Reach) -> Option<String> {
        let found = self.writers.iter().find(|one| {
            one.volume.as_deref() == Some(name)
                || place.is_some_and(|place| match reach {
                    Reach::Whole => one.source == place,
                    Reach::AnyPart => one.source.starts_with(place),
                })
        });
        found.map(|one| one.container.clone())
    }
}

/// Gives a volume whose options name a path or a device that as its source. The failing plugin of an unrelated
/// volume must not stop a task.
pub(super) async fn follow_options(store: &dyn VolumeStore, mounts: &mut [ForeignMount]) {
    for mount in mounts {
        if let Some(name) = &mount.volume
            && let Ok(Some(volume)) = store.find(name).await
            && let Some(storage) = volume.storage
        {
            mount.source = storage.path().into();
        }
    }
}

/// The server of a shared file system may hang.
fn without_links(mounts: &Mounts, path: &Path) -> PathBuf {
    if mounts.is_shared(path) {
        path.to_owned()
    } else {
        host_files::resolve(path)
    }
}

impl Volumes {
    /// Fails while such a container writes to one of the volumes, or to a part of one.
    pub(super) async fn check_writers(
        &self,
        volumes: &[(String, Option<HostStorage>)],
    ) -> Result<()> {
        self.check(volumes, Vec::new(), Reach::AnyPart).await
    }

    /// The same for the start of a task, which may mount a directory above the data of other containers.
    pub(crate) async fn check_rivals(
        &self,
        volumes: &[(String, Option<HostStorage>)],
    ) -> Result<()> {
        self.check(volumes, Vec::new(), Reach::Whole).await
    }

    /// The same before former data is deleted. The engine does not say which generation a container has.
    pub(super) async fn check_former(&self, name: &str, directory: &VolumeDirectory) -> Result<()> {
        let directory = directory.clone();
        let former = blocking(move || directory.former()).await?;
        if former.is_empty() {
            return Ok(());
        }
        let volume = (name.to_owned(), self.on_host.storage(name));
        self.check(&[volume], former, Reach::AnyPart).await
    }

    /// The same before a plain volume is deleted with all that is beside its `data`. The engine only knows of
    /// containers that mount it by its name.
    pub(super) async fn check_removal(&self, name: &str, data: &Path) -> Result<()> {
        let whole = Vec::from_iter(data.parent().map(Path::to_owned));
        self.check(&[(name.to_owned(), None)], whole, Reach::AnyPart)
            .await
    }

    /// `beside` are further directories of the volumes.
    async fn check(
        &self,
        volumes: &[(String, Option<HostStorage>)],
        beside: Vec<PathBuf>,
        reach: Reach,
    ) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let mut mounts = store.foreign_mounts().await?;
        if mounts.is_empty() {
            return Ok(());
        }
        if volumes.iter().any(|(_, storage)| storage.is_some()) {
            follow_options(store, &mut mounts).await;
        }
        let mut all = Vec::new();
        for (name, storage) in volumes.iter().cloned() {
            let data = match storage {
                Some(_) => None,
                None => store.find(&name).await?.and_then(|volume| volume.data),
            };
            all.push((name, storage, data));
        }
        let found = blocking(move || {
            let writers = ForeignWriters::new(mounts);
            all.into_iter().find_map(|(name, storage, data)| {
                let place = writers.place(storage.as_ref(), data.as_deref());
                let mut places = beside
                    .iter()
                    .map(|path| Some(path.as_path()))
                    .chain([place.as_deref()]);
                Some((
                    places.find_map(|place| writers.find(&name, place, reach))?,
                    name,
                ))
            })
        });
        let Some((container, name)) = found.await? else {
            return Ok(());
        };
        let next = match store.docker_socket() {
            Some(_) => format!(
                "stop it on this node with `docker stop {container}`, or mount the volume \
                 read-only there"
            ),
            None => "it is left from an earlier membership, so restart the host".to_owned(),
        };
        Err(ExecutorError::Rejected(format!(
            "container {container}, which this node does not manage, writes to volume {name}; {next}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_writer_is_found_by_name_path_link_and_part() {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path().canonicalize().expect("a path");
        fs::create_dir_all(root.join("data/part")).expect("a directory");
        symlink("data", root.join("link")).expect("a link");
        for (volume, source, whole, any_part) in [
            (Some("db"), "elsewhere", true, true),
            (Some("other"), "elsewhere", false, false),
            (None, "data", true, true),
            (None, "link", true, true),
            (None, "link/part", false, true),
            (None, "database", false, false),
            (None, "", false, false),
        ] {
            let writers = ForeignWriters::new(vec![ForeignMount {
                container: "shop-db-1".to_owned(),
                volume: volume.map(str::to_owned),
                source: root.join(source),
            }]);
            let bind = |path| HostStorage::Bind(root.join(path).display().to_string());
            for place in [
                writers.place(Some(&bind("data")), None),
                writers.place(Some(&bind("link")), None),
                writers.place(None, Some(&root.join("data"))),
            ] {
                let found = [Reach::Whole, Reach::AnyPart]
                    .map(|reach| writers.find("db", place.as_deref(), reach).is_some());
                assert_eq!(found, [whole, any_part], "{volume:?} {source}");
            }
        }
    }
}
