//! `muster stack build`, and the images of `stack deploy`. Builds run on this machine, and never on the nodes.

use std::collections::{BTreeMap, BTreeSet};

use muster_archive::LocalImage;
use muster_compose::{Dialect, Findings, Stack, build::Builds};
use muster_types::placement::go_architecture;

use super::{
    deploy,
    files::{FileFlags, usable},
};
use crate::{
    commands::image::{builder::ImageBuilder, push, share},
    connect::Daemon,
    context::Context,
    error::Error,
};

/// Build the images of a stack and push them to the cluster, without a deployment
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack build -c compose.yml shop
  MUSTER_BUILDER=buildah muster stack build -c compose.yml shop")]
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
    let stack = args
        .files
        .load(Some(&args.stack), context.environment, &mut findings)
        .stack(&args.stack, &mut findings);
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
    build_and_push(&builds, &context.connect().await?, context).await?;
    builds
        .iter()
        .try_for_each(|(name, _)| context.out.line(name))
}

/// Pushes nothing unless all builds succeed.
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

/// Returns the images that differ from the cluster's, by name.
pub(super) async fn build(
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<BTreeMap<String, LocalImage>, Error> {
    if builds.is_empty() {
        return Ok(BTreeMap::new());
    }
    let builder = ImageBuilder::installed(context.environment)
        .into_iter()
        .next()
        .ok_or_else(|| {
            Error::Failed(
                "nothing was changed: there is no builder on this machine; install docker, podman \
                 or buildah, and check MUSTER_BUILDER"
                    .to_owned(),
            )
        })?;
    let nodes = daemon
        .nodes()
        .await?
        .into_iter()
        .filter_map(|node| node.description)
        .filter(|node| !node.arch.is_empty());
    let of_nodes: Vec<_> = nodes
        .map(|node| format!("{}/{}", node.os, go_architecture(&node.arch)))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let own = format!("linux/{}", go_architecture(std::env::consts::ARCH));
    let mut images = BTreeMap::new();
    let names = builds.iter().map(|(name, _)| name.clone()).collect();
    for ((name, known), (_, build)) in share::locate(daemon, names).await?.into_iter().zip(builds) {
        let mut image = LocalImage::default();
        let platforms = if build.platforms.is_empty() {
            &of_nodes
        } else {
            &build.platforms
        };
        for platform in platforms {
            context.out.note(format_args!(
                "building {name} for {platform} with {}",
                builder.name
            ));
            // With a platform, podman queries the registries even for a base image that it has.
            let built = builder
                .build(
                    &name,
                    build,
                    (platforms.len() > 1 || *platform != own).then_some(platform),
                )
                .await;
            let id = built.map_err(|error| {
                Error::Failed(format!(
                    "nothing was changed: the build of {name} did not succeed, because {error}; \
                     read its output above"
                ))
            })?;
            if platforms.len() == 1 && known.configs == std::slice::from_ref(&id) {
                break;
            }
            builder.save(&name, &mut image).await?;
            if !image.ids.contains(&id) {
                return Err(Error::Failed(format!(
                    "nothing was changed: the image {name} that {} has is not the one that was \
                     just built; repeat the command while nothing else builds that name",
                    builder.name
                )));
            }
        }
        if image.variants.is_empty()
            || image.configs().into_iter().collect::<BTreeSet<_>>()
                == known.configs.into_iter().collect::<BTreeSet<_>>()
        {
            context.out.note(format_args!("image {name} is unchanged"));
            continue;
        }
        images.insert(name, image);
    }
    Ok(images)
}

/// Shares the images that were not built now. One that only a build names must be in the cluster,
/// because a stranger could have that name in a registry.
pub(super) async fn provide_others(
    stack: &Stack,
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut named = Vec::new();
    let mut required = Vec::new();
    for service in stack.services.values() {
        let image = &service.spec.task.container.image;
        match &service.build {
            _ if builds.iter().any(|(built, _)| built == image) => {}
            // An earlier build on this machine must not replace a later one from elsewhere.
            Some(build) if build.is_required => required.push(image.clone()),
            Some(_) | None => named.push(image.as_str()),
        }
    }
    if !required.is_empty()
        && let Some((name, _)) = share::locate(daemon, required)
            .await?
            .iter()
            .find(|(_, known)| known.configs.is_empty())
    {
        let next = match stack.dialect {
            Dialect::Swarm => "add --build",
            Dialect::Compose => "leave --no-build out",
        };
        return Err(Error::Failed(format!(
            "nothing was changed: the cluster has no image {name}; {next}"
        )));
    }
    let never_pulls = |image: &&str| {
        let mut services = stack.services.values();
        services.any(|one| one.never_pulls && one.spec.task.container.image == *image)
    };
    let (unpulled, named): (BTreeSet<_>, _) = named.into_iter().partition(never_pulls);
    share::require(
        unpulled.into_iter().map(str::to_owned).collect(),
        daemon,
        context,
    )
    .await?;
    share::local_images(named, daemon, context).await
}
