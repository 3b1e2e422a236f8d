//! Volumes whose data is on a path or a device of this host, and not in the engine's directory.
//!
//! [`HostVolumes`] remembers which storage the leader has named for each volume, and returns its [`VolumeDirectory`].
//! The files belong to the user. The markers are therefore kept in a directory of the daemon, and the removal of such a
//! volume never deletes its current files.

use std::{
    collections::BTreeMap,
    ffi::CString,
    fs::{self, File},
    io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use muster_proto::v1::{self, node_volume::Finding};
use muster_types::{host_storage::HostStorage, lock::MutexExt, mount::plain_path};
use ring::digest::{SHA256, digest};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{directory::VolumeDirectory, host_files, mounts::Mounts};

/// udev keeps a link to each device here, named after its file system.
const BY_UUID: &str = "/dev/disk/by-uuid";

#[derive(Clone, Debug)]
pub(super) struct HostVolumes {
    /// The daemon's directory that has a subdirectory of records for each volume.
    dir: PathBuf,
    /// The storage of each volume, from the leader's latest survey or job. Its other requests have only names.
    storages: Arc<Mutex<BTreeMap<String, HostStorage>>>,
}

/// The reason why a path cannot have the data of a pinned volume.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Unusable {
    #[error("is a socket, a device or on a shared file system; give its mount the scope shared")]
    Shared,
    #[error(
        "is hidden from the daemon by PrivateTmp= of its unit; use a path outside of /tmp and \
         /var/tmp"
    )]
    Hidden,
}

impl HostVolumes {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            storages: Arc::default(),
        }
    }

    /// Replaces the storage of the volumes with these names. An empty list of names stands for all volumes.
    pub(super) fn update_storages(
        &self,
        names: &[String],
        new_storages: impl Iterator<Item = (String, HostStorage)>,
    ) {
        let mut storages = self.storages.locked();
        if names.is_empty() {
            storages.clear();
        } else {
            storages.retain(|name, _| !names.contains(name));
        }
        storages.extend(new_storages);
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.storages.locked().keys().cloned().collect()
    }

    pub(super) fn storage(&self, name: &str) -> Option<HostStorage> {
        self.storages.locked().get(name).cloned()
    }

    /// Returns the directory with the marker of this volume on this storage.
    fn records(&self, name: &str, storage: &HostStorage) -> PathBuf {
        let key = digest(&SHA256, format!("{name}\0{}", storage.path()).as_bytes());
        let key = key
            .as_ref()
            .first_chunk()
            .copied()
            .map_or(0, u128::from_be_bytes);
        self.dir.join(format!("{key:032x}"))
    }

    /// Returns the file that says which volume has claimed this storage last.
    ///
    /// A path is resolved, so all links to one directory lead to the same file. The link of a device is not, because
    /// its target can change at each boot.
    fn last_claim(&self, storage: &HostStorage) -> PathBuf {
        let path = match storage.file_system() {
            Some(_) => storage.path().into(),
            None => host_files::resolve(storage.path().as_ref()),
        };
        self.records("", &HostStorage::Bind(plain_path(&path.to_string_lossy())))
    }

    /// Returns the volume's directory without mounting anything, so it has no access to the files of a device. Blocks.
    pub(super) fn find(
        &self,
        name: &str,
        storage: &HostStorage,
    ) -> Result<VolumeDirectory, Unusable> {
        let records = self.records(name, storage);
        let path = Path::new(storage.path());
        if storage.file_system().is_some() {
            let file_system = host_files::file_system_on(path, BY_UUID);
            let directory = VolumeDirectory::of_device(records, path.to_owned(), None, file_system);
            return Ok(directory.with_last_claim(self.last_claim(storage)));
        }
        let directory = VolumeDirectory::of_path(records, resolve_usable(path)?);
        Ok(directory.with_last_claim(self.last_claim(storage)))
    }

    /// Returns the volume's directory with access to its files. A device is mounted, unless the engine has already
    /// mounted it at `mount_point`. Blocks.
    pub(super) fn open(
        &self,
        name: &str,
        storage: &HostStorage,
        mount_point: Option<&Path>,
    ) -> Result<VolumeDirectory, String> {
        let records = self.records(name, storage);
        let path = storage.path();
        let Some((kind, options)) = storage.file_system() else {
            return self
                .find(name, storage)
                .map_err(|why| format!("{path} {why}"));
        };
        let root = match mount_point.filter(|point| host_files::is_mount_point(point)) {
            Some(point) => File::open(point),
            None => mount_detached(&self.dir, path, kind, options),
        };
        let root = root.map_err(|error| {
            format!(
                "the daemon cannot mount {path} ({error}); check the device, or mount it on the \
                 host and name its path"
            )
        })?;
        let file_system = host_files::file_system_on(path, BY_UUID);
        let directory = VolumeDirectory::of_device(records, path.into(), Some(root), file_system);
        Ok(directory.with_last_claim(self.last_claim(storage)))
    }

    /// Describes what is on storage that has no marker. Returns `None` if the storage does not exist. Blocks.
    pub(super) fn search(storage: &HostStorage) -> Option<Finding> {
        let path = Path::new(storage.path());
        if storage.file_system().is_some() {
            // A relative path is the name of a ZFS dataset, which cannot be checked.
            return (path.is_relative() || path.exists()).then(Finding::default);
        }
        let path = host_files::resolve(path);
        if !path.exists() {
            return None;
        }
        Some(Finding {
            is_shared: false,
            is_empty: host_files::is_empty(&path).unwrap_or(false),
            digest: host_files::digest(&path),
        })
    }
}

