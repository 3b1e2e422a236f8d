//! Volumes on paths and devices of this host. Their files belong to the user, so the markers are in a directory of the
//! daemon, and no removal deletes the files.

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
    dir: PathBuf,
    /// As the leader has named them last. Its other requests have only names.
    known: Arc<Mutex<BTreeMap<String, HostStorage>>>,
}

/// Why a path has no directory.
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
            known: Arc::default(),
        }
    }

    /// Takes what a request says about these names. No names stand for all.
    pub(super) fn note(
        &self,
        names: &[String],
        storages: impl Iterator<Item = (String, HostStorage)>,
    ) {
        let mut known = self.known.locked();
        known.retain(|name, _| !names.is_empty() && !names.contains(name));
        known.extend(storages);
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.known.locked().keys().cloned().collect()
    }

    pub(super) fn storage(&self, name: &str) -> Option<HostStorage> {
        self.known.locked().get(name).cloned()
    }

    fn records(&self, name: &str, storage: &HostStorage) -> PathBuf {
        let key = digest(&SHA256, format!("{name}\0{}", storage.path()).as_bytes());
        let key = key
            .as_ref()
            .first_chunk()
            .copied()
            .map_or(0, u128::from_be_bytes);
        self.dir.join(format!("{key:032x}"))
    }

    /// All links to a directory lead to one record. The target of a device's link can change at each boot.
    fn last_claim(&self, storage: &HostStorage) -> PathBuf {
        let path = match storage.file_system() {
            Some(_) => storage.path().into(),
            None => host_files::resolve(storage.path().as_ref()),
        };
        self.records("", &HostStorage::Bind(plain_path(&path.to_string_lossy())))
    }

    /// Returns a directory that has no access to the files of a device. It blocks.
    pub(super) fn find(
        &self,
        name: &str,
        storage: &HostStorage,
    ) -> Result<VolumeDirectory, Unusable> {
        let records = self.records(name, storage);
        let path = Path::new(storage.path());
        if storage.file_system().is_some() {
            return Ok(VolumeDirectory::of_device(
                records,
                path.to_owned(),
                None,
                host_files::file_system_on(path, BY_UUID),
            )
            .with_last_claim(self.last_claim(storage)));
        }
        Ok(VolumeDirectory::of_path(records, usable(path)?)
            .with_last_claim(self.last_claim(storage)))
    }

    /// Also mounts a device, unless the engine has it at `mount_point`. It blocks.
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
        Ok(VolumeDirectory::of_device(
            records,
            path.into(),
            Some(root),
            host_files::file_system_on(path, BY_UUID),
        )
        .with_last_claim(self.last_claim(storage)))
    }

    /// Describes storage without a marker. It blocks.
    pub(super) fn search(storage: &HostStorage) -> Option<Finding> {
        let path = Path::new(storage.path());
        if storage.file_system().is_some() {
            return (path.is_relative() || path.exists()).then(Finding::default);
        }
        let path = host_files::resolve(path);
        path.exists().then(|| {
            let is_empty = host_files::is_empty(&path).unwrap_or_default();
            Finding {
                is_shared: false,
                is_empty,
                digest: host_files::digest(&path),
            }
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
        || !matches!(usable(storage.path().as_ref()), Err(Unusable::Shared))
}

/// Returns the path without links.
fn usable(path: &Path) -> Result<PathBuf, Unusable> {
    let check = |path: &Path| match Mounts::read() {
        mounts if mounts.is_private(path) => Err(Unusable::Hidden),
        mounts if mounts.is_shared(path) => Err(Unusable::Shared),
        _ => Ok(()),
    };
    check(path)?;
    // This also triggers an automount.
    let path = host_files::resolve(path);
    check(&path)?;
    let is_special = |kind: fs::FileType| {
        kind.is_socket() || kind.is_fifo() || kind.is_char_device() || kind.is_block_device()
    };
    if fs::metadata(&path).is_ok_and(|found| is_special(found.file_type())) {
        return Err(Unusable::Shared);
    }
    Ok(path)
}

/// Returns the root of a device's file system. It stays mounted until the file is closed. Nothing removes files from
/// `dir` itself, so a mount that a crash leaves there is harmless.
fn mount_detached(dir: &Path, device: &str, kind: &str, options: &str) -> io::Result<File> {
    let point = dir.join(format!("mount-{:08x}", rand::random::<u32>()));
    fs::create_dir_all(&point)?;
    // The other options are flags of one mount.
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
