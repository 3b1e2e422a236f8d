//! `muster stack build`, and the builds of `muster stack deploy` and `muster up`.
//!
//! Builds run on this machine, and never on the nodes. No image is pushed unless all builds have succeeded, and an
//! image that the cluster has already is not pushed again. Builds that need no image of each other run together, if the
//! builder allows that. Images with the same build command are built once.
//!
//! An image has one *variant* for each platform. The cluster identifies a variant by its *config digest*, the digest of
//! its configuration. Two images are equal if they have the same config digests.

mod cache;
mod images;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    future::pending,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use muster_archive::LocalImage;
use muster_compose::{
    Dialect, Findings, Stack,
    build::{BuildCommand, Builds},
};
use muster_types::{pin::full_tag, placement::go_architecture};
use tokio::sync::{Mutex, mpsc};

use self::{cache::BuildCache, images::BuiltImages};
use super::{
    deploy,
    files::{FileFlags, usable},
    review::Review,
};
use crate::{
    commands::image::{
        builder::{BuildOutput, ImageBuilder},
        share::{self, Delivery},
    },
    connect::Daemon,
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    out::Out,
};

/// Maximum number of builds that run together. They share this machine's memory.
const PARALLEL_BUILDS_MAX: usize = 4;
/// Maximum number of lines of the builds that wait to be printed.
const QUEUED_LINES_MAX: usize = 64;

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
    if builds.is_empty() {
        return Ok(());
    }
    let builder = first_builder(context.environment)?;
    let images = Mutex::new(BuiltImages::new(&builder));
    let changed_images = build(builds, &builder, &images, daemon, context).await?;
    images
        .into_inner()
        .push(&changed_images, daemon, context.out)
        .await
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
    let built = build_only(builds, daemon, context).await;
    let mut images = review.note(built).unwrap_or_default();
    let delivery = Delivery::Collect(&mut images);
    review.note(deliver_unbuilt_images(stack, builds, delivery, daemon, context).await);
    images
}

/// Like [`build`], for a caller that pushes nothing.
async fn build_only(
    builds: &Builds,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<BTreeMap<String, LocalImage>, Error> {
    if builds.is_empty() {
        return Ok(BTreeMap::new());
    }
    let builder = first_builder(context.environment)?;
    let images = Mutex::new(BuiltImages::new(&builder));
    build(builds, &builder, &images, daemon, context).await
}

fn first_builder(environment: &dyn CommandEnvironment) -> Result<ImageBuilder, Error> {
    let builder = ImageBuilder::installed(environment).into_iter().next();
    builder.ok_or_else(|| {
        Error::Failed(
            "nothing was changed: there is no builder on this machine; install docker, podman \
             or buildah, and check MUSTER_BUILDER"
                .to_owned(),
        )
    })
}

/// Runs all builds. Returns the images that differ from the cluster's, by name. The first failure stops the others.
async fn build(
    builds: &Builds,
    builder: &ImageBuilder,
    images: &Mutex<BuiltImages<'_>>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<BTreeMap<String, LocalImage>, Error> {
    let names = builds.iter().map(|(name, _)| name.clone()).collect();
    let (node_platforms, locations) =
        tokio::try_join!(node_platforms(daemon), share::locate(daemon, names))?;
    let cluster_digests: BTreeMap<_, _> = locations
        .into_iter()
        .map(|(name, location)| (name, BTreeSet::from_iter(location.configs)))
        .collect();
    let builds = distinct(builds);
    let is_parallel = builds.len() > 1 && builder.can_build_together().await;
    let limit = if is_parallel { PARALLEL_BUILDS_MAX } else { 1 };
    let (lines, mut queued_lines) = mpsc::channel(QUEUED_LINES_MAX);
    let runner = BuildRunner {
        builder,
        images,
        environment: context.environment,
        node_platforms: &node_platforms,
        cluster_digests: &cluster_digests,
        lines: &lines,
        is_parallel,
    };
    let mut steps = vec![BuildStep::Waiting; builds.len()];
    let mut running = FuturesUnordered::new();
    let mut changed_images = BTreeMap::new();
    loop {
        while running.len() < limit
            && let Some(index) = next_build(&builds, &steps)
        {
            steps[index] = BuildStep::Running;
            let outcome = runner.run(&builds[index]);
            running.push(async move { (index, outcome.await) });
        }
        let finished = tokio::select! {
            finished = running.next() => finished,
            Some(line) = queued_lines.recv() => {
                print_line(&line, context.out);
                continue;
            }
        };
        while let Ok(line) = queued_lines.try_recv() {
            print_line(&line, context.out);
        }
        let Some((index, outcome)) = finished else {
            return Ok(changed_images);
        };
        steps[index] = BuildStep::Done;
        let image = outcome?;
        let built_digests = BTreeSet::from_iter(image.configs());
        for name in &builds[index].names {
            if built_digests.is_empty() || runner.cluster_has(name, &built_digests) {
                context.out.note(format_args!("image {name} is unchanged"));
            } else {
                changed_images.insert(name.clone(), image.clone());
            }
        }
    }
}

/// One run of the builder for each platform.
#[derive(Debug)]
struct DistinctBuild<'a> {
    /// The names of all images that have this command. There is at least one.
    names: Vec<String>,
    command: &'a BuildCommand,
}

