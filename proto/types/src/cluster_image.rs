//! Images that the cluster keeps itself.
//!
//! The state lists the digests of an image's blobs, and the nodes that hold them. A blob is compressed with gzip, and
//! named by the digest of its uncompressed content.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{id::NodeId, placement::Platform, time::Timestamp};

/// Limits of one image. They bound its log entry.
pub const VARIANTS_MAX: usize = 8;
pub const LAYERS_MAX: usize = 128;
/// Size of the parts in which a blob travels.
pub const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterImage {
    /// The name, in the form of [`crate::pin::full_tag`].
    pub name: String,
    /// The digest that identifies the image. For an image with one platform, it is the digest of its configuration.
    pub digest: String,
    pub variants: Vec<ImageVariant>,
    /// The size of the compressed blobs.
    pub size_bytes: u64,
    /// The nodes that have the blobs.
    pub holders: BTreeSet<NodeId>,
    pub pushed_at: Timestamp,
    /// The pin of the engine's image that this one was copied from, for the backups. Its digest can differ, because
    /// the embedded engine keeps no archives of layers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// When the leader found that no service or revision needs the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_since: Option<Timestamp>,
}

/// The image for one platform, as digests of blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageVariant {
    pub platform: Platform,
    pub config: String,
    pub layers: Vec<String>,
}

impl ClusterImage {
    pub fn blobs(&self) -> impl Iterator<Item = &String> {
        self.variants
            .iter()
            .flat_map(|variant| variant.layers.iter().chain([&variant.config]))
    }

    /// Returns whether a task with this pin can run the image.
    #[must_use]
    pub fn stands_for(&self, pin: &str) -> bool {
        self.digest == pin || self.copy_of.as_deref() == Some(pin)
    }

    /// Returns whether the image is within the limits, and its digests and names are safe in paths and messages.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_word = |word: &String| {
            (1..=32).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        let is_valid_variant = |variant: &ImageVariant| {
            variant.layers.len() <= LAYERS_MAX
                && is_word(&variant.platform.os)
                && is_word(&variant.platform.architecture)
        };
        (1..=VARIANTS_MAX).contains(&self.variants.len())
            && self.variants.iter().all(is_valid_variant)
            && self.blobs().all(|blob| digits(blob).is_some())
    }

    #[must_use]
    pub fn repository(&self) -> &str {
        self.name
            .rsplit_once(':')
            .map_or(&self.name, |(repository, _)| repository)
    }
}

/// Returns the hexadecimal part of a valid digest.
#[must_use]
pub fn digits(digest: &str) -> Option<&str> {
    digest.strip_prefix("sha256:").filter(|digits| {
        digits.len() == 64
            && digits
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    })
}

/// Returns the name under which an engine has the image. No registry can have that domain.
#[must_use]
pub fn engine_tag(digest: &str) -> String {
    format!(
        "muster.invalid/cluster:{}",
        digest.trim_start_matches("sha256:")
    )
}

/// Returns the name as users write it.
#[must_use]
pub fn short_name(name: &str) -> &str {
    name.strip_prefix("docker.io/").unwrap_or(name)
}
