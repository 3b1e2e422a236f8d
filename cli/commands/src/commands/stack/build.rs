//! `muster stack build`, and the builds of `muster stack deploy` and `muster up`.
//!
//! Builds run on this machine, and never on the nodes. No image is pushed unless all builds have succeeded, and an
//! image that the cluster has already is not pushed again.
//!
//! An image has one *variant* for each platform. The cluster identifies a variant by its *config digest*, the digest of
//! its configuration. Two images are equal if they have the same config digests.

mod cache;

use std::collections::{BTreeMap, BTreeSet};

use muster_archive::LocalImage;
use muster_compose::{
    Dialect, Findings, Stack,
    build::{BuildCommand, Builds},
};
use muster_types::placement::go_architecture;

use self::cache::BuildCache;
use super::{
    deploy,
    files::{FileFlags, usable},
    review::Review,
};
use crate::{
    commands::image::{
        builder::ImageBuilder,
        push,
        share::{self, Delivery},
    },
    connect::Daemon,
    context::Context,
    error::Error,
};

/// Build the images of a stack and push them to the cluster, without a deployment
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack build -c compose.yml shop
  MUSTER_BUILDER=buildah muster stack build -c compose.yml shop
  MUSTER_BUILD_CACHE=/var/cache/shop muster stack build -c compose.yml shop")]
pub struct Args {
    #[command(flatten)]
    files: FileFlags,

    /// Name of the stack
    #[arg(value_name = "STACK", help_heading = "Arguments")]
    stack: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    deploy::check_name(&args.stack)?;
    let mut findings = Findings::default();
    let project = args
        .files
        .load(Some(&args.stack), context.environment, &mut findings);
    let stack = project.stack(&args.stack, &mut findings);
    let builds = args
        .files
        .builds(&stack, context.environment, &mut findings);
    usable(&findings, context.out)?;
    deploy::check_context(&stack, context)?;
    if builds.is_empty() {
        context
            .out
            .note("no service has build:, so there is nothing to build");
    }
    let daemon = context.connect().await?;
    build_and_push(&builds, &daemon, context).await?;
    for (name, _) in &builds {
        context.out.line(name)?;
    }
    Ok(())
}

/// Runs all builds, and then pushes the images that differ from the cluster's.
pub(super) async fn build_and_push(
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    for (name, image) in &build(builds, daemon, context).await? {
        push::send(name, image, daemon, context.out).await?;
    }
    Ok(())
}

