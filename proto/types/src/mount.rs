//! Mounts of a container.

use std::{collections::BTreeMap, fmt, path::Path};

use serde::{Deserialize, Serialize};

use crate::host_storage;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MountSource {
    /// A volume of the engine, created on first use. An empty name stands for a new volume of each
    /// container, which is removed with it.
    Volume {
        name: String,
        #[serde(default, skip_serializing_if = "VolumeOptions::is_default")]
        options: VolumeOptions,
    },
    /// A path on the host.
    Bind {
        path: String,
        #[serde(default, skip_serializing_if = "BindOptions::is_default")]
        options: BindOptions,
    },
    /// A file system in memory. A `size_bytes` of zero means the engine's default.
    Tmpfs {
        size_bytes: u64,
        mode: Option<u32>,
        /// Further mount options, such as `exec` and `uid=1000`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        options: Vec<String>,
    },
}

/// A socket for Docker's API, which a node mounts in place of a well-known path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiSocket {
    Full,
    ReadOnly,
}

impl ApiSocket {
    /// Paths that stand for [`ApiSocket::Full`].
    const FULL: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
    /// Path that stands for [`ApiSocket::ReadOnly`].
    pub const READ_ONLY: &str = "/run/muster/read-only/docker.sock";
}

impl MountSource {
    /// Returns the socket that the source stands for.
    #[must_use]
    pub fn api_socket(&self) -> Option<ApiSocket> {
        let MountSource::Bind { path, .. } = self else {
            return None;
        };
        // Paths compare by their components, so repeated slashes make no difference.
        let is = |known: &str| Path::new(path) == Path::new(known);
        if ApiSocket::FULL.into_iter().any(is) {
            return Some(ApiSocket::Full);
        }
        is(ApiSocket::READ_ONLY).then_some(ApiSocket::ReadOnly)
    }

    /// Returns a volume without options.
    #[must_use]
    pub fn volume(name: impl Into<String>) -> Self {
        MountSource::Volume {
            name: name.into(),
            options: VolumeOptions::default(),
        }
    }

    /// Returns a path on the host, without options.
    #[must_use]
    pub fn bind(path: impl Into<String>) -> Self {
        MountSource::Bind {
            path: path.into(),
            options: BindOptions::default(),
        }
    }
}

/// How the engine creates a volume. A volume that exists keeps the options that it was created with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    /// Empty stands for the engine's own driver, `local`.
    pub driver: String,
    /// Options of the driver. They can contain passwords.
    pub driver_options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Leaves a new volume empty, instead of copying the files that the image has at the target.
    pub no_copy: bool,
    /// `None` mounts the whole volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<VolumePart>,
}

/// What a container mounts of a volume that has data of a [project](crate::project).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VolumePart {
    /// The volume stands for a single file, which has the name [`VolumePart::FILE`] in it.
    File,
    /// A file or a directory, by its relative path.
    Below(String),
}

impl VolumePart {
    pub const FILE: &str = "file";
}

impl VolumeOptions {
    /// Name of the driver that every engine has.
    pub const LOCAL: &str = "local";

    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    /// `None` stands for the engine's default, `rprivate`.
    pub propagation: Option<Propagation>,
    /// Creates a missing directory on the host. Without it, the task fails.
    pub create_source: bool,
}

impl BindOptions {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether file systems that are mounted below a directory later appear on the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Propagation {
    Private,
    RecursivePrivate,
    /// In both directions.
    Shared,
    RecursiveShared,
    /// From the host to the container.
    Slave,
    RecursiveSlave,
}

impl Propagation {
    pub const ALL: [Self; 6] = [
        Propagation::Private,
        Propagation::RecursivePrivate,
        Propagation::Shared,
        Propagation::RecursiveShared,
        Propagation::Slave,
        Propagation::RecursiveSlave,
    ];

    /// Returns the name that `mount` and the engine use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Propagation::Private => "private",
            Propagation::RecursivePrivate => "rprivate",
            Propagation::Shared => "shared",
            Propagation::RecursiveShared => "rshared",
            Propagation::Slave => "slave",
            Propagation::RecursiveSlave => "rslave",
        }
    }
}

impl fmt::Display for Propagation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
}

impl Mount {
    /// Returns whether `target` is the mount's target, however the path is written.
    #[must_use]
    pub fn is_at(&self, target: &str) -> bool {
        plain_path(&self.target) == plain_path(target)
    }

