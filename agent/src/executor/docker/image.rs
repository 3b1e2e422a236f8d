//! Resolves tags to pins with Docker Engine, and makes sure that this host has the right image before a container is
//! created from it.
//!
//! The image of a pinned spec is looked up by its pin and never by its tag, so all tasks of a revision run the same
//! image. The requests to registries go through the engine.

use std::{collections::HashMap, time::Duration};

use bollard::{
    Docker as Client,
    models::{CreateImageInfo, ImageInspect},
    query_parameters::CreateImageOptions,
};
use futures_util::TryStreamExt;
use muster_types::{
    cluster_image::engine_tag,
    container::ContainerSpec,
    pin::{ImagePin, Resolution, ResolveError},
    registry::RegistryCredentials,
};
use tokio::time::timeout;

use super::{
    RegistryAccess, auth, failure,
    origin::{ImageOrigin, origin},
    reference::ImageReference,
};
use crate::executor::{
    ExecutorError, Result,
    images::{PLATFORMS_TIMEOUT, distinct_platforms},
};

/// Maximum time for a registry to return a digest. A slower registry is treated as unreachable,
/// because a user waits for the response.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives short status messages.
pub(super) type Progress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// An image on this host.
#[derive(Debug)]
pub(super) struct LocalImage {
    /// Reference for creating containers. For a pinned image, it still names the same image after
    /// tags have moved.
    pub(super) name: String,
    pub(super) inspected: ImageInspect,
}