/// Runs all builds, and returns the images that a deployment would push, by name. What would make the deployment fail
/// becomes an obstacle of the review.
pub(super) async fn unpushed(
    stack: &Stack,
    builds: &Builds,
    review: &mut Review,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> BTreeMap<String, LocalImage> {
    let built = build(builds, daemon, context).await;
    let mut images = review.note(built).unwrap_or_default();
    let delivery = Delivery::Collect(&mut images);
    review.note(deliver_unbuilt_images(stack, builds, delivery, daemon, context).await);
    images
}

/// Runs all builds. Returns the images that differ from the cluster's, by name.
async fn build(
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<BTreeMap<String, LocalImage>, Error> {
    if builds.is_empty() {
        return Ok(BTreeMap::new());
    }
    let Some(builder) = ImageBuilder::installed(context.environment)
        .into_iter()
        .next()
    else {
        return Err(Error::Failed(
            "nothing was changed: there is no builder on this machine; install docker, podman \
             or buildah, and check MUSTER_BUILDER"
                .to_owned(),
        ));
    };
    let node_platforms = node_platforms(daemon).await?;
    let names = builds.iter().map(|(name, _)| name.clone()).collect();
    let locations = share::locate(daemon, names).await?;
    let mut changed_images = BTreeMap::new();
    for ((name, location), (_, build)) in locations.into_iter().zip(builds) {
        let platforms = if build.platforms.is_empty() {
            &node_platforms
        } else {
            &build.platforms
        };
        let image = build_image(
            &builder,
            &name,
            build,
            platforms,
            &location.configs,
            context,
        )
        .await?;
        // `build_image` skips the export if it can already tell that the cluster has the image.
        let is_export_skipped = image.variants.is_empty();
        let built_digests: BTreeSet<_> = image.configs().into_iter().collect();
        let cluster_digests: BTreeSet<_> = location.configs.into_iter().collect();
        if is_export_skipped || built_digests == cluster_digests {
            context.out.note(format_args!("image {name} is unchanged"));
            continue;
        }
        changed_images.insert(name, image);
    }
    Ok(changed_images)
}

/// Returns the distinct platforms of the cluster's nodes, such as `linux/amd64`.
async fn node_platforms(daemon: &Daemon) -> Result<Vec<String>, Error> {
    let mut platforms = BTreeSet::new();
    for node in daemon.nodes().await? {
        if let Some(description) = node.description
            && !description.arch.is_empty()
        {
            platforms.insert(format!(
                "{}/{}",
                description.os,
                go_architecture(&description.arch)
            ));
        }
    }
    Ok(platforms.into_iter().collect())
}

/// Builds one image for each of the platforms, and exports the results from the builder.
///
/// `cluster_digests` has the config digests of the cluster's image with this name. If there is only one platform and
/// its build equals the cluster's image, nothing is exported, and the result has no variants.
async fn build_image(
    builder: &ImageBuilder,
    name: &str,
    build: &BuildCommand,
    platforms: &[String],
    cluster_digests: &[String],
    context: &mut Context<'_>,
) -> Result<LocalImage, Error> {
    let local_platform = format!("linux/{}", go_architecture(std::env::consts::ARCH));
    let mut image = LocalImage::default();
    for platform in platforms {
        context.out.note(format_args!(
            "building {name} for {platform} with {}",
            builder.name
        ));
        // The platform is left out where possible. With one, podman queries the registries even for a base image that
        // it has.
        let needs_platform = platforms.len() > 1 || *platform != local_platform;
        let platform_argument = needs_platform.then_some(platform.as_str());
        let cache = BuildCache::open(context.environment, builder.name, name, platform)?;
        let mut command = build.clone();
        if let Some(cache) = &cache {
            command.flags.extend(cache.flags());
        }
        let outcome = builder.build(name, &command, platform_argument).await;
        let id = outcome.map_err(|error| {
            Error::Failed(format!(
                "nothing was changed: the build of {name} did not succeed, because {error}; \
                 read its output above"
            ))
        })?;
        if let Some(cache) = cache {
            cache.keep()?;
        }
        // A builder's image id is the config digest or, in some image stores, the digest of a manifest or an index.
        // In the second case the ids never match here, and the caller compares the digests after the export.
        if platforms.len() == 1 && cluster_digests == std::slice::from_ref(&id) {
            break;
        }
        builder.save(name, &mut image).await?;
        if !image.ids.contains(&id) {
            return Err(Error::Failed(format!(
                "nothing was changed: the image {name} that {} has is not the one that was \
                 just built; repeat the command while nothing else builds that name",
                builder.name
            )));
        }
    }
    Ok(image)
}

/// Makes sure that the nodes can get each image of the stack that `builds` does not build.
///
/// An image that only a build can provide must be in the cluster already. It is never pulled, because a stranger could
/// have published an image under the same name.
pub(super) async fn provide_unbuilt_images(
    stack: &Stack,
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    deliver_unbuilt_images(stack, builds, Delivery::Push, daemon, context).await
}

async fn deliver_unbuilt_images(
    stack: &Stack,
    builds: &Builds,
    mut delivery: Delivery<'_>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut build_only_images = Vec::new();
    let mut plain_images = Vec::new();
    for service in stack.services.values() {
        let image = &service.spec.task.container.image;
        if builds.iter().any(|(built_name, _)| built_name == image) {
            continue;
        }
        match &service.build {
            // This machine's copy of a build-only image is not pushed. It may be older than the cluster's image, which
            // another machine may have built.
            Some(build) if build.is_required => build_only_images.push(image.clone()),
            _ if is_built_by_unselected(stack, image) => build_only_images.push(image.clone()),
            Some(_) | None => plain_images.push(image.as_str()),
        }
    }
    check_cluster_has(build_only_images, stack.dialect, daemon).await?;

    // Other images are pushed if this machine has built them. An image with `pull_policy: never` must be in the cluster
    // afterwards, while the nodes can pull the rest from a registry.
    let (never_pulled_images, pullable_images): (BTreeSet<_>, _) = plain_images
        .into_iter()
        .partition(|image| is_never_pulled(stack, image));
    let never_pulled_images = never_pulled_images.into_iter().map(str::to_owned).collect();
    share::require(never_pulled_images, &mut delivery, daemon, context).await?;
    share::deliver_local_images(pullable_images, &mut delivery, daemon, context).await
}

/// Returns whether only the build of a service that is not deployed this time can provide the image.
fn is_built_by_unselected(stack: &Stack, image: &str) -> bool {
    stack.unselected.values().any(|service| {
        service.spec.task.container.image == image
            && service
                .build
                .as_ref()
                .is_some_and(|build| build.is_required)
    })
}

/// Fails if the cluster lacks one of the images, and says how to build it.
async fn check_cluster_has(
    images: Vec<String>,
    dialect: Dialect,
    daemon: &Daemon,
) -> Result<(), Error> {
    if images.is_empty() {
        return Ok(());
    }
    let locations = share::locate(daemon, images).await?;
    let Some((name, _)) = locations
        .iter()
        .find(|(_, location)| location.configs.is_empty())
    else {
        return Ok(());
    };
    let next_step = match dialect {
        Dialect::Swarm => "add --build",
        Dialect::Compose => "leave --no-build out",
    };
    Err(Error::Failed(format!(
        "nothing was changed: the cluster has no image {name}; {next_step}"
    )))
}

/// Returns whether a service of the stack forbids pulling the image from a registry.
fn is_never_pulled(stack: &Stack, image: &str) -> bool {
    let mut services = stack.services.values();
    services.any(|service| service.never_pulls && service.spec.task.container.image == image)
}
