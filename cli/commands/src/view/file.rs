//! A secret or config without its stored revisions. Its JSON is that of `docker secret inspect` and
//! `docker config inspect`.

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_proto::v1;
use muster_types::{file::FileSpec, time::Timestamp};
use serde_json::{Map, Value, json};

use crate::{error::Error, response::required};

#[derive(Clone, Debug)]
pub struct FileView {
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

impl TryFrom<v1::File> for FileView {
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

/// Returns the JSON of `inspect`.
#[must_use]
pub fn file(file: &FileView, details: &FileDetails) -> Value {
    let mut spec = muster_docker::file::write_spec(&file.spec, None);
    // The released output has the content last.
    if let Some(content) = &details.content {
        spec["Data"] = json!(STANDARD.encode(content));
    }
    let services: Map<String, Value> = details
        .uses
        .iter()
        .map(|service| {
            let uses = json!({"Revision": service.revision});
            (service.service_name.clone(), uses)
        })
        .collect();
    json!({
        "ID": file.id,
        "Version": {"Index": file.version},
        "CreatedAt": file.created_at.to_string(),
        "UpdatedAt": file.updated_at.to_string(),
        "Spec": spec,
        "Revision": file.revision,
        "Services": services,
    })
}