impl Unusable {
    pub(super) fn describe(self, name: String) -> v1::NodeVolume {
        let shared = Finding {
            is_shared: true,
            ..Finding::default()
        };
        v1::NodeVolume {
            name,
            is_unreadable: matches!(self, Self::Hidden),
            finding: matches!(self, Self::Shared).then_some(shared),
            ..v1::NodeVolume::default()
        }
    }
}

/// Returns whether the storage is on a disk of this host. It blocks.
pub(super) fn is_on_own_disk(storage: &HostStorage) -> bool {
    storage.file_system().is_some()
        || !matches!(
            resolve_usable(storage.path().as_ref()),
            Err(Unusable::Shared)
        )
}

/// Returns the path without symbolic links, if it can have the data of a pinned volume.
fn resolve_usable(path: &Path) -> Result<PathBuf, Unusable> {
    // The first check avoids any access to a shared file system.
    check_mount(path)?;
    // This also triggers an automount.
    let path = host_files::resolve(path);
    check_mount(&path)?;
    if fs::metadata(&path).is_ok_and(|stat| is_special_file(stat.file_type())) {
        return Err(Unusable::Shared);
    }
    Ok(path)
}

fn check_mount(path: &Path) -> Result<(), Unusable> {
    let mounts = Mounts::read();
    if mounts.is_private(path) {
        Err(Unusable::Hidden)
    } else if mounts.is_shared(path) {
        Err(Unusable::Shared)
    } else {
        Ok(())
    }
}

fn is_special_file(kind: fs::FileType) -> bool {
    kind.is_socket() || kind.is_fifo() || kind.is_char_device() || kind.is_block_device()
}

/// Mounts a device, opens its root directory, and detaches the mount. The file system stays mounted until the returned
/// file is closed.
///
/// The temporary mount point is directly in `dir`. Nothing deletes files there, so a mount that a crash leaves behind
/// is harmless.
fn mount_detached(dir: &Path, device: &str, kind: &str, options: &str) -> io::Result<File> {
    let point = dir.join(format!("mount-{:08x}", rand::random::<u32>()));
    fs::create_dir_all(&point)?;
    // Only options with a value go to the file system. The others are flags of a single mount.
    let values: Vec<_> = options
        .split(',')
        .filter(|option| option.contains('='))
        .collect();
    let values = CString::new(values.join(","))?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    let root = mount(device, &point, kind, flags, values.as_c_str())
        .map_err(io::Error::from)
        .and_then(|()| {
            let root = File::open(&point);
            unmount(&point, UnmountFlags::DETACH)?;
            root
        });
    let _ = fs::remove_dir(point);
    root
}
