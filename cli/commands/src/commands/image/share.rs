//! Pushes images that exist only on the user's machine to the cluster, before a service that names them is deployed.
//!
//! The commands that create or update services call [`local_images`], and a stack calls [`require`] for images that no
//! node may pull. An image is pushed only if all of this holds:
//!
//! - It was built on this machine. A push of a pulled image would stop that name from following its registry, for all
//!   stacks. Only `muster image push` does that.
//! - It is newer than the cluster's image of that name, so an old build does not replace a colleague's push.
//! - It has at least as many platforms as the cluster's image, so it runs on the same nodes.

use std::collections::{BTreeMap, BTreeSet};

use muster_archive::LocalImage;
use muster_proto::v1::{self, locate_images_response::Location};
use muster_types::{obstacles, pin::full_tag, registry::Registry};
use tonic::Code;

use super::{
    builder::{ImageBuilder, ImageOrigin},
    export_cache::ExportCache,
    push,
};
use crate::{connect::Daemon, context::Context, error::Error};

/// What becomes of the images that the cluster needs.
#[derive(Debug)]
pub(crate) enum Delivery<'a> {
    Push,
    /// A dry run pushes nothing, and collects the images here by their names.
    Collect(&'a mut BTreeMap<String, LocalImage>),
}

impl Delivery<'_> {
    fn has_collected(&self, name: &str) -> bool {
        match self {
            Self::Push => false,
            Self::Collect(images) => images.contains_key(name),
        }
    }
}

/// Returns each name together with what the cluster and its nodes have under that name.
pub(crate) async fn locate(
    daemon: &Daemon,
    names: Vec<String>,
) -> Result<Vec<(String, Location)>, Error> {
    let request = v1::ImageNames {
        names: names.clone(),
    };
    let response = daemon.cluster_images().locate_images(request).await?;
    let locations = response.into_inner().locations;
    Ok(names.into_iter().zip(locations).collect())
}

/// Pushes those of the images that this machine has built, and that some node or a backup store lacks.
pub(crate) async fn local_images<'a>(
    names: impl IntoIterator<Item = &'a str>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    deliver_local_images(names, &mut Delivery::Push, daemon, context).await
}

/// Warns of the images that [`local_images`] would push, because the dry run of a service cannot use them.
pub(crate) async fn warn_of_unpushed<'a>(
    names: impl IntoIterator<Item = &'a str>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut images = BTreeMap::new();
    deliver_local_images(names, &mut Delivery::Collect(&mut images), daemon, context).await?;
    for name in images.keys() {
        context.out.warn(&[format!(
            "the command would push this machine's build of {name} and start new tasks with it, which this dry run \
             leaves out; run `muster image push {name}` first to see that"
        )]);
    }
    Ok(())
}

/// Like [`local_images`], for a dry run too.
pub(crate) async fn deliver_local_images<'a>(
    names: impl IntoIterator<Item = &'a str>,
    delivery: &mut Delivery<'_>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let names: BTreeSet<_> = names
        .into_iter()
        .filter(|name| may_be_local_build(name))
        .map(str::to_owned)
        .collect();
    let builders = ImageBuilder::installed(context.environment);
    if names.is_empty() || builders.is_empty() {
        return Ok(());
    }
    let locations = match locate(daemon, names.into_iter().collect()).await {
        Ok(locations) => locations,
        // A leader of version 0.3 responds like this until its cluster has begun to keep images.
        Err(error) if error.code() == Some(Code::Unimplemented) => return Ok(()),
        // The caller may not push images. The deployment itself reports whether it is allowed.
        Err(error) if error.code() == Some(Code::PermissionDenied) => return Ok(()),
        Err(error) => return Err(error),
    };
    for (name, location) in locations {
        share_if_needed(&name, location, &builders, delivery, daemon, context).await?;
    }
    Ok(())
}

