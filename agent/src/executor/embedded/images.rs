//! The embedded executor's use of the image store: it resolves tags to pins, pulls the images of tasks, and implements
//! [`ImageStore`].
//!
//! The image of a pinned spec is looked up by its pin and never by its tag, so all tasks of a revision run the same
//! image. The store knows nothing about containers, so this module tells it which images are in use.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use async_trait::async_trait;
use muster_engine::State;
use muster_images::{
    ContentError, Credentials, Healthcheck, Image, PullError, RegistryError, Secret, Store,
};
use muster_proto::v1::ImageDeclarations;
use muster_types::{
    cluster_image::engine_tag,
    container::ContainerSpec,
    health::{HealthCheck, Probe},
    pin::{ImagePin, Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials, RegistrySecret},
};
use tokio::time::timeout;

use super::{EmbeddedExecutor, Inner, define, of_disk};
use crate::{
    executor::{
        ExecutorError, RegistryAccess, Result,
        images::{
            ImageExport, ImagePlatform, ImageStore, ImageSummary, PLATFORMS_TIMEOUT, Progress,
            PruneResult, RemoteImage, check_room, distinct_platforms, is_nearly_full, tags_or_id,
        },
    },
    health::{DOCKER_INTERVAL, DOCKER_RETRIES, DOCKER_TIMEOUT},
};

/// Maximum time for a registry to respond to a user's query.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after its pull or load during which an image is not removed to make space.
const PRUNE_AGE_MIN: Duration = Duration::from_secs(60 * 60);

fn credentials(login: &RegistryCredentials) -> Credentials {
    Credentials {
        username: login.username.clone(),
        secret: match login.secret.clone() {
            RegistrySecret::Password(password) => Secret::Password(password),
            RegistrySecret::IdentityToken(token) => Secret::IdentityToken(token),
        },
    }
}

fn timeout_reason() -> String {
    format!("no response in {} s", RESPONSE_TIMEOUT.as_secs())
}

fn resolve_error(error: RegistryError) -> ResolveError {
    match error {
        RegistryError::Missing(reason) => ResolveError::Missing(reason),
        RegistryError::Denied(reason) => ResolveError::Denied(reason),
        RegistryError::Unreachable(reason) => ResolveError::Unreachable(reason),
        RegistryError::Unknown(reason) => ResolveError::Unknown(reason),
        error
        @ (RegistryError::Tls(_) | RegistryError::NoHostRoots | RegistryError::Limited(_)) => {
            ResolveError::Unknown(error.to_string())
        }
    }
}

/// Splits `name[:tag][@digest]` into the name without a version, and the digest.
fn split_name_and_digest(image: &str) -> (&str, Option<&str>) {
    let (rest, digest) = match image.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (image, None),
    };
    // A colon before the last slash belongs to a registry's port.
    let last_part_start = rest.rfind('/').map_or(0, |slash| slash + 1);
    let name_end = match rest[last_part_start..].find(':') {
        Some(colon) => last_part_start + colon,
        None => rest.len(),
    };
    (&rest[..name_end], digest)
}

/// Returns the pin for the image that a name stands for now.
///
/// The registry decides, unless the name has a digest or the image was loaded on this host. If the registry fails and
/// this host has pulled the image before, the result is the digest of that pull, marked as stale.
pub(super) async fn resolve(
    images: &Store,
    image: &str,
    login: Option<&RegistryCredentials>,
) -> std::result::Result<Resolution, ResolveError> {
    let (name, digest) = split_name_and_digest(image);
    let login = login.map(credentials);
    if let Some(digest) = digest {
        return Ok(pin_to_digest(images, name, digest.to_owned(), login.as_ref()).await);
    }
    let mut pulled_digest = None;
    if let Some(local_image) = images.find(image) {
        pulled_digest = digest_in_repository(&local_image, name);
        // No registry can know more about an image that was loaded on this host.
        if pulled_digest.is_none() {
            return Ok(ImagePin::LocalId(local_image.id).into());
        }
    }
    let error = match timeout(RESPONSE_TIMEOUT, images.resolve(image, login.as_ref())).await {
        Ok(Ok(digest)) => return Ok(pin_to_digest(images, name, digest, login.as_ref()).await),
        Ok(Err(error)) => resolve_error(error),
        Err(_elapsed) => ResolveError::Unreachable(timeout_reason()),
    };
    match pulled_digest {
        Some(digest) => Ok(Resolution {
            stale: Some(error),
            ..ImagePin::Digest(digest).into()
        }),
        None => Err(error),
    }
}

