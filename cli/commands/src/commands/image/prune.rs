//! `muster image prune`.

mod cluster;

use muster_proto::v1;
use muster_types::show::{self, counted};

use super::ls::short;
use crate::{
    context::Context,
    environment::{CommandEnvironment, terminal},
    error::Error,
    format::text::{listed, one_line},
};

/// Maximum number of images that the question names.
const NAMED_MAX: usize = 5;

/// Remove images without a name that no container uses
///
/// Nodes pull images by their digest, so the images of removed services often have no name.
///
/// With --cluster, every node removes at once what it would remove by itself within three days: the
/// containers of replaced tasks, and the images that it has pulled and that no present or previous
/// spec needs. Of the images that were pushed to the cluster, it removes the unused earlier ones of each name.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image prune
  muster image prune --all --force
  muster image prune --cluster")]
pub struct Args {
    /// Remove every image that no container uses, also those with a name; with --cluster, also pushed
    /// images, and loaded ones that tasks have used, if no spec needs them
    #[arg(short, long)]
    pub all: bool,
    /// Clean up all nodes: old containers, and images that no present or previous spec needs
    #[arg(long)]
    pub cluster: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.cluster {
        return cluster::run(&args, context).await;
    }
    let daemon = context.connect().await?;
    let mut unused = daemon.listed_images().await?;
    unused.retain(|image| !image.used && (args.all || image.tags.is_empty()));
    if unused.is_empty() {
        context.out.note("there is no unused image to remove");
        return Ok(());
    }
    if !args.force {
        confirm(&described(&unused), context.environment)?;
    }
    let request = v1::PruneImagesRequest { all: args.all };
    let mut responses = daemon.images().prune(request).await?.into_inner();
    let pruned = responses.message().await?.unwrap_or_default();
    for name in &pruned.images {
        context.out.line(one_line(name))?;
    }
    let count = pruned.images.len();
    let size = show::bytes(pruned.bytes);
    context.out.note(format_args!(
        "{} removed, {size} free again",
        counted(count, "image")
    ));
    Ok(())
}

fn described(unused: &[v1::Image]) -> String {
    let named = |image: &v1::Image| match image.tags.first() {
        Some(name) => one_line(name),
        None => short(&image.id),
    };
    let names: Vec<String> = unused.iter().map(named).collect();
    format!(
        "{} that no container uses: {}",
        counted(names.len(), "image"),
        listed(&names, NAMED_MAX)
    )
}

fn confirm(removed: &str, environment: &dyn CommandEnvironment) -> Result<(), Error> {
    let question = format!("This removes {removed}. Continue? [y/N] ");
    terminal::confirm(&question, "the images", environment)
}
