//! Determines where an image on this host came from, as far as the engine reports it. Pure.
//!
//! The engine's own image store lists digests in `RepoDigests` only for images that were pulled
//! from a registry or pushed to one. Containerd's store, the default of new installations since
//! Engine 29, lists a digest for every tagged image. It is the digest of the image's own manifest,
//! which is also the image's id (moby, `collectRepoTagsAndDigests`). With that store, API 1.53 and
//! newer report in `Identity` to which repositories an image was pushed and from which it was
//! pulled. This information has gaps: it omits the port of a registry, and images that were pushed
//! while they were built (`docker build --push`).

use bollard::{ClientVersion, models::ImageInspect};

use super::reference::ImageReference;

const IDENTITY_SINCE: ClientVersion = ClientVersion {
    major_version: 1,
    minor_version: 53,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ImageOrigin {
    /// Built or loaded on this host. The value is the image's id.
    Host(String),
    /// Known to the registry of this name. The value is the digest there.
    Registry(String),
    /// The engine does not say which of the two applies. The value is both the image's id and its
    /// digest.
    Unclear(String),
}

/// Returns None if the engine reports neither an id nor a digest.
pub(super) fn origin(
    reference: &ImageReference<'_>,
    image: ImageInspect,
    version: ClientVersion,
) -> Option<ImageOrigin> {
    let digest = reference
        .digest_among(&image.repo_digests.unwrap_or_default())
        .map(str::to_owned);
    let (id, digest) = match (image.id, digest) {
        (Some(id), Some(digest)) if id == digest => (id, digest),
        (_, Some(digest)) => return Some(ImageOrigin::Registry(digest)),
        (id, None) => return id.map(ImageOrigin::Host),
    };
    let identity = image.identity.unwrap_or_default();
    let pulls = identity.pull.unwrap_or_default();
    let may_be_elsewhere = reference.names_registry()
        || !pulls.is_empty()
        || identity.build.is_some_and(|builds| !builds.is_empty());
    if pulls
        .iter()
        .filter_map(|pull| pull.repository.as_deref())
        .any(|name| reference.is_of(name))
    {
        Some(ImageOrigin::Registry(digest))
    } else if version >= IDENTITY_SINCE && !may_be_elsewhere {
        Some(ImageOrigin::Host(id))
    } else {
        Some(ImageOrigin::Unclear(id))
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{BuildIdentity, Identity, PullIdentity};

    use super::*;

    fn version(minor_version: usize) -> ClientVersion {
        ClientVersion {
            major_version: 1,
            minor_version,
        }
    }

    fn image(id: &str, digests: &[&str], pulled_from: Option<&str>) -> ImageInspect {
        let pull = pulled_from.map(|name| {
            vec![PullIdentity {
                repository: Some(name.to_owned()),
            }]
        });
        ImageInspect {
            id: Some(id.to_owned()),
            repo_digests: Some(digests.iter().map(|&digest| digest.to_owned()).collect()),
            identity: pull.map(|pull| Identity {
                pull: Some(pull),
                ..Identity::default()
            }),
            ..ImageInspect::default()
        }
    }

    #[test]
    fn the_engines_own_store_knows_digests_of_registries_only() {
        let origin = |digests: &[&str]| {
            origin(
                &ImageReference::parse("app:1"),
                image("sha256:id", digests, None),
                version(41),
            )
        };
        assert_eq!(origin(&[]), Some(ImageOrigin::Host("sha256:id".to_owned())));
        assert_eq!(
            origin(&["other@sha256:aa"]),
            Some(ImageOrigin::Host("sha256:id".to_owned()))
        );
        assert_eq!(
            origin(&["app@sha256:aa"]),
            Some(ImageOrigin::Registry("sha256:aa".to_owned()))
        );
    }

    #[test]
    fn containerd_store_must_be_queried_for_the_origin() {
        let origin = |pulled_from, minor| {
            let image = image("sha256:aa", &["app@sha256:aa"], pulled_from);
            origin(&ImageReference::parse("app:1"), image, version(minor))
        };
        let id = || "sha256:aa".to_owned();
        assert_eq!(origin(None, 53), Some(ImageOrigin::Host(id())));
        assert_eq!(
            origin(Some("docker.io/library/app"), 53),
            Some(ImageOrigin::Registry(id()))
        );
        // Another image was tagged with this name here, and may have been pushed under it.
        assert_eq!(
            origin(Some("docker.io/library/nginx"), 53),
            Some(ImageOrigin::Unclear(id()))
        );
        assert_eq!(origin(None, 52), Some(ImageOrigin::Unclear(id())));
    }

    #[test]
    fn registry_is_queried_for_an_image_that_may_have_been_pushed() {
        let unclear = Some(ImageOrigin::Unclear("sha256:aa".to_owned()));
        // The engine omits the registry's port.
        let pulled = image("sha256:aa", &["h:5000/app@sha256:aa"], Some("h/app"));
        assert_eq!(
            origin(&ImageReference::parse("h:5000/app"), pulled, version(53)),
            unclear
        );
        let mut built = image("sha256:aa", &["app@sha256:aa"], None);
        built.identity = Some(Identity {
            build: Some(vec![BuildIdentity::default()]),
            ..Identity::default()
        });
        assert_eq!(
            origin(&ImageReference::parse("app:1"), built, version(53)),
            unclear
        );
    }
}
