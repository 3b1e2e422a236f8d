//! Resolution of an image tag at the time when the service was created or updated.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{container::ContainerSpec, parse, placement::Platform, registry::Registry};

/// The image that every replica on every node runs, even if the tag changes later.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ImagePin {
    /// Digest of the manifest, `sha256:…`. Any node can pull the image.
    Digest(String),
    /// The engine's id of an image that is in no registry, `sha256:…`. Only nodes that have the
    /// image can run it. The id is the digest of the image's configuration, or of the manifest if
    /// the engine uses containerd's image store.
    LocalId(String),
    /// The digest of an image that the cluster keeps. No registry is queried for it.
    Cluster(String),
}

/// A resolved tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolution {
    pub pin: ImagePin,
    /// Platforms that the registry lists for the image. Empty if they are unknown.
    pub platforms: Vec<Platform>,
    /// Set if the registry gave no digest. The pin is then the one that the host last knew.
    pub stale: Option<ResolveError>,
}

impl From<ImagePin> for Resolution {
    fn from(pin: ImagePin) -> Self {
        Self {
            pin,
            platforms: Vec::new(),
            stale: None,
        }
    }
}

/// Reason why a tag cannot be resolved, as reported by the engine or registry. The
/// manager decides what this means for a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResolveError {
    /// This host does not have the image, and its registry has no image of that name.
    Missing(String),
    /// This host does not have the image, and its registry requires credentials for it. Some registries
    /// also respond this way for images that they do not have.
    Denied(String),
    /// This host does not have the image, and its registry cannot be reached.
    Unreachable(String),
    /// Any other error, such as an unavailable engine or an invalid response.
    Unknown(String),
}

impl fmt::Display for ImagePin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImagePin::Digest(digest) | ImagePin::LocalId(digest) | ImagePin::Cluster(digest) => {
                out.write_str(digest)
            }
        }
    }
}

/// Returns the digest or the local id that the spec's image is pinned to.
#[must_use]
pub fn digest_of(spec: &ContainerSpec) -> Option<String> {
    let written = || Some(spec.image.split_once('@')?.1.to_owned());
    spec.pin.as_ref().map(ToString::to_string).or_else(written)
}

/// Returns the first 12 digits of a digest.
#[must_use]
pub fn short_digest(digest: &str) -> &str {
    let digits = digest.rsplit(':').next().unwrap_or(digest);
    digits.get(..12).unwrap_or(digits)
}

/// Returns `REGISTRY/PATH:TAG`, which is equal for all spellings of an image's tag.
#[must_use]
pub fn full_tag(image: &str) -> String {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    let registry = Registry::of_image(name);
    let mut path = match name.split_once('/') {
        Some((host, path)) if parse::image::is_meant_as_domain(host) => path,
        Some(_) | None => name,
    };
    if registry == Registry::docker_hub() {
        path = path.strip_prefix("library/").unwrap_or(path);
    }
    let tag = if path.contains(':') { "" } else { ":latest" };
    format!("{registry}/{path}{tag}")
}

/// Returns [`full_tag`] without the tag.
#[must_use]
pub fn repository(image: &str) -> String {
    let mut name = full_tag(image);
    name.truncate(name.rfind(':').unwrap_or(name.len()));
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_have_one_full_tag() {
        for image in ["web", "library/web:latest", "index.docker.io/web@sha256:aa"] {
            assert_eq!(full_tag(image), "docker.io/web:latest");
        }
        assert_eq!(full_tag("h:5000/library/web"), "h:5000/library/web:latest");
        assert_eq!(full_tag("anna/web:1@sha256:aa"), "docker.io/anna/web:1");
    }
}
