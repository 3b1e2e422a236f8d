//! Images of a container engine, for users who load, list and remove them on one host.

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
    /// A container uses the image, running or not.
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
    Absent,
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

/// Maximum wait for the platforms of an image. A service runs without them, too.
pub(super) const PLATFORMS_MAX: Duration = Duration::from_secs(3);

/// Returns the distinct platforms among pairs of an operating system and an architecture. Returns none if the
/// image may be for any.
pub(super) fn platforms(listed: impl Iterator<Item = (String, String)>) -> Vec<Platform> {
    // Builders list attestations for the platform `unknown`.
    let real = listed.filter(|(os, _)| os != "unknown");
    let all: BTreeSet<_> = real
        .map(|(os, architecture)| Platform { os, architecture })
        .collect();
    let is_name = |name: &str| {
        !name.is_empty() && name.len() <= 32 && name.bytes().all(|b| b.is_ascii_alphanumeric())
    };
    let is_known = all.len() <= 64
        && all
            .iter()
            .all(|one| is_name(&one.os) && is_name(&one.architecture));
    all.into_iter().filter(|_| is_known).collect()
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

    /// Writes the spec's image as `docker save` does, unless the engine knows that it came from a registry. The disk
    /// has `room` bytes for it.
    async fn export(
        &self,
        spec: &ContainerSpec,
        archive: std::fs::File,
        room: u64,
    ) -> Result<ImageExport>;

    /// Pulls an image, also if this host has one of the same name. Returns its id.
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

    /// Removes a name, or all names of an id. The image goes with its last name. Returns what was
    /// removed. Fails if a container uses the image.
    async fn remove(&self, image: &str) -> Result<Vec<String>>;

    /// Removes images without a name, or with `all` every image that no container uses.
    async fn prune(&self, all: bool) -> Result<PruneResult>;
}