/// Returns false for a name with a digest or with a registry. Such a name must keep following its registry.
fn may_be_local_build(name: &str) -> bool {
    !name.contains('@')
        && (name.starts_with("localhost/") || Registry::of_image(name) == Registry::docker_hub())
}

/// Shares one image for [`local_images`]. If every node has the image already, it is pushed only so that backups
/// include it, and a failure of that push is no error.
async fn share_if_needed(
    name: &str,
    mut location: Location,
    builders: &[ImageBuilder],
    delivery: &mut Delivery<'_>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    // The image in the nodes' engines matters only while the cluster has none of that name.
    let id_on_nodes = if location.configs.is_empty() {
        location.common_id.clone()
    } else {
        None
    };
    if location.has_store {
        // The copies in the nodes' engines are lost with the hosts, so they do not replace a push.
        location.common_id = None;
    }
    // If the command runs on a node, the image on this machine is the one that all nodes have. An empty id means that
    // no node has responded, so none is known to lack the image.
    let nodes_have_image = id_on_nodes
        .as_ref()
        .is_some_and(|id| id.is_empty() || context.host.socket().is_some());
    if nodes_have_image && !location.has_store {
        return Ok(());
    }
    let Some(candidate) = Candidate::find(name, builders).await else {
        return Ok(());
    };
    let outcome = push_if_newer(&candidate, &location, delivery, daemon, context).await;
    if outcome.is_err() && (nodes_have_image || id_on_nodes.as_ref() == Some(&candidate.id)) {
        context.out.note(format_args!(
            "image {name} is not pushed; the nodes have it, and backups copy it from a manager"
        ));
        return Ok(());
    }
    outcome
}

/// Pushes those of the images that this machine has built, and fails unless the cluster then has all of them. This is
/// for images that no node may pull.
pub(crate) async fn require(
    names: Vec<String>,
    delivery: &mut Delivery<'_>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    let builders = ImageBuilder::installed(context.environment);
    for (name, mut location) in locate(daemon, names.clone()).await? {
        // It is not enough that the present nodes have the image, because a node that joins later would pull it.
        location.common_id = None;
        if let Some(candidate) = Candidate::find(&name, &builders).await {
            push_if_newer(&candidate, &location, delivery, daemon, context).await?;
        }
    }
    let mut problems = Vec::new();
    for (name, location) in locate(daemon, names).await? {
        if location.configs.is_empty() && !delivery.has_collected(&name) {
            problems.push(format!(
                "image {name} has pull_policy: never, and is not among the cluster's images; build it here, or run \
                 `muster image push {name}`"
            ));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(obstacles::message(&problems)))
}

/// An image on this machine that may have to be pushed.
struct Candidate<'a> {
    builder: &'a ImageBuilder,
    name: &'a str,
    /// The image's id in the builder's store.
    id: String,
}

impl<'a> Candidate<'a> {
    /// Returns the image from the first builder that has this name.
    async fn find(name: &'a str, builders: &'a [ImageBuilder]) -> Option<Self> {
        for builder in builders {
            if let Some(id) = builder.id(name).await {
                return Some(Self { builder, name, id });
            }
        }
        None
    }
}

/// What is known about the content of a [`Candidate`].
struct Inspection {
    /// The digests of the image's configurations, one for each platform.
    configs: Vec<String>,
    is_built_here: bool,
    /// The exported image, if the inspection needed an export.
    export: Option<LocalImage>,
}

