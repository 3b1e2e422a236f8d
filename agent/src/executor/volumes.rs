//! Named volumes of an engine. Both engines keep the files of a volume in a directory whose parent belongs to this
//! volume alone, and remove the parent with the volume.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use muster_types::{host_storage::HostStorage, mount::VolumeOptions};

use super::Result;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedVolume {
    pub name: String,
    /// The directory that containers mount. `None` for a volume with a driver or with options.
    pub data: Option<PathBuf>,
    /// Set if its options name a path or a device of this host.
    pub storage: Option<HostStorage>,
    /// Where the engine mounts such a volume on the host while a container has it.
    pub mount_point: Option<PathBuf>,
}

#[async_trait]
pub trait VolumeStore: Send + Sync {
    /// Lists the volumes that have a name.
    async fn list(&self) -> Result<Vec<NamedVolume>>;

    async fn find(&self, name: &str) -> Result<Option<NamedVolume>>;

    /// Changes nothing if the volume exists.
    async fn create(&self, name: &str, options: &VolumeOptions) -> Result<NamedVolume>;

    /// Returns the name of a running container that is no task, and may write to the volume, or to its path on the host.
    async fn foreign_writer(&self, _name: &str, _path: Option<&str>) -> Result<Option<String>> {
        Ok(None)
    }

    /// Returns whether the daemon sees the same at this path as the engine does.
    fn shares_path(&self, _path: &Path) -> bool {
        true
    }

    /// Rejected while a container has the volume.
    async fn remove(&self, name: &str) -> Result<()>;
}
