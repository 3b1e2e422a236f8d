//! Responses of a registry about an image that is not pulled.

use serde::Deserialize;

use crate::{
    digest,
    error::{ContentError, PullError},
    manifest::{Document, Platform},
    name::{Name, Version},
    registry::{Credentials, OCI_INDEX, OCI_MANIFEST, Repository, Sources, compare},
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

/// Only documents of the OCI may leave it out.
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
        access: Option<&Credentials>,
    ) -> Result<Description, PullError> {
        let name = Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let sources = Sources::of(self, &name, access);
        sources
            .first(|repository| Description::read(repository, &name.version))
            .await
    }
}

impl Description {
    async fn read(repository: Repository, version: &Version) -> Result<Self, PullError> {
        let bytes = repository.manifest(version).await?;
        let digest = digest::of(&bytes);
        if let Version::Digest(promised) = version {
            compare(promised, &digest, "manifest")?;
        }
        let (usual, platforms) = match Document::parse(&bytes)? {
            Document::Index(index) => {
                let members = index.manifests.into_iter();
                // A member without a platform may be for any.
                (
                    OCI_INDEX,
                    members
                        .map(|member| member.platform.unwrap_or_default())
                        .collect(),
                )
            }
            Document::Image(manifest) => {
                let config = repository.document(&manifest.config.digest).await?;
                (OCI_MANIFEST, vec![read(&config)?])
            }
        };
        let kind: DocumentKind = read(&bytes)?;
        Ok(Description {
            digest,
            media_type: kind.media_type.unwrap_or_else(|| usual.to_owned()),
            size_bytes: bytes.len() as u64,
            platforms,
        })
    }
}

fn read<'a, T: Deserialize<'a>>(document: &'a [u8]) -> Result<T, ContentError> {
    serde_json::from_slice(document)
        .map_err(|error| ContentError::Damaged(format!("a document of it cannot be read: {error}")))
}
