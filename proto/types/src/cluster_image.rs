//! Images that the cluster keeps itself. A blob is compressed with gzip, and named by the digest of its plain content.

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
    /// In the form of [`crate::pin::full_tag`].
    pub name: String,
    /// That of its configuration if it has one platform.
    pub digest: String,
    pub variants: Vec<ImageVariant>,
    /// Compressed.
    pub size_bytes: u64,
    pub holders: BTreeSet<NodeId>,
    pub pushed_at: Timestamp,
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
