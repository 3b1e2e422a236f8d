//! The interface to the named volumes of an engine, which [`crate::volumes`] uses.
//!
//! Both engines keep the files of a plain volume in a directory whose parent belongs to this volume alone, and remove
//! that parent with the volume. Muster relies on this to keep markers and former data beside the files. An engine knows
//! nothing about generations.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use muster_types::{assignment::Assignment, host_storage::HostStorage, mount::VolumeOptions};

use super::{ContainerId, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedVolume {
    pub name: String,
    /// The directory that containers mount. `None` for a volume with a driver or with options.
    pub data: Option<PathBuf>,
    /// Set if its options name a path or a device of this host.
    pub storage: Option<HostStorage>,
    /// Where the engine mounts such a volume on the host while a container has it.
    pub mount_point: Option<PathBuf>,
    /// It has another driver than `local`.
    pub has_plugin: bool,
}

/// A writable mount of a running container that is not a task of this node.
#[derive(Clone, Debug)]
pub struct ForeignMount {
    pub container_id: ContainerId,
    /// The name of the container.
    pub container: String,
    /// The name of the mounted volume. `None` for a bind mount.
    pub volume: Option<String>,
    pub source: PathBuf,
    /// The volume has another driver than `local`.
    pub has_plugin: bool,
}

/// Returns whether this is a name that Docker Engine gives to a volume without one.
#[must_use]
pub fn is_unnamed(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the path of a file beside the `data` of an unnamed volume. If it exists, the volume outlives its container.
#[must_use]
pub fn kept_record(data: &Path) -> PathBuf {
    data.with_file_name("muster.kept")
}

#[async_trait]
pub trait VolumeStore: Send + Sync {
    /// Lists the volumes. Docker Engine also lists [unnamed volumes](is_unnamed).
    async fn list(&self) -> Result<Vec<NamedVolume>>;

    async fn find(&self, name: &str) -> Result<Option<NamedVolume>>;

    /// Creates a volume. If it exists, it is returned unchanged, even if it has other options.
    async fn create(&self, name: &str, options: &VolumeOptions) -> Result<NamedVolume>;

    /// Returns the writable mounts of the running containers that are not tasks of this node. Those include the tasks
    /// from an earlier membership of this host, as are left after its data directory was damaged.
    async fn foreign_mounts(&self) -> Result<Vec<ForeignMount>>;

    /// Returns the engine's socket if Docker Compose can use the same engine.
    fn docker_socket(&self) -> Option<&Path> {
        None
    }

    /// Returns whether the daemon sees the same at this path as the engine does.
    fn shares_path(&self, _path: &Path) -> bool {
        true
    }

    /// Returns the directory for removed data, which is on the same file system as the volumes. The directory may not
    /// exist yet. If the engine first has to create something for it and `creates` is false, the result is `None`.
    async fn former_directory(&self, creates: bool) -> Result<Option<PathBuf>>;

    /// Makes the volumes that have no name in the spec outlive the task's container, which keeps running. Returns for
    /// each target the volume's name, or why it could not be kept. Further calls return the same names, until the spec
    /// mounts these volumes.
    async fn keep_image_volumes(
        &self,
        assignment: &Assignment,
        container: &ContainerId,
    ) -> Result<BTreeMap<String, Result<String>>>;

    /// Removes a volume with its files. It is rejected while a container uses the volume.
    async fn remove(&self, name: &str) -> Result<()>;
}
