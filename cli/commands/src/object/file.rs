//! A secret or config as the daemon reports it.

use muster_proto::v1;
use muster_types::{file::FileSpec, time::Timestamp};

use super::required;
use crate::error::Error;

#[derive(Clone, Debug)]
pub struct File {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: FileSpec,
    /// The newest revision.
    pub revision: u64,
    /// That revision comes from `secret update`.
    pub is_rotated: bool,
}

/// The part of a secret or config that lists do not show.
#[derive(Clone, Debug, PartialEq)]
pub struct FileDetails {
    /// `None` for secrets.
    pub content: Option<Vec<u8>>,
    pub uses: Vec<v1::FileUse>,
}

impl TryFrom<v1::File> for File {
    type Error = Error;

    fn try_from(file: v1::File) -> Result<Self, Error> {
        Ok(Self {
            id: file.id,
            version: file.version,
            created_at: Timestamp::from_millis(file.created_at),
            updated_at: Timestamp::from_millis(file.updated_at),
            spec: required("a file's spec", file.spec)?,
            revision: file.revision,
            is_rotated: file.is_rotated,
        })
    }
}
