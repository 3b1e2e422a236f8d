//! Images of tasks: their versions, and their way onto this host.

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
            ImageExport, ImagePlatform, ImageStore, ImageSummary, PLATFORMS_MAX, Progress,
            PruneResult, RemoteImage, check_room, is_nearly_full, platforms,
        },
    },
    health::{DOCKER_INTERVAL, DOCKER_RETRIES, DOCKER_TIMEOUT},
};

/// Maximum time for a registry to respond to a user's query.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which an image without a container counts as unused.
const UNUSED_MIN: Duration = Duration::from_secs(60 * 60);

fn credentials(login: &RegistryCredentials) -> Credentials {
    Credentials {
        username: login.username.clone(),
        secret: match login.secret.clone() {
            RegistrySecret::Password(password) => Secret::Password(password),
            RegistrySecret::IdentityToken(token) => Secret::IdentityToken(token),
        },
    }
}

fn unresolved(error: RegistryError) -> ResolveError {
    match error {
        RegistryError::Missing(why) => ResolveError::Missing(why),
        RegistryError::Denied(why) => ResolveError::Denied(why),
        RegistryError::Unreachable(why) => ResolveError::Unreachable(why),
        RegistryError::Unknown(why) => ResolveError::Unknown(why),
        error
        @ (RegistryError::Tls(_) | RegistryError::NoHostRoots | RegistryError::Limited(_)) => {
            ResolveError::Unknown(error.to_string())
        }
    }
}

/// Splits `name[:tag][@digest]` into the name without a version, and the digest.
fn parts(image: &str) -> (&str, Option<&str>) {
    let (rest, digest) = match image.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (image, None),
    };
    // A colon before the last slash belongs to a registry's port.
    let path = rest.rfind('/').map_or(0, |slash| slash + 1);
    let end = rest[path..]
        .find(':')
        .map_or(rest.len(), |colon| path + colon);
    (&rest[..end], digest)
}

pub(super) async fn resolve(
    images: &Store,
    image: &str,
    login: Option<&RegistryCredentials>,
) -> std::result::Result<Resolution, ResolveError> {
    let (name, digest) = parts(image);
    let login = login.map(credentials);
    let pinned = async |digest: String| {
        let at = format!("{name}@{digest}");
        let described = timeout(PLATFORMS_MAX, images.describe(&at, login.as_ref())).await;
        let listed = described
            .ok()
            .and_then(std::result::Result::ok)
            .map(|found| found.platforms);
        let listed = listed
            .into_iter()
            .flatten()
            .map(|one| (one.os, one.architecture));
        Resolution {
            platforms: platforms(listed),
            ..ImagePin::Digest(digest).into()
        }
    };
    if let Some(digest) = digest {
        return Ok(pinned(digest.to_owned()).await);
    }
    let held = images.find(image);
    let from_registry = held.as_ref().and_then(|held| {
        let digests = held
            .digests
            .iter()
            .filter_map(|known| known.split_once('@'));
        // An image may also have digests of other repositories.
        let mut own = digests.filter(|(known, _)| name.ends_with(known));
        own.next().map(|(_, digest)| digest.to_owned())
    });
    // No registry can know more about an image that was loaded on this host.
    if let (Some(held), None) = (&held, &from_registry) {
        return Ok(ImagePin::LocalId(held.id.clone()).into());
    }
    let query = timeout(RESPONSE_TIMEOUT, images.resolve(image, login.as_ref())).await;
    let response = query.unwrap_or_else(|_| {
        Err(RegistryError::Unreachable(format!(
            "no response in {} s",
            RESPONSE_TIMEOUT.as_secs()
        )))
    });
    match (response, from_registry) {
        (Ok(digest), _) => Ok(pinned(digest).await),
        (Err(error), Some(known)) => Ok(Resolution {
            stale: Some(unresolved(error)),
            ..ImagePin::Digest(known).into()
        }),
        (Err(error), None) => Err(unresolved(error)),
    }
}

pub(super) async fn check_login(
    images: &Store,
    login: &RegistryCredentials,
) -> std::result::Result<Option<String>, CredentialsError> {
    let credentials = credentials(login);
    let query = images.check_credentials(login.registry.as_str(), &credentials);
    match timeout(RESPONSE_TIMEOUT, query).await {
        Err(_) => Err(CredentialsError::Unknown(format!(
            "no response in {} s",
            RESPONSE_TIMEOUT.as_secs()
        ))),
        Ok(Ok(())) => Ok(None),
        Ok(Err(RegistryError::Denied(why))) => Err(CredentialsError::Rejected(why)),
        Ok(Err(
            RegistryError::Missing(why)
            | RegistryError::Unreachable(why)
            | RegistryError::Unknown(why),
        )) => Err(CredentialsError::Unknown(why)),
        Ok(Err(
            error
            @ (RegistryError::Tls(_) | RegistryError::NoHostRoots | RegistryError::Limited(_)),
        )) => Err(CredentialsError::Unknown(error.to_string())),
    }
}

/// Returns the name under which a spec's image is pulled and found.
fn wanted(spec: &ContainerSpec) -> String {
    let (name, digest) = parts(&spec.image);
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
    let copy = || images.find(&engine_tag(&spec.pin.as_ref()?.to_string()));
    images.find(&wanted(spec)).or_else(copy)
}