/// Returns the pin for the image that a name stands for now.
///
/// The registry decides, unless the name has a digest or the image was built or loaded on this host. If the registry
/// fails, an image of that name on this host is used.
pub(super) async fn resolve(
    client: &Client,
    image: &str,
    login: Option<&RegistryCredentials>,
) -> std::result::Result<Resolution, ResolveError> {
    let reference = ImageReference::parse(image);
    if let Some(digest) = reference.digest {
        let pinned_name = reference.at(digest);
        let query = query_registry(client, &reference, &pinned_name, login);
        let platforms = match timeout(PLATFORMS_TIMEOUT, query).await {
            Ok(Ok(resolution)) => resolution.platforms,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        return Ok(Resolution {
            platforms,
            ..ImagePin::Digest(digest.to_owned()).into()
        });
    }
    let local_image = inspect(client, image)
        .await
        .map_err(|error| ResolveError::Unknown(error.to_string()))?;
    let local_origin =
        local_image.and_then(|inspected| origin(&reference, inspected, client.client_version()));
    // No registry can know more about an image that was built or loaded on this host.
    if let Some(ImageOrigin::Host(id)) = local_origin {
        return Ok(ImagePin::LocalId(id).into());
    }
    let remote = match query_registry(client, &reference, &reference.tagged(), login).await {
        Ok(remote) => remote,
        Err(error) => return fall_back_to_local_image(error, local_origin),
    };
    if let Some(ImageOrigin::Unclear(local_digest)) = local_origin
        && remote.pin.to_string() != local_digest
        && !reference.names_registry()
    {
        return Ok(choose_remote_or_local(client, &reference, remote, local_digest, login).await);
    }
    Ok(remote)
}

/// Returns the pin of this host's image after its registry has failed with `error`. Returns that error if this host
/// has no image of the name.
fn fall_back_to_local_image(
    error: ResolveError,
    local_origin: Option<ImageOrigin>,
) -> std::result::Result<Resolution, ResolveError> {
    match local_origin {
        None => Err(error),
        Some(ImageOrigin::Unclear(id)) if matches!(error, ResolveError::Missing(_)) => {
            Ok(ImagePin::LocalId(id).into())
        }
        // The image may have been built on this host, so the result is not marked as stale.
        Some(ImageOrigin::Host(digest) | ImageOrigin::Unclear(digest)) => {
            Ok(ImagePin::Digest(digest).into())
        }
        Some(ImageOrigin::Registry(digest)) => Ok(Resolution {
            stale: Some(error),
            ..ImagePin::Digest(digest).into()
        }),
    }
}

/// Chooses between two images of the same name: `remote` in the registry, and one on this host whose origin is
/// unclear.
///
/// If the registry also has `local_digest`, the local image came from there and `remote` is its newer version. If it
/// does not, the local image was built here and `remote` is an unrelated image of somebody else.
async fn choose_remote_or_local(
    client: &Client,
    reference: &ImageReference<'_>,
    remote: Resolution,
    local_digest: String,
    login: Option<&RegistryCredentials>,
) -> Resolution {
    match query_registry(client, reference, &reference.at(&local_digest), login).await {
        Ok(_) => remote,
        Err(ResolveError::Missing(_) | ResolveError::Denied(_)) => {
            ImagePin::LocalId(local_digest).into()
        }
        Err(ResolveError::Unreachable(_) | ResolveError::Unknown(_)) => {
            ImagePin::Digest(local_digest).into()
        }
    }
}

/// Returns the digest and the platforms of `image`, which is the reference with a tag or a digest.
async fn query_registry(
    client: &Client,
    reference: &ImageReference<'_>,
    image: &str,
    login: Option<&RegistryCredentials>,
) -> std::result::Result<Resolution, ResolveError> {
    let query = client.inspect_registry_image(image, login.map(auth::credentials));
    let Ok(response) = timeout(REGISTRY_TIMEOUT, query).await else {
        return Err(ResolveError::Unreachable(format!(
            "no response in {} s",
            REGISTRY_TIMEOUT.as_secs()
        )));
    };
    let description = response.map_err(|error| failure::of_registry(reference.name, error))?;
    let Some(digest) = description.descriptor.digest else {
        return Err(ResolveError::Unknown("it named no digest".to_owned()));
    };
    let listed = description.platforms.into_iter().map(|platform| {
        let os = platform.os.unwrap_or_default();
        (os, platform.architecture.unwrap_or_default())
    });
    Ok(Resolution {
        platforms: distinct_platforms(listed),
        ..ImagePin::Digest(digest).into()
    })
}

async fn inspect(client: &Client, image: &str) -> Result<Option<ImageInspect>> {
    match client.inspect_image(image).await {
        Ok(inspected) => Ok(Some(inspected)),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(failure::of_engine(error)),
    }
}

pub(super) async fn entrypoint(client: &Client, id: &str) -> Result<Vec<String>> {
    let image = client.inspect_image(id).await;
    let config = image
        .map_err(failure::of_engine)?
        .config
        .unwrap_or_default();
    Ok(config.entrypoint.unwrap_or_default())
}

pub(super) async fn arguments(client: &Client, id: &str) -> Result<Vec<String>> {
    let image = client.inspect_image(id).await.map_err(failure::of_engine)?;
    Ok(image.config.unwrap_or_default().cmd.unwrap_or_default())
}

/// Returns the image that the spec is pinned to, if this host has it.
pub(super) async fn held(client: &Client, spec: &ContainerSpec) -> Result<Option<LocalImage>> {
    let reference = ImageReference::parse(&spec.image);
    let names = match &spec.pin {
        // The host that has built the image has it under its id, and the others have the cluster's copy.
        Some(ImagePin::LocalId(id)) => vec![id.clone(), engine_tag(id)],
        Some(ImagePin::Cluster(digest)) => vec![engine_tag(digest), digest.clone()],
        // Containerd's image store forgets the name of an image once its tag has moved to another
        // image. The digest is the image's id there.
        Some(ImagePin::Digest(digest)) => {
            vec![reference.at(digest), digest.clone(), engine_tag(digest)]
        }
        None => vec![reference.tagged()],
    };
    for name in names {
        // Containerd's image store also lists an image of which it lacks a layer, and shows no configuration for it.
        // The load of an archive that leaves out layers can end like that.
        if let Some(inspected) = inspect(client, &name).await?
            && !(name.starts_with(&engine_tag("")) && inspected.os.as_deref() == Some(""))
        {
            return Ok(Some(LocalImage { name, inspected }));
        }
    }
    Ok(None)
}

/// Returns whether the engine or the registry confirms that the spec's image can be pulled.
pub(super) async fn is_in_registry(
    client: &Client,
    spec: &ContainerSpec,
    held: &LocalImage,
) -> bool {
    let reference = ImageReference::parse(&spec.image);
    let digest = match (&spec.pin, &held.inspected.id) {
        (Some(ImagePin::Digest(digest)), _) | (None, Some(digest)) => digest,
        (Some(ImagePin::LocalId(_) | ImagePin::Cluster(_)), _) | (None, None) => return false,
    };
    let origin = origin(&reference, held.inspected.clone(), client.client_version());
    if matches!(origin, Some(ImageOrigin::Registry(_))) {
        return true;
    }
    query_registry(client, &reference, &reference.at(digest), None)
        .await
        .is_ok()
}

/// Returns the image that the spec is pinned to. Pulls it if necessary and possible.
pub(super) async fn ensure(
    client: &Client,
    spec: &ContainerSpec,
    attempts: &[RegistryAccess<'_>],
    progress: Progress<'_>,
) -> Result<LocalImage> {
    if let Some(local) = held(client, spec).await? {
        return Ok(local);
    }
    let reference = ImageReference::parse(&spec.image);
    let version = match &spec.pin {
        Some(ImagePin::LocalId(id)) => {
            return Err(ExecutorError::Rejected(format!(
                "image {} is known only by its local id {id} and is not on this node; push it to a registry or load it \
                 on this node",
                spec.image
            )));
        }
        Some(ImagePin::Digest(digest)) => digest,
        Some(ImagePin::Cluster(_)) => {
            return Err(ExecutorError::Failed(format!(
                "image {} was removed right after it was fetched; keep it on this host",
                spec.image
            )));
        }
        None => reference.digest.unwrap_or(reference.tag_or_default()),
    };
    let source = (reference.name, version);
    pull(client, &spec.image, source, attempts, progress).await?;

    held(client, spec).await?.ok_or_else(|| {
        let image = &spec.image;
        ExecutorError::Failed(format!(
            "image {image} was removed right after it was pulled; keep it on this host"
        ))
    })
}

/// Pulls an image. `source` is its name and its tag or digest, in the engine's format. `display_name` is its name in
/// messages.
///
/// Tries the credentials in `attempts` in order, for as long as the registry denies access. If the pull fails, the
/// error is that of the first attempt.
pub(super) async fn pull(
    client: &Client,
    display_name: &str,
    source: (&str, &str),
    attempts: &[RegistryAccess<'_>],
    progress: Progress<'_>,
) -> Result<()> {
    progress(format!("pulling {display_name}"));
    let (name, version) = source;
    let mut first_error = None;
    for access in attempts {
        let options = CreateImageOptions {
            from_image: Some(name.to_owned()),
            tag: Some(version.to_owned()),
            ..CreateImageOptions::default()
        };
        let mut layers = PullProgress::default();
        let steps = client.create_image(Some(options), None, access.login().map(auth::credentials));
        let pulled = steps.try_for_each(|step| {
            if let Some(percent) = layers.update(&step) {
                progress(format!("pulling {display_name} ({percent} %)"));
            }
            std::future::ready(Ok(()))
        });
        let Err(error) = pulled.await else {
            return Ok(());
        };
        let is_denied = failure::is_denied(display_name, &error);
        first_error.get_or_insert(failure::of_pull(display_name, *access, error));
        if !is_denied {
            break;
        }
    }
    first_error.map_or(Ok(()), Err)
}

/// Progress of a pull.
#[derive(Debug, Default)]
struct PullProgress {
    /// The layers that the engine has reported so far, by their ids.
    layers: HashMap<String, LayerProgress>,
    reported_percent: i64,
}

#[derive(Debug)]
struct LayerProgress {
    downloaded_bytes: i64,
    total_bytes: i64,
}

impl PullProgress {
    /// Maximum number of tracked layers. More would not make the percentage more useful.
    const LAYERS_MAX: usize = 256;

    /// Records a status message of the engine. Returns the new percentage if it has grown.
    fn update(&mut self, step: &CreateImageInfo) -> Option<i64> {
        let id = step.id.as_ref()?;
        let detail = step.progress_detail.as_ref()?;
        let layer = LayerProgress {
            downloaded_bytes: detail.current?,
            total_bytes: detail.total?,
        };
        // Extraction counts the same bytes again.
        if step.status.as_deref() != Some("Downloading") {
            return None;
        }
        if self.layers.len() >= Self::LAYERS_MAX && !self.layers.contains_key(id) {
            return None;
        }
        self.layers.insert(id.clone(), layer);
        let downloaded: i64 = self
            .layers
            .values()
            .map(|layer| layer.downloaded_bytes)
            .sum();
        let total: i64 = self.layers.values().map(|layer| layer.total_bytes).sum();
        let percent = if total > 0 {
            downloaded * 100 / total
        } else {
            0
        };
        if percent <= self.reported_percent {
            return None;
        }
        self.reported_percent = percent;
        Some(percent)
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;

    use super::*;

    #[test]
    fn a_pull_only_ever_shows_growth() {
        let step = |id: &str, current, total| CreateImageInfo {
            id: Some(id.to_owned()),
            status: Some("Downloading".to_owned()),
            progress_detail: Some(ProgressDetail {
                current: Some(current),
                total: Some(total),
            }),
            ..CreateImageInfo::default()
        };
        let mut layers = PullProgress::default();
        assert_eq!(layers.update(&step("a", 50, 100)), Some(50));
        assert_eq!(
            layers.update(&step("b", 0, 100)),
            None,
            "a new layer makes the share smaller"
        );
        assert_eq!(layers.update(&step("b", 50, 100)), None);
        assert_eq!(layers.update(&step("b", 100, 100)), Some(75));
        let unpacking = CreateImageInfo {
            status: Some("Extracting".to_owned()),
            ..step("a", 100, 100)
        };
        assert_eq!(layers.update(&unpacking), None);
    }
}
