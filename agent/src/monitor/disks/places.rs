//! Groups the directories of the daemon, of the engine and of the volumes by their file systems, and chooses where a
//! write is tried.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::libc;

use super::device;
use crate::volumes::VolumeLocation;

/// Stands for the devices of file systems that fail even `stat`.
const UNREADABLE_DEVICE: u64 = u64::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct WatchedDisks {
    pub(super) by_device: BTreeMap<u64, WatchedDisk>,
    /// The device with the writable layers of containers.
    pub(super) of_containers: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct WatchedDisk {
    /// The path that names it in messages.
    pub(super) shown_path: String,
    /// Directories on it. The first one in which a trial has a result counts. Programs that watch their directories
    /// can notice a trial, so those outside of the volumes come first.
    pub(super) directories: Vec<PathBuf>,
    /// The daemon or the engine keeps its files there.
    pub(super) stops_node: bool,
    pub(super) volumes: Vec<VolumeLocation>,
}

impl WatchedDisks {
    pub(super) async fn find(
        of_daemon: PathBuf,
        of_engine: Vec<PathBuf>,
        volumes: Vec<VolumeLocation>,
    ) -> Self {
        let find = move || {
            let mut disks = Self {
                by_device: BTreeMap::new(),
                of_containers: of_engine.first().and_then(|dir| device(dir)),
            };
            // The last of these directories on a device names it.
            for dir in of_engine.into_iter().chain([of_daemon]) {
                disks.add_own(dir);
            }
            for volume in volumes {
                disks.add_volume(volume);
            }
            disks
        };
        tokio::task::spawn_blocking(find).await.unwrap_or_default()
    }

    fn disk_of(&mut self, path: &Path) -> Option<&mut WatchedDisk> {
        let device = match fs::metadata(path) {
            Ok(stat) => stat.dev(),
            Err(error) if error.raw_os_error() == Some(libc::EIO) => UNREADABLE_DEVICE,
            Err(_) => return None,
        };
        Some(self.by_device.entry(device).or_default())
    }

    fn add_own(&mut self, dir: PathBuf) {
        if let Some(disk) = self.disk_of(&dir) {
            disk.shown_path = dir.display().to_string();
            disk.stops_node = true;
            disk.directories.insert(0, dir);
        }
    }

    fn add_volume(&mut self, volume: VolumeLocation) {
        let Some(disk) = self.disk_of(&volume.path) else {
            return;
        };
        if disk.directories.is_empty() {
            disk.shown_path.clone_from(&volume.shown_path);
            let own_device = device(&volume.path);
            let on_device = volume
                .path
                .ancestors()
                .take_while(|dir| device(dir) == own_device);
            disk.directories
                .extend(on_device.last().map(Path::to_owned));
            disk.directories.push(volume.path.clone());
        }
        disk.directories.extend(volume.path_of_writer.clone());
        disk.volumes.push(volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_volume_on_the_disk_of_the_daemon_is_not_tried_itself() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("db");
        fs::create_dir(&data).unwrap();
        let volume = |name: &str| VolumeLocation {
            name: name.to_owned(),
            path: dir.path().join(name),
            shown_path: name.to_owned(),
            path_of_writer: None,
        };
        let volumes = vec![volume("db"), volume("missing")];
        let disks = WatchedDisks::find(dir.path().to_owned(), Vec::new(), volumes).await;
        assert_eq!(disks.by_device.len(), 1);
        let disk = &disks.by_device[&device(&data).unwrap()];
        assert!(disk.stops_node);
        assert_eq!(disk.directories, [dir.path()]);
        assert_eq!(disk.volumes.len(), 1);
    }
}
