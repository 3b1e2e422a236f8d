//! Guards against containers that write to a volume and are no tasks of this node. The managers cannot stop them.

use std::{
    fs::Metadata,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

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

    /// Returns the name of a container. `path` is the volume's directory, file or device.
    pub(super) fn find(&self, name: &str, path: Option<&Path>, reach: Reach) -> Option<String> {
        // A dataset of ZFS has no path.
        let path = path.filter(|path| path.is_absolute());
        let place = path.map(|path| without_links(&self.mounts, path));
        let device = place.as_deref().and_then(|place| self.metadata(place));
        let device = device.filter(|found| found.file_type().is_block_device());
        let is_on_device = |source| {
            let on = |device: &Metadata| Some(self.metadata(source)?.dev() == device.rdev());
            device.as_ref().and_then(on) == Some(true)
        };
        let found = self.writers.iter().find(|one| {
            one.volume.as_deref() == Some(name)
                || place.as_ref().is_some_and(|place| match reach {
                    Reach::Whole => one.source == *place,
                    Reach::AnyPart => one.source.starts_with(place) || is_on_device(&one.source),
                })
        });
        found.map(|one| one.container.clone())
    }

    fn metadata(&self, path: &Path) -> Option<Metadata> {
        (!self.mounts.is_shared(path)).then(|| path.metadata().ok())?
    }
}

/// Gives a volume whose options name a path or a device that as its source. It asks no plugin, which may hang.
pub(super) async fn follow_options(store: &dyn VolumeStore, mounts: &mut [ForeignMount]) {
    for mount in mounts.iter_mut().filter(|mount| !mount.has_plugin) {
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

    /// `doomed` are directories of the volumes that are to be deleted.
    async fn check(
        &self,
        volumes: &[(String, Option<HostStorage>)],
        doomed: Vec<PathBuf>,
        reach: Reach,
    ) -> Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let mut mounts = store.foreign_mounts().await?;
        if mounts.is_empty() {
            return Ok(());
        }
        follow_options(store, &mut mounts).await;
        let (deletes, mut places) = (!doomed.is_empty(), Vec::new());
        for (name, storage) in volumes {
            let own = match storage {
                Some(storage) => Some(storage.path().into()),
                None => store.find(name).await?.and_then(|volume| volume.data),
            };
            places.push((name.clone(), own));
            places.extend(doomed.iter().map(|path| (name.clone(), Some(path.clone()))));
        }
        let found = blocking(move || {
            let writers = ForeignWriters::new(mounts);
            let find = |(name, path): (String, Option<PathBuf>)| {
                Some((writers.find(&name, path.as_deref(), reach)?, name))
            };
            places.into_iter().find_map(find)
        });
        let Some((container, name)) = found.await? else {
            return Ok(());
        };
        let next = match store.docker_socket() {
            Some(_) if deletes => format!("stop it on this node with `docker stop {container}`"),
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
                has_plugin: false,
            }]);
            for place in ["data", "link"].map(|path| root.join(path)) {
                let found = [Reach::Whole, Reach::AnyPart]
                    .map(|reach| writers.find("db", Some(&place), reach).is_some());
                assert_eq!(found, [whole, any_part], "{volume:?} {source}");
            }
        }
    }
}
