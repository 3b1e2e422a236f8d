//! Resolves tags, and makes sure that this host has the right image before a container is created
//! from it.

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
    images::{PLATFORMS_MAX, platforms},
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

pub(super) async fn resolve(
    client: &Client,
    image: &str,
    login: Option<&RegistryCredentials>,
) -> std::result::Result<Resolution, ResolveError> {
    let reference = ImageReference::parse(image);
    if let Some(digest) = reference.digest {
        let at = reference.at(digest);
        let query = timeout(
            PLATFORMS_MAX,
            query_registry(client, &reference, &at, login),
        )
        .await;
        let found = query.ok().and_then(std::result::Result::ok);
        let platforms = found.map(|found| found.platforms).unwrap_or_default();
        return Ok(Resolution {
            platforms,
            ..ImagePin::Digest(digest.to_owned()).into()
        });
    }
    let held = inspect(client, image)
        .await
        .map_err(|error| ResolveError::Unknown(error.to_string()))?;
    let held = held.and_then(|found| origin(&reference, found, client.client_version()));
    // No registry can know more about an image that was built or loaded on this host.
    if let Some(ImageOrigin::Host(id)) = held {
        return Ok(ImagePin::LocalId(id).into());
    }
    match (
        query_registry(client, &reference, &reference.tagged(), login).await,
        held,
    ) {
        (Ok(there), Some(ImageOrigin::Unclear(here)))
            if there.pin.to_string() != here && !reference.names_registry() =>
        {
            Ok(newer_or_foreign(client, &reference, there, here, login).await)
        }
        (Ok(there), _) => Ok(there),
        (Err(ResolveError::Missing(_)), Some(ImageOrigin::Unclear(id))) => {
            Ok(ImagePin::LocalId(id).into())
        }
        // An image that was built here can have such an origin too, so it gets no warning.
        (Err(_), Some(ImageOrigin::Host(digest) | ImageOrigin::Unclear(digest))) => {
            Ok(ImagePin::Digest(digest).into())
        }
        (Err(why), Some(ImageOrigin::Registry(digest))) => Ok(Resolution {
            stale: Some(why),
            ..ImagePin::Digest(digest).into()
        }),
        (Err(why), None) => Err(why),
    }
}

/// Chooses between two images of the same name: `there` in the registry and `here` on this host,
/// whose origin is unclear. If the registry also knows `here`, then `there` is the newer version.
/// If not, `there` is an unrelated image of somebody else.
async fn newer_or_foreign(
    client: &Client,
    reference: &ImageReference<'_>,
    there: Resolution,
    here: String,
    login: Option<&RegistryCredentials>,
) -> Resolution {
    match query_registry(client, reference, &reference.at(&here), login).await {
        Ok(_) => there,
        Err(ResolveError::Missing(_) | ResolveError::Denied(_)) => ImagePin::LocalId(here).into(),
        Err(ResolveError::Unreachable(_) | ResolveError::Unknown(_)) => {
            ImagePin::Digest(here).into()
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
    match timeout(
        REGISTRY_TIMEOUT,
        client.inspect_registry_image(image, login.map(auth::credentials)),
    )
    .await
    {
        Err(_) => Err(ResolveError::Unreachable(format!(
            "no response in {} s",
            REGISTRY_TIMEOUT.as_secs()
        ))),
        Ok(Err(error)) => Err(failure::of_registry(reference.name, error)),
        Ok(Ok(found)) => {
            let digest = found
                .descriptor
                .digest
                .ok_or_else(|| ResolveError::Unknown("it named no digest".to_owned()))?;
            let listed = found.platforms.into_iter();
            let listed = listed.map(|one| {
                (
                    one.os.unwrap_or_default(),
                    one.architecture.unwrap_or_default(),
                )
            });
            Ok(Resolution {
                platforms: platforms(listed),
                ..ImagePin::Digest(digest).into()
            })
        }
    }
}

async fn inspect(client: &Client, image: &str) -> Result<Option<ImageInspect>> {
    match client.inspect_image(image).await {
        Ok(found) => Ok(Some(found)),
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
        if let Some(inspected) = inspect(client, &name).await? {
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
    matches!(origin, Some(ImageOrigin::Registry(_)))
        || query_registry(client, &reference, &reference.at(digest), None)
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

/// Pulls an image. `source` is its name and its tag or digest, in the engine's format. Makes one attempt after
/// the other, as long as the registry denies the image.
pub(super) async fn pull(
    client: &Client,
    shown: &str,
    source: (&str, &str),
    attempts: &[RegistryAccess<'_>],
    progress: Progress<'_>,
) -> Result<()> {
    progress(format!("pulling {shown}"));
    let mut denied = None;
    for access in attempts {
        let options = CreateImageOptions {
            from_image: Some(source.0.to_owned()),
            tag: Some(source.1.to_owned()),
            ..CreateImageOptions::default()
        };
        let mut layers = PullProgress::default();
        let steps = client.create_image(Some(options), None, access.login().map(auth::credentials));
        let pulled = steps.try_for_each(|step| {
            if let Some(percent) = layers.take(&step) {
                progress(format!("pulling {shown} ({percent} %)"));
            }
            std::future::ready(Ok(()))
        });
        let Err(error) = pulled.await else {
            return Ok(());
        };
        let is_denied = failure::is_denied(shown, &error);
        denied.get_or_insert(failure::of_pull(shown, *access, error));
        if !is_denied {
            break;
        }
    }
    denied.map_or(Ok(()), Err)
}

/// Progress of a pull: downloaded and total bytes of the layers reported so far.
#[derive(Debug, Default)]
struct PullProgress {
    downloads: HashMap<String, (i64, i64)>,
    shown_percent: i64,
}

impl PullProgress {
    /// Maximum number of tracked layers. More would not make the percentage more useful.
    const MAX: usize = 256;

    /// Returns the new percentage if it has grown.
    fn take(&mut self, step: &CreateImageInfo) -> Option<i64> {
        let id = step.id.as_ref()?;
        let detail = step.progress_detail.as_ref()?;
        let current = detail.current?;
        let total = detail.total?;
        // Extraction counts the same bytes again.
        let downloading = step.status.as_deref() == Some("Downloading");
        if !downloading || (self.downloads.len() >= Self::MAX && !self.downloads.contains_key(id)) {
            return None;
        }
        self.downloads.insert(id.clone(), (current, total));
        let (done, all) = self
            .downloads
            .values()
            .fold((0, 0), |sum, layer| (sum.0 + layer.0, sum.1 + layer.1));
        let percent = if all > 0 { done * 100 / all } else { 0 };
        (percent > self.shown_percent).then(|| {
            self.shown_percent = percent;
            percent
        })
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
        assert_eq!(layers.take(&step("a", 50, 100)), Some(50));
        assert_eq!(
            layers.take(&step("b", 0, 100)),
            None,
            "a new layer makes the share smaller"
        );
        assert_eq!(layers.take(&step("b", 50, 100)), None);
        assert_eq!(layers.take(&step("b", 100, 100)), Some(75));
        let unpacking = CreateImageInfo {
            status: Some("Extracting".to_owned()),
            ..step("a", 100, 100)
        };
        assert_eq!(layers.take(&unpacking), None);
    }
}
