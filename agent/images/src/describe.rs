//! Describes an image from its registry: its digest, its media type and its platforms.
//!
//! This reads only the manifest or index, and the configuration of an image without an index. It stores no image.

use serde::Deserialize;

use crate::{
    digest,
    error::{ContentError, PullError},
    manifest::{Document, Platform},
    name::{Name, Version},
    registry::{Credentials, OCI_INDEX, OCI_MANIFEST, Repository, Sources, verify_digest},
    store::Store,
};

/// The document that the name of an image leads to: its manifest, or an index of manifests for several
/// platforms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub digest: String,
    pub media_type: String,
    pub size_bytes: u64,
    pub platforms: Vec<Platform>,
}

/// The media type that a manifest or index states. Docker's formats require it, so a document without it is in an OCI
/// format.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DocumentKind {
    media_type: Option<String>,
}

impl Store {
    /// Describes `name[:tag]` or `name@digest`.
    ///
    /// # Errors
    /// If the registry does not provide the description, or the image is damaged there.
    pub async fn describe(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Description, PullError> {
        let name = Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let sources = Sources::of(self, &name, credentials);
        sources
            .first_success(|repository| Description::read(repository, &name.version))
            .await
    }
}

impl Description {
    async fn read(repository: Repository, version: &Version) -> Result<Self, PullError> {
        let bytes = repository.manifest(version).await?;
        let digest = digest::of(&bytes);
        if let Version::Digest(expected) = version {
            verify_digest(expected, &digest, "manifest")?;
        }
        let (default_media_type, platforms) = match Document::parse(&bytes)? {
            Document::Index(index) => {
                // An entry without a platform may be for any.
                let platforms = index
                    .manifests
                    .into_iter()
                    .map(|entry| entry.platform.unwrap_or_default());
                (OCI_INDEX, platforms.collect())
            }
            Document::Image(manifest) => {
                let config = repository.config(&manifest.config.digest).await?;
                (OCI_MANIFEST, vec![parse_json(&config)?])
            }
        };
        let kind: DocumentKind = parse_json(&bytes)?;
        Ok(Description {
            digest,
            media_type: kind
                .media_type
                .unwrap_or_else(|| default_media_type.to_owned()),
            size_bytes: bytes.len() as u64,
            platforms,
        })
    }
}

fn parse_json<'a, T: Deserialize<'a>>(document: &'a [u8]) -> Result<T, ContentError> {
    serde_json::from_slice(document)
        .map_err(|error| ContentError::Damaged(format!("a document of it cannot be read: {error}")))
}
