//! Data of a task that is on its host, but outside of the engine's own directories.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};

use crate::mount::{MountSource, VolumeOptions, plain_path};

/// Paths at or below which every host has files of its own system, and no application keeps its data.
const SYSTEM_PATHS: [&str; 15] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/lib/modules",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/lib/modules",
    "/usr/share/zoneinfo",
];

/// File systems that several hosts mount from one device.
const SHARED_DISKS: [&str; 2] = ["gfs2", "ocfs2"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostStorage {
    /// The source of a bind mount.
    Bind(String),
    /// The options of a named volume that the driver `local` mounts from a path or from a device.
    Volume(BTreeMap<String, String>),
}

impl HostStorage {
    /// Returns `None` for a plain volume, a network file system, and a path of the host's system.
    #[must_use]
    pub fn of(source: &MountSource) -> Option<Self> {
        match source {
            MountSource::Bind { path, .. } => {
                can_have_data(path).then(|| Self::Bind(plain_path(path)))
            }
            MountSource::Volume { options, .. } => {
                Self::of_options(&options.driver, &options.driver_options)
            }
            MountSource::Tmpfs { .. } => None,
        }
    }

    #[must_use]
    pub fn of_options(driver: &str, options: &BTreeMap<String, String>) -> Option<Self> {
        let device = options.get("device")?;
        let kind = options.get("type").map_or("", String::as_str);
        let is_on_host = if is_bind(options) {
            can_have_data(device)
        } else {
            kind == "zfs" || device.starts_with("/dev/") && !SHARED_DISKS.contains(&kind)
        };
        (is_on_host && matches!(driver, "" | VolumeOptions::LOCAL))
            .then(|| Self::Volume(options.clone()))
    }

    /// Returns the directory, the file or the device.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Bind(path) => path,
            Self::Volume(options) => options.get("device").map_or("", String::as_str),
        }
    }

    /// Returns the type of the file system and its options, if the path is a device that has to be mounted.
    #[must_use]
    pub fn file_system(&self) -> Option<(&str, &str)> {
        let Self::Volume(options) = self else {
            return None;
        };
        let option = |name| options.get(name).map_or("", String::as_str);
        (!is_bind(options)).then(|| (option("type"), option("o")))
    }

    /// Returns whether the other's files are among this one's.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        Path::new(other.path()).starts_with(self.path())
    }

    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }
}

pub(crate) fn is_bind(options: &BTreeMap<String, String>) -> bool {
    let mut flags = options.get("o").into_iter().flat_map(|all| all.split(','));
    flags.any(|flag| matches!(flag.trim(), "bind" | "rbind"))
}

/// Returns false for the root, for sockets, and for the paths of the host's system.
pub(crate) fn can_have_data(path: &str) -> bool {
    let path = Path::new(path);
    let is_below = |system: &&str| path.starts_with(system);
    // udisks mounts disks in /run/media.
    let is_of_system = SYSTEM_PATHS.iter().any(is_below) && !path.starts_with("/run/media");
    path.is_absolute()
        && path.parent().is_some()
        && path.extension().is_none_or(|ending| ending != "sock")
        && !is_of_system
}

/// Returns whether the name of a volume is the source of a bind mount.
#[must_use]
pub fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    #[test]
    fn only_paths_and_disks_of_one_host_are_its_storage() {
        let volume = |options: &str| {
            let options = options.split(' ').map(|one| format!("volume-opt={one}"));
            format!(
                "source=db,{}",
                options.into_iter().collect::<Vec<_>>().join(",")
            )
        };
        let bind = |path: &str| format!("type=bind,source={path}");
        for (source, path) in [
            (bind("/srv//shop/./data/"), Some("/srv/shop/data")),
            (bind("/tmp/data"), Some("/tmp/data")),
            (bind("/devices"), Some("/devices")),
            (bind("/run/media/me/disk"), Some("/run/media/me/disk")),
            (bind("/"), None),
            (bind("/dev/dri"), None),
            (bind("/etc/localtime"), None),
            (bind("/srv/app.sock"), None),
            (volume("type=none o=bind device=/mnt/a"), Some("/mnt/a")),
            (volume("type=none o=bind device=/run/a"), None),
            (volume("type=ext4 device=/dev/sdb1"), Some("/dev/sdb1")),
            (volume("type=zfs device=tank/db"), Some("tank/db")),
            (volume("type=ocfs2 device=/dev/sdb1"), None),
            (volume("type=nfs o=addr=nas device=:/db"), None),
            (volume("type=cifs device=//nas/db"), None),
            (volume("type=tmpfs device=tmpfs"), None),
            (volume("device=/dev/sdb1") + ",volume-driver=other", None),
            ("source=db".to_owned(), None),
        ] {
            let mount = parse::mount(&format!("{source},target=/data")).unwrap();
            let storage = HostStorage::of(&mount.source);
            assert_eq!(storage.as_ref().map(HostStorage::path), path, "{source}");
        }
    }
}
