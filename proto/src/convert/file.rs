//! Secrets and configs, and their places in containers.

use muster_types::{
    file::{FileLayout, FileMount, FilePin, FileSpec, StoredFile},
    version::Revision,
};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&FilePin> for v1::FilePin {
    fn from(domain: &FilePin) -> Self {
        Self {
            file_id: domain.file_id.to_string(),
            revision: domain.revision.0,
        }
    }
}

impl TryFrom<v1::FilePin> for FilePin {
    type Error = ConvertError;
    fn try_from(wire: v1::FilePin) -> Result<Self> {
        Ok(Self {
            file_id: field::id("file_id", &wire.file_id)?,
            revision: Revision(wire.revision),
        })
    }
}

impl From<&FileMount> for v1::FileMount {
    fn from(domain: &FileMount) -> Self {
        Self {
            kind: v1::FileKind::from(domain.kind).into(),
            name: domain.name.clone(),
            pin: domain.pin.as_ref().map(Into::into),
            target: domain.target.clone(),
            uid: domain.uid,
            gid: domain.gid,
            mode: domain.mode,
            layout: match domain.layout {
                FileLayout::File => v1::file_mount::Layout::File,
                FileLayout::Tree => v1::file_mount::Layout::Tree,
                FileLayout::Seed => v1::file_mount::Layout::Seed,
            }
            .into(),
            has_placeholders: domain.has_placeholders,
        }
    }
}

impl TryFrom<v1::FileMount> for FileMount {
    type Error = ConvertError;
    fn try_from(wire: v1::FileMount) -> Result<Self> {
        Ok(Self {
            layout: match wire.layout() {
                v1::file_mount::Layout::File => FileLayout::File,
                v1::file_mount::Layout::Tree => FileLayout::Tree,
                v1::file_mount::Layout::Seed => FileLayout::Seed,
            },
            kind: field::choice::<v1::FileKind, _>("kind", wire.kind)?,
            name: wire.name,
            pin: field::optional("pin", wire.pin)?,
            target: wire.target,
            uid: wire.uid,
            gid: wire.gid,
            mode: wire.mode,
            has_placeholders: wire.has_placeholders,
        })
    }
}

impl From<&FileSpec> for v1::FileSpec {
    fn from(domain: &FileSpec) -> Self {
        Self {
            kind: v1::FileKind::from(domain.kind).into(),
            name: domain.name.clone(),
            labels: domain.labels.clone(),
            has_placeholders: domain.has_placeholders,
        }
    }
}

impl TryFrom<v1::FileSpec> for FileSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::FileSpec) -> Result<Self> {
        Ok(Self {
            kind: field::choice::<v1::FileKind, _>("kind", wire.kind)?,
            name: wire.name,
            labels: wire.labels,
            has_placeholders: wire.has_placeholders,
        })
    }
}

impl From<&StoredFile> for v1::File {
    fn from(domain: &StoredFile) -> Self {
        Self {
            id: domain.id.to_string(),
            version: domain.version.0,
            created_at: domain.created_at.millis(),
            updated_at: domain.updated_at.millis(),
            spec: Some((&domain.spec).into()),
            revision: domain.newest().0,
            is_rotated: domain.is_rotated(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_not_printed() {
        let request = v1::CreateFileRequest {
            spec: None,
            content: Some(v1::FileContent {
                bytes: b"hunter2".to_vec(),
            }),
        };
        let shown = format!("{request:?}");
        assert!(shown.contains("FileContent(7 bytes)"), "{shown}");
    }
}
