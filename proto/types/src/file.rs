//! Stored files: secrets and configs. The cluster keeps them encrypted, and mounts them into the
//! containers of services.
//!
//! A file has revisions. Each service uses one of them, so a rollback restores the content
//! too. Managers seal and open the content. This module never sees it.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{SeqAccess, Visitor},
};

use crate::{
    id::FileId,
    mount::plain_path,
    time::Timestamp,
    version::{Revision, Version},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FileKind {
    /// No command shows its content.
    Secret,
    Config,
}

impl FileKind {
    /// Maximum size of the content, as in Docker.
    #[must_use]
    pub fn bytes_max(self) -> usize {
        match self {
            FileKind::Secret => 500 << 10,
            FileKind::Config => 1000 << 10,
        }
    }

    /// Returns the directory in the container from which relative targets start.
    fn dir(self) -> &'static str {
        match self {
            FileKind::Secret => "/run/secrets",
            FileKind::Config => "",
        }
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            FileKind::Secret => "secret",
            FileKind::Config => "config",
        })
    }
}

/// Settings of a stored file that users decide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSpec {
    pub kind: FileKind,
    /// No other file of this kind has the name.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The content has placeholders, and each task gets it with its own values. Cannot change.
    #[serde(default, skip_serializing_if = "is_off")]
    pub has_placeholders: bool,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_off(has_placeholders: &bool) -> bool {
    !*has_placeholders
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    pub id: FileId,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: FileSpec,
    /// The newest revision, and the earlier ones that are still in use.
    pub revisions: BTreeMap<Revision, SealedContent>,
    /// Number of the next revision.
    pub next: Revision,
    /// The revision that counts as the newest, because the rollback of a stack has returned to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Revision>,
    /// The revision that `secret update` has stored last. The earlier ones may have leaked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Revision>,
}

impl StoredFile {
    /// Returns the number of the newest revision.
    #[must_use]
    pub fn newest(&self) -> Revision {
        let last = || self.revisions.keys().next_back().copied();
        self.restored.or_else(last).unwrap_or_default()
    }

    /// Returns whether the newest revision comes from `secret update`.
    #[must_use]
    pub fn is_rotated(&self) -> bool {
        self.rotated == Some(self.newest())
    }

    #[must_use]
    pub fn newest_pin(&self) -> FilePin {
        FilePin {
            file_id: self.id,
            revision: self.newest(),
        }
    }
}

/// Encrypted content. Copies share the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedContent(Arc<[u8]>);

impl SealedContent {
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SealedContent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SealedContent({} bytes)", self.0.len())
    }
}

/// As one run of bytes. A list of numbers would be half as large again in the log.
impl Serialize for SealedContent {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for SealedContent {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct BytesVisitor;
        impl<'de> Visitor<'de> for BytesVisitor {
            type Value = Vec<u8>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
                Ok(bytes.to_vec())
            }

            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
                Ok(bytes)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<u8>, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = list.next_element()? {
                    bytes.push(byte);
                }
                Ok(bytes)
            }
        }
        from.deserialize_byte_buf(BytesVisitor).map(Self::new)
    }
}

/// Effect of an update of a secret or config on the services that use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContentChange {
    Kept,
    /// Services with an earlier revision are updated to the newest one.
    RolledOut,
    /// Becomes the newest revision, and all services are updated to it.
    New(SealedContent),
}

/// One revision of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FilePin {
    pub file_id: FileId,
    pub revision: Revision,
}

/// What the content of a stored file becomes on the node.
///
/// The last two are [archives of a project's files](crate::project). An archive is the content of all mounts with one
/// target, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileLayout {
    #[default]
    File,
    /// It is unpacked in memory, and mounted read-only.
    Tree,
    /// Its files are merged into the volume that is mounted at the target.
    Seed,
}

impl FileLayout {
    #[must_use]
    pub fn is_file(&self) -> bool {
        *self == Self::File
    }
}

/// A stored file in the containers of a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileMount {
    pub kind: FileKind,
    /// Name of the stored file.
    pub name: String,
    /// The revision that the service uses. Managers set it. `None` stands for the newest one.
    pub pin: Option<FilePin>,
    /// Path in the container. See [`FileMount::path`].
    pub target: String,
    /// Owner of the mounted file.
    pub uid: u32,
    pub gid: u32,
    /// Permission bits of the mounted file.
    pub mode: u32,
    /// [`FileSpec::has_placeholders`] of the stored file. Managers set it together with the pin.
    #[serde(default, skip_serializing_if = "is_off")]
    pub has_placeholders: bool,
    #[serde(default, skip_serializing_if = "FileLayout::is_file")]
    pub layout: FileLayout,
}

impl FileMount {
    /// The bits of a mode that a mounted file can have.
    pub const PERMISSIONS: u32 = 0o777;
    /// Docker's default: everybody in the container may read the file.
    pub const MODE: u32 = 0o444;

    /// Mounts the newest revision under the file's own name.
    #[must_use]
    pub fn new(kind: FileKind, name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            kind,
            target: name.clone(),
            name,
            pin: None,
            uid: 0,
            gid: 0,
            mode: Self::MODE,
            has_placeholders: false,
            layout: FileLayout::File,
        }
    }

    /// Returns the absolute path in the container. Relative targets of secrets start at
    /// `/run/secrets`, and those of configs at `/`.
    #[must_use]
    pub fn path(&self) -> String {
        if self.target.starts_with('/') {
            plain_path(&self.target)
        } else {
            plain_path(&format!("{}/{}", self.kind.dir(), self.target))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_targets_have_a_directory_for_each_kind() {
        let path = |kind, target: &str| {
            let mount = FileMount {
                target: target.to_owned(),
                ..FileMount::new(kind, "db")
            };
            mount.path()
        };
        assert_eq!(path(FileKind::Secret, "db"), "/run/secrets/db");
        assert_eq!(path(FileKind::Secret, "a//b"), "/run/secrets/a/b");
        assert_eq!(path(FileKind::Secret, "/etc/./db"), "/etc/db");
        assert_eq!(path(FileKind::Config, "db"), "/db");
        assert_eq!(path(FileKind::Config, "/etc/db"), "/etc/db");
    }

    #[test]
    fn sealed_content_is_not_printed() {
        let sealed = SealedContent::new(b"abc".to_vec());
        assert_eq!(format!("{sealed:?}"), "SealedContent(3 bytes)");
    }
}
