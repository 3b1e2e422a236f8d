//! Named volumes of an engine. Both engines keep the files of a volume in a directory whose parent belongs to this
//! volume alone, and remove the parent with the volume.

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

#[derive(Clone, Debug)]
pub struct ForeignMount {
    pub container_id: ContainerId,
    pub container: String,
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

/// Returns the file beside the `data` of an unnamed volume that says that it outlives its container.
#[must_use]
pub fn kept_record(data: &Path) -> PathBuf {
    data.with_file_name("muster.kept")
}

#[async_trait]
pub trait VolumeStore: Send + Sync {
    /// Docker Engine also lists [unnamed volumes](is_unnamed).
    async fn list(&self) -> Result<Vec<NamedVolume>>;

    async fn find(&self, name: &str) -> Result<Option<NamedVolume>>;

    /// Changes nothing if the volume exists.
    async fn create(&self, name: &str, options: &VolumeOptions) -> Result<NamedVolume>;

    /// Returns what the running containers that are no tasks of this node may write to. They include those of a node
    /// that this host was before its data directory was damaged.
    async fn foreign_mounts(&self) -> Result<Vec<ForeignMount>>;

    /// Returns the engine's socket if Docker Compose can use the same engine.
    fn docker_socket(&self) -> Option<&Path> {
        None
    }

    /// Returns whether the daemon sees the same at this path as the engine does.
    fn shares_path(&self, _path: &Path) -> bool {
        true
    }

    /// Returns the directory for removed data, which is on the file system of the volumes. It may not exist yet.
    /// Without `creates`, the result is `None` if the engine would have to create something for it.
    async fn former_directory(&self, creates: bool) -> Result<Option<PathBuf>>;

    /// Makes the volumes that have no name in the spec outlive the task's container, which keeps running. Returns their
    /// names by their targets. A second call returns the same, until the spec has them.
    async fn keep_image_volumes(
        &self,
        assignment: &Assignment,
        container: &ContainerId,
    ) -> Result<BTreeMap<String, String>>;

    /// Rejected while a container has the volume.
    async fn remove(&self, name: &str) -> Result<()>;
}