#[must_use]
pub fn declarations(config: super::ImageConfig) -> ImageDeclarations {
    ImageDeclarations {
        has_health_check: config.healthcheck.as_ref().and_then(health).is_some(),
        volumes: config.volumes,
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
    let image = wanted(spec);
    let login = login.map(credentials);
    let config = images.remote_config(&image, login.as_ref()).await;
    config
        .map(declarations)
        .map_err(|error| ExecutorError::Failed(error.to_string()))
}

pub(super) fn vanished(spec: &ContainerSpec) -> ExecutorError {
    ExecutorError::Failed(format!(
        "image {} was removed right after it was pulled; keep it on this host",
        spec.image
    ))
}

/// Makes one attempt after the other, as long as the registry denies the image.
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
    // People know the image by the name that they wrote.
    let named = |text: String| progress(text.replace(&wanted(spec), image));
    let mut denied = None;
    for access in attempts {
        match images
            .pull(
                &wanted(spec),
                access.login().map(credentials).as_ref(),
                &named,
            )
            .await
        {
            Ok(_) => return Ok(()),
            Err(PullError::Registry(RegistryError::Denied(why))) => {
                _ = denied.get_or_insert(access.denied(image, &why))
            }
            Err(error) => return Err(denied.unwrap_or_else(|| of_pull(image, &error))),
        }
    }
    denied.map_or(Ok(()), Err)
}

fn of_pull(image: &str, error: &PullError) -> ExecutorError {
    let rejected = || ExecutorError::Rejected(format!("image {image} cannot be pulled: {error}"));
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
            rejected()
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
    /// Returns the ids of images that containers use. One that has exited never runs again.
    pub(super) fn used_images(&self) -> Result<BTreeSet<String>> {
        let mut used = BTreeSet::new();
        for id in self.containers.ids().map_err(of_disk)? {
            if let Ok(State::Exited(_)) = self.containers.state(&id) {
                continue;
            }
            let definition = self.containers.definition(&id).map_err(of_disk)?;
            used.extend(
                definition.and_then(|mut definition| definition.labels.remove(define::IMAGE)),
            );
        }
        Ok(used)
    }
}

impl EmbeddedExecutor {
    /// Removes images that no container uses before a pull, if the disk is nearly full. Images with a name
    /// stay, because somebody has loaded them, or pulled them by hand.
    pub(super) async fn make_space(&self) -> Result<()> {
        let pruned = self.blocking(|inner| {
            if !is_nearly_full(&inner.images.layers()).map_err(of_disk)? {
                return Ok(Default::default());
            }
            let mut used = inner.used_images()?;
            // A task may be about to use them.
            used.extend(inner.images.recent(UNUSED_MIN).map_err(of_disk)?);
            inner.images.prune(false, &used).map_err(of_disk)
        });
        let pruned = pruned.await??;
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
        let listed = self.blocking(|inner| {
            let used = inner.used_images()?;
            let images = inner.images.images().map_err(of_disk)?;
            let summaries = images.into_iter().map(|image| ImageSummary {
                is_used: used.contains(&image.id),
                id: image.id,
                tags: image.tags,
                digests: image.digests,
                size_bytes: image.size_bytes,
                created_ms: image.created_ms,
            });
            Ok(summaries.collect())
        });
        listed.await?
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
        let names = images.into_iter().flat_map(|image| {
            if image.tags.is_empty() {
                vec![image.id]
            } else {
                image.tags
            }
        });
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
            Err(PullError::Registry(RegistryError::Denied(why))) => Err(login
                .map_or(RegistryAccess::Anonymous, RegistryAccess::As)
                .denied(image, &why)),
            Err(error) => Err(of_pull(image, &error)),
        }
    }

    async fn describe(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> std::result::Result<RemoteImage, ResolveError> {
        let credentials = login.map(credentials);
        let query = self.0.images.describe(image, credentials.as_ref());
        let found = timeout(RESPONSE_TIMEOUT, query).await.map_err(|_elapsed| {
            ResolveError::Unreachable(format!("no response in {} s", RESPONSE_TIMEOUT.as_secs()))
        })?;
        let found = found.map_err(|error| match error {
            PullError::Registry(error) => unresolved(error),
            PullError::Name(_) | PullError::Content(_) => ResolveError::Unknown(error.to_string()),
        })?;
        let platforms = found.platforms.into_iter().map(|platform| ImagePlatform {
            os: platform.os,
            architecture: platform.architecture,
            variant: platform.variant,
        });
        Ok(RemoteImage {
            digest: found.digest,
            media_type: found.media_type,
            size_bytes: found.size_bytes,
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
        let pruned = self.blocking(move |inner| {
            let pruned = inner
                .images
                .prune(all, &inner.used_images()?)
                .map_err(of_disk)?;
            Ok(PruneResult {
                images: pruned.images,
                bytes: pruned.bytes,
            })
        });
        pruned.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_names_one_image() {
        let wanted = |image: &str, pin: Option<ImagePin>| {
            super::wanted(&ContainerSpec {
                pin,
                ..ContainerSpec::new(image)
            })
        };
        let digest = || Some(ImagePin::Digest("sha256:ab".to_owned()));
        assert_eq!(wanted("h:5000/web:1", None), "h:5000/web:1");
        assert_eq!(wanted("h:5000/web:1", digest()), "h:5000/web@sha256:ab");
        assert_eq!(wanted("web:1@sha256:cd", None), "web@sha256:cd");
        let local = Some(ImagePin::LocalId("sha256:ef".to_owned()));
        assert_eq!(wanted("web", local), "sha256:ef");
    }
}
