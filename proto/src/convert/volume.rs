//! Converts the markers, claims and copies of pinned volumes to and from the messages of managers and agents.
//!
//! A claim with an unknown kind of content is read as `Marked`, the strictest kind, so a claim from a later version is
//! safe to follow.

use muster_types::{
    host_storage::HostStorage,
    volume::{Claim, ExpectedContent, ForeignWriter, Marker, VolumeCopy},
};

use super::{ConvertError, Result, field};
use crate::v1::{self, volume_claim};

impl From<Marker> for v1::VolumeMarker {
    fn from(domain: Marker) -> Self {
        Self {
            id: domain.id.to_string(),
            generation: domain.generation,
        }
    }
}

impl TryFrom<v1::VolumeMarker> for Marker {
    type Error = ConvertError;

    fn try_from(wire: v1::VolumeMarker) -> Result<Self> {
        Ok(Self {
            id: field::id("id", &wire.id)?,
            generation: wire.generation,
        })
    }
}

impl From<&ForeignWriter> for v1::ForeignWriter {
    fn from(domain: &ForeignWriter) -> Self {
        Self {
            name: domain.name().to_owned(),
            process_id: domain.process_id(),
        }
    }
}

impl From<&v1::ForeignWriter> for ForeignWriter {
    fn from(wire: &v1::ForeignWriter) -> Self {
        Self::new(&wire.name, wire.process_id)
    }
}

impl From<&HostStorage> for v1::HostStorage {
    fn from(domain: &HostStorage) -> Self {
        match domain.clone() {
            HostStorage::Bind(path) => Self {
                path,
                ..Self::default()
            },
            HostStorage::Volume(options) => Self {
                options,
                ..Self::default()
            },
        }
    }
}

impl From<v1::HostStorage> for HostStorage {
    fn from(wire: v1::HostStorage) -> Self {
        if wire.options.is_empty() {
            Self::Bind(wire.path)
        } else {
            Self::Volume(wire.options)
        }
    }
}

impl From<&Claim> for v1::VolumeClaim {
    fn from(domain: &Claim) -> Self {
        let (content, upload) = match domain.content {
            ExpectedContent::New => (volume_claim::Content::New, None),
            ExpectedContent::Reset => (volume_claim::Content::Reset, None),
            ExpectedContent::Existing => (volume_claim::Content::Existing, None),
            ExpectedContent::Imported(upload) => (volume_claim::Content::Imported, Some(upload)),
            ExpectedContent::Marked => (volume_claim::Content::Marked, None),
        };
        Self {
            name: domain.name.clone(),
            marker: Some(domain.marker.into()),
            content: content.into(),
            upload_id: upload.map(|id| id.to_string()).unwrap_or_default(),
            storage: domain.storage.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::VolumeClaim> for Claim {
    type Error = ConvertError;

    fn try_from(wire: v1::VolumeClaim) -> Result<Self> {
        let content = match wire.content() {
            volume_claim::Content::New => ExpectedContent::New,
            volume_claim::Content::Reset => ExpectedContent::Reset,
            volume_claim::Content::Existing => ExpectedContent::Existing,
            volume_claim::Content::Imported => {
                ExpectedContent::Imported(field::id("upload_id", &wire.upload_id)?)
            }
            // The strictest reading is safe for content of later versions.
            volume_claim::Content::Marked | volume_claim::Content::Unspecified => {
                ExpectedContent::Marked
            }
        };
        Ok(Self {
            marker: field::required("marker", wire.marker)?,
            name: wire.name,
            content,
            storage: wire.storage.map(Into::into),
        })
    }
}

impl TryFrom<&v1::NodeVolume> for VolumeCopy {
    type Error = ConvertError;

    fn try_from(wire: &v1::NodeVolume) -> Result<Self> {
        Ok(match field::optional("marker", wire.marker.clone())? {
            Some(marker) if wire.successor.is_some() => Self::Superseded(marker),
            Some(marker) => Self::Marked(marker),
            None if wire.is_on_device => Self::OnDevice,
            None if wire.is_remote => Self::Remote,
            None if wire.is_unreadable => Self::Unreadable,
            None => match wire.finding {
                Some(finding) if finding.is_shared => Self::Shared,
                Some(finding) if finding.is_empty => Self::Empty,
                Some(finding) => Self::Found(finding.digest),
                None => Self::Unmarked,
            },
        })
    }
}

impl From<muster_types::volume::FormerOrigin> for v1::FormerOrigin {
    fn from(origin: muster_types::volume::FormerOrigin) -> Self {
        use muster_types::volume::FormerOrigin as Origin;
        match origin {
            Origin::Current => Self::Current,
            Origin::Replaced => Self::Replaced,
            Origin::OtherNode => Self::OtherNode,
            Origin::Upload => Self::Upload,
            Origin::ProjectFiles => Self::ProjectFiles,
        }
    }
}