    /// Returns the name of the volume or the path of the host, if it can have data that outlives a task.
    #[must_use]
    pub fn data_source(&self) -> Option<&str> {
        match &self.source {
            MountSource::Volume { name, .. } if !name.is_empty() => Some(name),
            MountSource::Bind { path, .. } if host_storage::can_have_data(path) => Some(path),
            MountSource::Volume { .. } | MountSource::Bind { .. } | MountSource::Tmpfs { .. } => {
                None
            }
        }
    }

    /// Returns whether the task may write to a volume that is deleted with its container.
    #[must_use]
    pub fn is_nameless(&self) -> bool {
        !self.read_only
            && matches!(&self.source, MountSource::Volume { name, options } if name.is_empty() && options.is_local())
    }

    /// Returns whether the task may write data to the mount that outlives it. Two tasks of one slot must not do that at
    /// the same time.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        !self.read_only && self.data_source().is_some()
    }

    /// Guesses from the target's name whether the source is a single file.
    #[must_use]
    pub fn looks_like_file(&self) -> bool {
        let target = std::path::Path::new(&self.target);
        // Not `php8.2`, `.s.PGSQL.5432`, `conf.d`, `app.sock`, `example.com`, `repo.git` or
        // Meilisearch's `data.ms`.
        let ending = target.extension().and_then(|ending| ending.to_str());
        let has_ending = ending.is_some_and(|ending| {
            !ending.starts_with(|first: char| first.is_ascii_digit())
                && !["d", "sock", "socket", "com", "net", "org", "git", "ms"].contains(&ending)
        });
        // `Caddyfile`, but not `profile`.
        let name = target.file_name().and_then(|name| name.to_str());
        let is_named_so = name.is_some_and(|name| {
            name == ".env" || name.starts_with(char::is_uppercase) && name.ends_with("file")
        });
        (has_ending || is_named_so)
            && !["/run", "/var/run"]
                .iter()
                .any(|above| target.starts_with(above))
    }

    /// Returns the options if the source is a volume.
    #[must_use]
    pub fn volume_options(&self) -> Option<&VolumeOptions> {
        match &self.source {
            MountSource::Volume { options, .. } => Some(options),
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
        }
    }

    #[must_use]
    pub fn volume_part(&self) -> Option<&VolumePart> {
        self.volume_options()?.part.as_ref()
    }

    /// Returns the path if the source is one of the host.
    #[must_use]
    pub fn bind_source(&self) -> Option<&str> {
        match &self.source {
            MountSource::Bind { path, .. } => Some(path),
            MountSource::Volume { .. } | MountSource::Tmpfs { .. } => None,
        }
    }

    /// Returns the path of the host without which the task cannot start.
    #[must_use]
    pub fn needed_path(&self) -> Option<&str> {
        match &self.source {
            MountSource::Bind { options, .. } if options.create_source => None,
            source => self.bind_source().filter(|_| source.api_socket().is_none()),
        }
    }
}

/// Describes the values that [`is_tmpfs_option`] accepts.
pub const TMPFS_OPTIONS: &str =
    "exec, noexec, suid, nosuid, dev, nodev, noatime, relatime, uid=N, gid=N and nr_inodes=N";

/// Returns whether a tmpfs can have this mount option, beside its size and mode.
#[must_use]
pub fn is_tmpfs_option(option: &str) -> bool {
    match option.split_once('=') {
        Some(("uid" | "gid", id)) => !id.starts_with('+') && id.parse::<u32>().is_ok(),
        Some(("nr_inodes", count)) => {
            let digits = count.strip_suffix(['k', 'm', 'g']).unwrap_or(count);
            !digits.starts_with('+') && digits.parse::<u32>().is_ok()
        }
        Some(_) => false,
        None => matches!(
            option.strip_prefix("no").unwrap_or(option),
            "exec" | "suid" | "dev" | "atime" | "diratime" | "relatime"
        ),
    }
}

/// Removes redundant slashes and `.` components from an absolute path. Returns other strings
/// unchanged.
#[must_use]
pub fn plain_path(path: &str) -> String {
    if !path.starts_with('/') {
        return path.to_owned();
    }
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let plain: String = parts.map(|part| format!("/{part}")).collect();
    if plain.is_empty() {
        "/".to_owned()
    } else {
        plain
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_path_is_written_in_many_ways() {
        for path in ["/data", "/data/", "//data", "/data/.", "/./data//"] {
            assert_eq!(plain_path(path), "/data", "{path}");
        }
        for (path, plain) in [
            ("/", "/"),
            ("//.", "/"),
            ("data/", "data/"),
            ("", ""),
            ("/a/../b/", "/a/../b"),
            ("/.a", "/.a"),
        ] {
            assert_eq!(plain_path(path), plain, "{path}");
        }
    }
}