/// Merges each build into the first one with the same command.
fn distinct(builds: &Builds) -> Vec<DistinctBuild<'_>> {
    let mut distinct: Vec<DistinctBuild<'_>> = Vec::new();
    for (name, command) in builds {
        match distinct.iter_mut().find(|build| build.command == command) {
            Some(build) => build.names.push(name.clone()),
            None => distinct.push(DistinctBuild {
                names: vec![name.clone()],
                command,
            }),
        }
    }
    distinct
}

/// Prints a line of a build unchanged. A closed standard error is no reason to fail.
fn print_line(line: &str, out: &mut Out) {
    drop(out.note_bytes(format!("{line}\n").as_bytes()));
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildStep {
    Waiting,
    Running,
    Done,
}

/// Returns the index of the first build that can start. `steps[i]` describes `builds[i]`.
fn next_build(builds: &[DistinctBuild<'_>], steps: &[BuildStep]) -> Option<usize> {
    let mut unfinished = BTreeSet::new();
    for (index, (build, step)) in builds.iter().zip(steps).enumerate() {
        if *step == BuildStep::Waiting && build.command.after.is_disjoint(&unfinished) {
            return Some(index);
        }
        if *step != BuildStep::Done {
            unfinished.extend(build.names.iter().map(String::as_str).map(full_tag));
        }
    }
    None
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

/// What the builds of one command share.
struct BuildRunner<'a, 'b> {
    builder: &'a ImageBuilder,
    images: &'a Mutex<BuiltImages<'b>>,
    environment: &'a dyn CommandEnvironment,
    node_platforms: &'a [String],
    /// The config digests of the cluster's image with each name.
    cluster_digests: &'a BTreeMap<String, BTreeSet<String>>,
    /// The queue of lines for standard error.
    lines: &'a mpsc::Sender<String>,
    is_parallel: bool,
}

impl BuildRunner<'_, '_> {
    fn cluster_has(&self, name: &str, digests: &BTreeSet<String>) -> bool {
        self.cluster_digests.get(name) == Some(digests)
    }

    /// Builds one image for each of its platforms. The result has no variants if the build's id shows that the cluster
    /// has the image under all its names.
    async fn run(&self, build: &DistinctBuild<'_>) -> Result<LocalImage, Error> {
        let name = &build.names[0];
        let platforms = if build.command.platforms.is_empty() {
            self.node_platforms
        } else {
            build.command.platforms.as_slice()
        };
        let is_only_platform = platforms.len() == 1;
        let mut image = LocalImage::default();
        for platform in platforms {
            let id = tokio::select! {
                id = self.build_for(build, platform, is_only_platform) => id?,
                never = self.open_endpoint(), if is_only_platform => match never {},
            };
            // A builder's image id is the config digest or, in some image stores, the digest of a manifest or an index.
            // In the second case the ids never match here, and the caller compares the digests.
            let ids = BTreeSet::from([id.clone()]);
            if is_only_platform && build.names.iter().all(|name| self.cluster_has(name, &ids)) {
                return Ok(image);
            }
            let mut images = self.images.lock().await;
            // The build for the next platform takes over the name, so the layers cannot be fetched later.
            let variant = if is_only_platform {
                images.describe(name, &id).await?
            } else {
                images.export(name, &id).await?
            };
            image.merge(variant).map_err(|error| {
                Error::Failed(format!(
                    "nothing was changed: the builds of {name} are not one image, because {error}; \
                     name each architecture once in its platforms"
                ))
            })?;
        }
        Ok(image)
    }

    /// Opens the endpoint, and then stays pending.
    async fn open_endpoint(&self) -> Infallible {
        self.images.lock().await.open_endpoint().await;
        pending().await
    }

    /// Runs the builder for one platform, and returns the image's id.
    async fn build_for(
        &self,
        build: &DistinctBuild<'_>,
        platform: &str,
        is_only_platform: bool,
    ) -> Result<String, Error> {
        let builder = self.builder;
        let name = build.names.join(" and ");
        let line = format!("building {name} for {platform} with {}", builder.name);
        drop(self.lines.send(line).await);
        // The platform is left out where possible. With one, podman queries the registries even for a base image that
        // it has.
        let local_platform = format!("linux/{}", go_architecture(std::env::consts::ARCH));
        let needs_platform = !is_only_platform || platform != local_platform;
        let platform_argument = needs_platform.then_some(platform);
        let cache = BuildCache::open(self.environment, builder.name, &build.names[0], platform)?;
        let mut command = build.command.clone();
        if let Some(cache) = &cache {
            command.flags.extend(cache.flags());
        }
        let output = if self.is_parallel {
            BuildOutput::Lines(self.lines)
        } else {
            BuildOutput::Direct
        };
        let outcome = builder
            .build(
                &build.names,
                &command,
                platform_argument,
                output,
                self.environment,
            )
            .await;
        let id = outcome.map_err(|error| {
            Error::Failed(format!(
                "nothing was changed: the build of {name} did not succeed, because {error}; \
                 read its output above"
            ))
        })?;
        if let Some(cache) = cache {
            cache.keep()?;
        }
        Ok(id)
    }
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

#[cfg(test)]
mod tests {
    use super::{
        BuildStep::{Done, Running, Waiting},
        *,
    };

    #[test]
    fn a_build_waits_only_for_the_images_that_it_needs() {
        let app = BuildCommand {
            after: BTreeSet::from([full_tag("base"), full_tag("not-built-this-time")]),
            ..BuildCommand::default()
        };
        let other = BuildCommand {
            context: "other".to_owned(),
            ..BuildCommand::default()
        };
        let builds = vec![
            ("twin".to_owned(), BuildCommand::default()),
            ("base".to_owned(), BuildCommand::default()),
            ("app".to_owned(), app),
            ("other".to_owned(), other),
        ];
        let builds = distinct(&builds);
        assert_eq!(builds[0].names, ["twin", "base"]);
        assert_eq!(next_build(&builds, &[Waiting, Waiting, Waiting]), Some(0));
        assert_eq!(next_build(&builds, &[Running, Waiting, Waiting]), Some(2));
        assert_eq!(next_build(&builds, &[Running, Waiting, Done]), None);
        assert_eq!(next_build(&builds, &[Done, Waiting, Running]), Some(1));
    }
}
