//! The interface to the images of this host's container engine.
//!
//! The Docker executor and the embedded executor implement [`ImageStore`]. It serves the commands that load, list and
//! remove images, the agent's clean-up, and the copies between an engine and the cluster's images.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use muster_proto::v1::ImageDeclarations;
use muster_types::{
    container::ContainerSpec, pin::ResolveError, placement::Platform, registry::RegistryCredentials,
};

use super::Result;

/// An image on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageSummary {
    /// Digest of the image's configuration, `sha256:…`.
    pub id: String,
    /// Names with a tag, such as `web:1.0`.
    pub tags: Vec<String>,
    /// Names with a digest, such as `registry.example/web@sha256:…`.
    pub digests: Vec<String>,
    pub size_bytes: u64,
    /// Milliseconds since the Unix epoch. `None` if the image does not say when it was built.
    pub created_ms: Option<u64>,
    /// Whether a container uses the image. The container of a task that has finished does not count.
    pub is_used: bool,
}

/// Result of a clean-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneResult {
    /// Names or ids of the removed images.
    pub images: Vec<String>,
    pub bytes: u64,
}

/// Result of [`ImageStore::export`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageExport {
    /// This host does not have the image.
    Absent,
    /// A registry has the image, so nothing was written.
    InRegistry,
    Written,
}

/// Fails if an archive of an image with this size would take more than `room` bytes.
pub(super) fn check_room(size_bytes: u64, room: u64) -> Result<()> {
    if size_bytes <= room {
        return Ok(());
    }
    Err(super::ExecutorError::Failed(format!(
        "the disk of the data directory has no room for an archive of {}",
        muster_types::show::bytes(size_bytes)
    )))
}

/// An image as its registry describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteImage {
    /// Digest of the manifest, or of the index that leads to the manifests of several platforms.
    pub digest: String,
    pub media_type: String,
    pub size_bytes: u64,
    pub platforms: Vec<ImagePlatform>,
}

/// Go's names of a platform, such as `linux` and `amd64`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImagePlatform {
    pub os: String,
    pub architecture: String,
    pub variant: String,
}

/// Maximum time to wait for a registry to list the platforms of an image. A service also runs without that list.
pub(super) const PLATFORMS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of an image's platforms, and maximum length of the name of an operating system or architecture.
const PLATFORMS_MAX: usize = 64;
const PLATFORM_NAME_BYTES_MAX: usize = 32;

/// Returns the distinct platforms among the pairs of an operating system and an architecture that a registry lists.
///
/// An empty result means that the image may run on any platform. That is also the result if the list is too long, or
/// if a name in it is empty or invalid.
pub(super) fn distinct_platforms(listed: impl Iterator<Item = (String, String)>) -> Vec<Platform> {
    let platforms: BTreeSet<Platform> = listed
        // Builders list attestations under the platform `unknown/unknown`.
        .filter(|(os, _)| os != "unknown")
        .map(|(os, architecture)| Platform { os, architecture })
        .collect();
    let has_valid_names = platforms
        .iter()
        .all(|platform| is_platform_name(&platform.os) && is_platform_name(&platform.architecture));
    if platforms.len() > PLATFORMS_MAX || !has_valid_names {
        return Vec::new();
    }
    platforms.into_iter().collect()
}

fn is_platform_name(name: &str) -> bool {
    (1..=PLATFORM_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the names under which an image is reported to a user: its tags, or its id if it has none.
pub(super) fn tags_or_id(tags: Vec<String>, id: String) -> Vec<String> {
    if tags.is_empty() { vec![id] } else { tags }
}

/// A disk with less free space is nearly full.
const FREE_PERCENT_MIN: u64 = 15;

/// Returns whether the disk of this directory is nearly full. Blocks.
pub(crate) fn is_nearly_full(directory: &Path) -> io::Result<bool> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(disk.f_bavail.saturating_mul(100) <= disk.f_blocks.saturating_mul(FREE_PERCENT_MIN))
}

/// Receives short status messages.
pub type Progress<'a> = &'a (dyn Fn(String) + Send + Sync);

#[async_trait]
pub trait ImageStore: Send + Sync {
    async fn images(&self) -> Result<Vec<ImageSummary>>;

    /// Returns the id of the image that the spec is pinned to, if this host has it.
    async fn held(&self, spec: &ContainerSpec) -> Result<Option<String>>;

    /// Returns what the spec's image declares. Queries the registry if this host lacks it.
    async fn declarations(
        &self,
        spec: &ContainerSpec,
        login: Option<&RegistryCredentials>,
    ) -> Result<ImageDeclarations>;

    /// Returns a directory on each disk that has images.
    async fn directories(&self) -> Result<Vec<PathBuf>>;

    /// Stores the images of an archive, which `docker save` or another tool has written. Returns
    /// their names.
    async fn load(&self, archive: tokio::fs::File, progress: Progress<'_>) -> Result<Vec<String>>;

    /// Writes the spec's image as `docker save` does, unless the engine knows that it came from a registry. Fails
    /// if the image is larger than `room` bytes.
    async fn export(
        &self,
        spec: &ContainerSpec,
        archive: std::fs::File,
        room: u64,
    ) -> Result<ImageExport>;

    /// Pulls an image, even if this host has one of the same name. Returns its id.
    async fn pull(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
        progress: Progress<'_>,
    ) -> Result<String>;

    /// Queries the registry about an image, without a pull.
    async fn describe(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<RemoteImage, ResolveError>;

    /// Removes a name, or all names of an id. The image is removed with its last name. Returns what was
    /// removed. Fails if a container uses the image.
    async fn remove(&self, image: &str) -> Result<Vec<String>>;

    /// Removes images without a name, or with `all` every image that no container uses.
    async fn prune(&self, all: bool) -> Result<PruneResult>;
}
