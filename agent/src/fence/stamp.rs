//! The leases and the fenced containers, as stored for the guard and for the next daemon.
//!
//! The file is one line with a checksum, and is overwritten in place. So a renewal needs no free space, and a reader
//! notices half a write. The file is not synced, because it need not outlast the host's kernel.

use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use muster_types::id::{StandbyId, TaskId};
use serde::{Deserialize, Serialize};

use crate::{executor::ContainerId, volatile};

const FILE: &str = "fence-leases";
/// The file grows in steps of this size, so it has room for further containers when the disk is full.
const GROWTH_BYTES: usize = 16 << 10;

/// Times are since boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FenceStamp {
    pub(super) boot_id: String,
    pub(super) expiries: BTreeMap<StandbyId, Duration>,
    pub(super) containers: Vec<FencedContainer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FencedContainer {
    pub(super) task: TaskId,
    pub(super) id: String,
    /// The control file of its cgroup, once it is known. The guard then needs no engine.
    pub(super) freezer: Option<String>,
    /// Expiry of the first of its leases.
    pub(super) until: Duration,
    pub(super) is_stopping: bool,
}

impl FencedContainer {
    pub(super) fn container(&self) -> ContainerId {
        ContainerId(self.id.clone())
    }
}

pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

impl FenceStamp {
    pub(super) fn empty(boot_id: String) -> Self {
        Self {
            boot_id,
            expiries: BTreeMap::new(),
            containers: Vec::new(),
        }
    }

    /// Returns `None` if there is no stamp or it cannot be read. Blocking.
    pub(super) fn read(data_dir: &Path) -> Option<Self> {
        let text = volatile::read(&path(data_dir)).ok()?;
        let (checksum, json) = text.lines().next()?.split_once(' ')?;
        if u32::from_str_radix(checksum, 16).ok()? != crc32fast::hash(json.as_bytes()) {
            return None;
        }
        serde_json::from_str(json).ok()
    }

    /// Blocking.
    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        volatile::write(&path(data_dir), |path| self.write_at(path))
    }

    fn write_at(&self, path: &Path) -> io::Result<()> {
        let json = serde_json::to_string(self)?;
        let checksum = crc32fast::hash(json.as_bytes());
        let mut bytes = format!("{checksum:08x} {json}\n").into_bytes();
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        if file.metadata()?.len() < bytes.len() as u64 {
            bytes.resize(bytes.len().next_multiple_of(GROWTH_BYTES), b'\n');
        }
        file.write_all_at(&bytes, 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_stamp_is_read_as_written_and_a_mixture_of_two_is_none() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(FenceStamp::read(dir.path()), None);
        let short = FenceStamp::empty("boot".to_owned());
        let mut long = short.clone();
        long.expiries
            .insert(StandbyId::from_bits(1), Duration::from_secs(777));
        for stamp in [&long, &short, &long] {
            stamp.write(dir.path()).unwrap();
            assert_eq!(FenceStamp::read(dir.path()).as_ref(), Some(stamp));
        }
        let text = fs::read_to_string(path(dir.path())).unwrap();
        fs::write(path(dir.path()), text.replace(":777", ":977")).unwrap();
        assert_eq!(FenceStamp::read(dir.path()), None);
    }
}