/// Returns the pin for a digest, with the image's platforms if the registry lists them in time.
async fn pin_to_digest(
    images: &Store,
    name: &str,
    digest: String,
    credentials: Option<&Credentials>,
) -> Resolution {
    let reference = format!("{name}@{digest}");
    let listed = match timeout(PLATFORMS_TIMEOUT, images.describe(&reference, credentials)).await {
        Ok(Ok(description)) => description.platforms,
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    let listed = listed
        .into_iter()
        .map(|platform| (platform.os, platform.architecture));
    Resolution {
        platforms: distinct_platforms(listed),
        ..ImagePin::Digest(digest).into()
    }
}

/// Returns the digest with which an image was pulled from the repository `name`. An image may also have digests of
/// other repositories.
fn digest_in_repository(image: &Image, name: &str) -> Option<String> {
    let mut references = image
        .digests
        .iter()
        .filter_map(|reference| reference.split_once('@'));
    // The store has the shortest form of a name, which the longer forms end with.
    let (_, digest) = references.find(|(repository, _)| name.ends_with(*repository))?;
    Some(digest.to_owned())
}

pub(super) async fn check_login(
    images: &Store,
    login: &RegistryCredentials,
) -> std::result::Result<Option<String>, CredentialsError> {
    let credentials = credentials(login);
    let query = images.check_credentials(login.registry.as_str(), &credentials);
    match timeout(RESPONSE_TIMEOUT, query).await {
        Err(_elapsed) => Err(CredentialsError::Unknown(timeout_reason())),
        Ok(Ok(())) => Ok(None),
        Ok(Err(RegistryError::Denied(reason))) => Err(CredentialsError::Rejected(reason)),
        Ok(Err(
            RegistryError::Missing(reason)
            | RegistryError::Unreachable(reason)
            | RegistryError::Unknown(reason),
        )) => Err(CredentialsError::Unknown(reason)),
        Ok(Err(
            error
            @ (RegistryError::Tls(_) | RegistryError::NoHostRoots | RegistryError::Limited(_)),
        )) => Err(CredentialsError::Unknown(error.to_string())),
    }
}

/// Returns the name under which a spec's image is pulled and found.
fn store_reference(spec: &ContainerSpec) -> String {
    let (name, digest) = split_name_and_digest(&spec.image);
    match (&spec.pin, digest) {
        (Some(ImagePin::LocalId(id)), _) => id.clone(),
        (Some(ImagePin::Cluster(digest)), _) => engine_tag(digest),
        (Some(ImagePin::Digest(digest)), _) => format!("{name}@{digest}"),
        (None, Some(digest)) => format!("{name}@{digest}"),
        (None, None) => spec.image.clone(),
    }
}

/// Returns the image that the spec is pinned to, if this host has it.
pub(super) fn held(images: &Store, spec: &ContainerSpec) -> Option<Image> {
    if let Some(image) = images.find(&store_reference(spec)) {
        return Some(image);
    }
    // This host may have the cluster's copy of the image instead.
    let pin = spec.pin.as_ref()?;
    images.find(&engine_tag(&pin.to_string()))
}

/// Returns the volumes and ports that an image's configuration declares, and whether it has a health check.
#[must_use]
pub fn declarations(config: super::ImageConfig) -> ImageDeclarations {
    ImageDeclarations {
        has_health_check: config.healthcheck.as_ref().and_then(health).is_some(),
        volumes: config.volumes,
        exposed_ports: config.exposed_ports,
    }
}

/// Returns what the spec's image in its registry declares.
pub(in crate::executor) async fn remote_declarations(
    images: &Store,
    spec: &ContainerSpec,
    login: Option<&RegistryCredentials>,
) -> Result<ImageDeclarations> {
    if matches!(spec.pin, Some(ImagePin::LocalId(_) | ImagePin::Cluster(_))) {
        return Err(ExecutorError::Failed(
            "the leader does not have it".to_owned(),
        ));
    }
    let image = store_reference(spec);
    let login = login.map(credentials);
    let config = images.remote_config(&image, login.as_ref()).await;
    config
        .map(declarations)
        .map_err(|error| ExecutorError::Failed(error.to_string()))
}

/// Returns the error for an image that was removed between its pull and its use.
pub(super) fn vanished(spec: &ContainerSpec) -> ExecutorError {
    ExecutorError::Failed(format!(
        "image {} was removed right after it was pulled; keep it on this host",
        spec.image
    ))
}

/// Pulls the spec's image. Tries the credentials in `attempts` in order, for as long as the registry denies access.
/// If the pull fails after a denial, the error is that of the first denial.
pub(super) async fn pull(
    images: &Store,
    spec: &ContainerSpec,
    attempts: &[RegistryAccess<'_>],
    progress: Progress<'_>,
) -> Result<()> {
    let image = &spec.image;
    if let Some(ImagePin::LocalId(id)) = &spec.pin {
        return Err(ExecutorError::Rejected(format!(
            "image {image} is known only by its local id {id} and is not on this node; push it to \
             a registry, or load it here with `muster image load`"
        )));
    }
    if let Some(ImagePin::Cluster(_)) = spec.pin {
        return Err(vanished(spec));
    }
    let reference = store_reference(spec);
    // Users know the image by the name that they wrote, not by its digest.
    let report_progress = |message: String| progress(message.replace(&reference, image));
    let mut first_denial = None;
    for access in attempts {
        let login = access.login().map(credentials);
        match images
            .pull(&reference, login.as_ref(), &report_progress)
            .await
        {
            Ok(_) => return Ok(()),
            Err(PullError::Registry(RegistryError::Denied(reason))) => {
                first_denial.get_or_insert(access.denied(image, &reason));
            }
            Err(error) => return Err(first_denial.unwrap_or_else(|| pull_error(image, &error))),
        }
    }
    first_denial.map_or(Ok(()), Err)
}

fn pull_error(image: &str, error: &PullError) -> ExecutorError {
    match error {
        PullError::Name(_)
        | PullError::Registry(
            RegistryError::Missing(_)
            | RegistryError::Denied(_)
            | RegistryError::Tls(_)
            | RegistryError::NoHostRoots
            | RegistryError::Limited(_),
        )
        | PullError::Content(ContentError::Platform { .. } | ContentError::Damaged(_)) => {
            ExecutorError::Rejected(format!("image {image} cannot be pulled: {error}"))
        }
        PullError::Registry(RegistryError::Unreachable(_) | RegistryError::Unknown(_))
        | PullError::Content(_) => {
            ExecutorError::Failed(format!("image {image} could not be pulled: {error}"))
        }
    }
}

/// Converts the health check of an image.
pub(super) fn health(check: &Healthcheck) -> Option<HealthCheck> {
    Some(HealthCheck {
        probe: Probe::from_test(&check.test)?,
        interval: check.interval.unwrap_or(DOCKER_INTERVAL),
        timeout: check.timeout.unwrap_or(DOCKER_TIMEOUT),
        retries: check.retries.unwrap_or(DOCKER_RETRIES),
        start_period: check.start_period.unwrap_or_default(),
    })
}

impl Inner {
    /// Returns the ids of images that containers use. A container that has exited never runs again, so it does not
    /// count.
    pub(super) fn used_images(&self) -> Result<BTreeSet<String>> {
        let mut used = BTreeSet::new();
        for id in self.containers.ids().map_err(of_disk)? {
            if let Ok(State::Exited(_)) = self.containers.state(&id) {
                continue;
            }
            if let Some(mut definition) = self.containers.definition(&id).map_err(of_disk)?
                && let Some(image_id) = definition.labels.remove(define::IMAGE)
            {
                used.insert(image_id);
            }
        }
        Ok(used)
    }

    fn image_summaries(&self) -> Result<Vec<ImageSummary>> {
        let used = self.used_images()?;
        let images = self.images.images().map_err(of_disk)?;
        let summaries = images.into_iter().map(|image| ImageSummary {
            is_used: used.contains(&image.id),
            id: image.id,
            tags: image.tags,
            digests: image.digests,
            size_bytes: image.size_bytes,
            created_ms: image.created_ms,
        });
        Ok(summaries.collect())
    }

    fn prune_images_if_disk_is_nearly_full(&self) -> Result<muster_images::PruneResult> {
        if !is_nearly_full(&self.images.layers()).map_err(of_disk)? {
            return Ok(muster_images::PruneResult::default());
        }
        let mut used = self.used_images()?;
        // A task may be about to use an image that has just arrived.
        used.extend(self.images.recent(PRUNE_AGE_MIN).map_err(of_disk)?);
        self.images.prune(false, &used).map_err(of_disk)
    }
}

impl EmbeddedExecutor {
    /// Removes images that no container uses before a pull, if the disk is nearly full. Images with a name
    /// stay, because somebody has loaded them, or pulled them by hand.
    pub(super) async fn make_space(&self) -> Result<()> {
        let pruned = self
            .blocking(|inner| inner.prune_images_if_disk_is_nearly_full())
            .await??;
        if !pruned.images.is_empty() {
            tracing::info!(
                images = pruned.images.len(),
                bytes = pruned.bytes,
                "removed unused images, because the disk is nearly full"
            );
        }
        Ok(())
    }
}

#[async_trait]
impl ImageStore for EmbeddedExecutor {
    async fn images(&self) -> Result<Vec<ImageSummary>> {
        self.blocking(|inner| inner.image_summaries()).await?
    }

    async fn held(&self, spec: &ContainerSpec) -> Result<Option<String>> {
        Ok(held(&self.0.images, spec).map(|image| image.id))
    }

    async fn declarations(
        &self,
        spec: &ContainerSpec,
        login: Option<&RegistryCredentials>,
    ) -> Result<ImageDeclarations> {
        match held(&self.0.images, spec) {
            Some(image) => Ok(declarations(image.config)),
            None => remote_declarations(&self.0.images, spec, login).await,
        }
    }

    async fn directories(&self) -> Result<Vec<PathBuf>> {
        Ok(vec![self.0.images.layers()])
    }

    async fn load(&self, archive: tokio::fs::File, progress: Progress<'_>) -> Result<Vec<String>> {
        let archive = archive.into_std().await;
        let loaded = self.0.images.load(archive, progress).await;
        let images = loaded.map_err(|error| {
            ExecutorError::Rejected(format!("the archive cannot be loaded: {error}"))
        })?;
        let names = images
            .into_iter()
            .flat_map(|image| tags_or_id(image.tags, image.id));
        Ok(names.collect())
    }

    async fn export(
        &self,
        spec: &ContainerSpec,
        archive: std::fs::File,
        room: u64,
    ) -> Result<ImageExport> {
        let Some(image) = held(&self.0.images, spec) else {
            return Ok(ImageExport::Absent);
        };
        // Only a pull gives an image a digest in this engine.
        if !image.digests.is_empty() && !matches!(spec.pin, Some(ImagePin::LocalId(_))) {
            return Ok(ImageExport::InRegistry);
        }
        check_room(image.size_bytes, room)?;
        let saved = self.blocking(move |inner| inner.images.save(&image, archive).map_err(of_disk));
        saved.await?.map(|()| ImageExport::Written)
    }

    async fn pull(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
        progress: Progress<'_>,
    ) -> Result<String> {
        let credentials = login.map(credentials);
        let pulled = self.0.images.pull(image, credentials.as_ref(), progress);
        match pulled.await {
            Ok(pulled) => Ok(pulled.id),
            Err(PullError::Registry(RegistryError::Denied(reason))) => Err(login
                .map_or(RegistryAccess::Anonymous, RegistryAccess::As)
                .denied(image, &reason)),
            Err(error) => Err(pull_error(image, &error)),
        }
    }

    async fn describe(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<RemoteImage, ResolveError> {
        let credentials = login.map(credentials);
        let query = self.0.images.describe(image, credentials.as_ref());
        let response = timeout(RESPONSE_TIMEOUT, query)
            .await
            .map_err(|_elapsed| ResolveError::Unreachable(timeout_reason()))?;
        let description = response.map_err(|error| match error {
            PullError::Registry(error) => resolve_error(error),
            PullError::Name(_) | PullError::Content(_) => ResolveError::Unknown(error.to_string()),
        })?;
        let platforms = description
            .platforms
            .into_iter()
            .map(|platform| ImagePlatform {
                os: platform.os,
                architecture: platform.architecture,
                variant: platform.variant,
            });
        Ok(RemoteImage {
            digest: description.digest,
            media_type: description.media_type,
            size_bytes: description.size_bytes,
            platforms: platforms.collect(),
        })
    }

    async fn remove(&self, image: &str) -> Result<Vec<String>> {
        let image = image.to_owned();
        let removed = self.blocking(move |inner| {
            let removed = inner.images.remove(&image, &inner.used_images()?);
            removed.map_err(|error| {
                ExecutorError::Rejected(format!("image {image} cannot be removed: {error}"))
            })
        });
        removed.await?
    }

    async fn prune(&self, all: bool) -> Result<PruneResult> {
        let pruning = self.blocking(move |inner| {
            let used = inner.used_images()?;
            inner.images.prune(all, &used).map_err(of_disk)
        });
        let pruned = pruning.await??;
        Ok(PruneResult {
            images: pruned.images,
            bytes: pruned.bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_names_one_image() {
        let store_reference = |image: &str, pin: Option<ImagePin>| {
            super::store_reference(&ContainerSpec {
                pin,
                ..ContainerSpec::new(image)
            })
        };
        let digest = || Some(ImagePin::Digest("sha256:ab".to_owned()));
        assert_eq!(store_reference("h:5000/web:1", None), "h:5000/web:1");
        assert_eq!(
            store_reference("h:5000/web:1", digest()),
            "h:5000/web@sha256:ab"
        );
        assert_eq!(store_reference("web:1@sha256:cd", None), "web@sha256:cd");
        let local = Some(ImagePin::LocalId("sha256:ef".to_owned()));
        assert_eq!(store_reference("web", local), "sha256:ef");
    }
}