/// Pushes the image if it differs from the cluster's and meets the conditions in the module's documentation. If it
/// differs and is not pushed, warns that the cluster's image is used.
async fn push_if_newer(
    candidate: &Candidate<'_>,
    location: &Location,
    delivery: &mut Delivery<'_>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let builder = candidate.builder;
    let name = candidate.name;
    if is_available(location, std::slice::from_ref(&candidate.id)) {
        return Ok(());
    }
    let cluster_has_name = !location.configs.is_empty();
    let is_newer =
        !cluster_has_name || builder.built_at(name).await > pushed_at(daemon, name).await?;
    let Some(inspection) = inspect(candidate, location, is_newer, context).await? else {
        return Ok(());
    };
    if is_available(location, &inspection.configs) {
        return Ok(());
    }
    let has_enough_platforms = inspection.configs.len() >= location.configs.len();
    if inspection.is_built_here && is_newer && has_enough_platforms {
        let verb = match delivery {
            Delivery::Push => "sharing",
            Delivery::Collect(_) => "the deployment would share",
        };
        context.out.note(format_args!(
            "{verb} image {name}, which {} has on this machine",
            builder.name
        ));
        let mut image = inspection.export.unwrap_or_default();
        if image.variants.is_empty() {
            builder.save(name, &mut image).await?;
        }
        match delivery {
            Delivery::Push => {
                push::send(name, &image, daemon, context.out).await?;
            }
            Delivery::Collect(images) => {
                images.insert(name.to_owned(), image);
            }
        }
    } else if cluster_has_name {
        context.out.warn(&[format!(
            "the cluster's image {name} is used, and may differ from the one on this machine; \
             `muster image push {name}` replaces it"
        )]);
    }
    Ok(())
}

/// Finds out the configurations and the origin of an image. It exports the image only if neither the builder nor the
/// [`ExportCache`] knows them.
///
/// A failed export is an error only if the image is newer than one that the cluster has. Otherwise this function prints
/// a warning and returns `None`, because the nodes may still get the image from the cluster or from its registry.
async fn inspect(
    candidate: &Candidate<'_>,
    location: &Location,
    is_newer: bool,
    context: &mut Context<'_>,
) -> Result<Option<Inspection>, Error> {
    let Candidate { builder, name, id } = candidate;
    let origin = builder.origin(name, id).await;
    if origin != ImageOrigin::Unknown {
        return Ok(Some(Inspection {
            configs: vec![id.clone()],
            is_built_here: origin == ImageOrigin::Built,
            export: None,
        }));
    }
    let cache = ExportCache::new(context.environment);
    // The cache is used only if it rules out a push. A push needs an export in any case, and that export also shows
    // whether a registry has got the image in the meantime.
    if let Some(cached) = cache.get(id)
        && (cached.is_in_registry || !is_newer || is_available(location, &cached.configs))
    {
        return Ok(Some(Inspection {
            configs: cached.configs,
            is_built_here: !cached.is_in_registry,
            export: None,
        }));
    }
    context.out.note(format_args!(
        "inspecting image {name}, which {} has on this machine",
        builder.name
    ));
    let mut image = LocalImage::default();
    if let Err(error) = builder.save(name, &mut image).await {
        if is_newer && !location.configs.is_empty() {
            return Err(error);
        }
        context.out.warn(&[format!(
            "image {name} is not shared with the cluster: {error}"
        )]);
        return Ok(None);
    }
    cache.insert(id, &image);
    Ok(Some(Inspection {
        configs: image.configs(),
        is_built_here: !image.is_in_registry,
        export: Some(image),
    }))
}

/// Returns whether the nodes can run the image without a push. `ids` has the image's id for each of its platforms.
///
/// If the cluster has an image of that name, it must contain all of the ids. Otherwise every node must have one of
/// them.
fn is_available(location: &Location, ids: &[String]) -> bool {
    if location.configs.is_empty() {
        location
            .common_id
            .as_ref()
            .is_some_and(|id| ids.contains(id))
    } else {
        ids.iter().all(|id| location.configs.contains(id))
    }
}

/// Returns when the cluster's image of this name was pushed, in milliseconds since the Unix epoch.
async fn pushed_at(daemon: &Daemon, name: &str) -> Result<Option<u64>, Error> {
    let request = v1::ImageNames::default();
    let response = daemon.cluster_images().list_cluster_images(request).await?;
    let images = response.into_inner().images;
    let image = images
        .iter()
        .find(|image| full_tag(&image.name) == full_tag(name));
    Ok(image.map(|image| image.pushed_at))
}
