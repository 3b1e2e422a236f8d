//! `muster image prune` removes the unused images of this host. With `--cluster`, `cluster` cleans up all nodes
//! instead.
//!
//! The list in the confirmation is only a preview. The daemon decides again which images are unused when it removes
//! them.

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

/// Maximum number of images that the confirmation names.
const NAMES_MAX: usize = 5;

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
    let mut unused = daemon.host_images().await?;
    unused.retain(|image| !image.used && (args.all || image.tags.is_empty()));
    if unused.is_empty() {
        context.out.note("there is no unused image to remove");
        return Ok(());
    }
    if !args.force {
        confirm(&describe_images(&unused), context.environment)?;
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

fn describe_images(unused: &[v1::Image]) -> String {
    let names: Vec<String> = unused.iter().map(display_name).collect();
    format!(
        "{} that no container uses: {}",
        counted(names.len(), "image"),
        listed(&names, NAMES_MAX)
    )
}

/// Returns the image's first tag, or its short id if it has none.
fn display_name(image: &v1::Image) -> String {
    match image.tags.first() {
        Some(tag) => one_line(tag),
        None => short(&image.id),
    }
}

/// Fails unless the user confirms the removal. `description` says what would be removed.
fn confirm(description: &str, environment: &dyn CommandEnvironment) -> Result<(), Error> {
    let question = format!("This removes {description}. Continue? [y/N] ");
    terminal::confirm(&question, "the images", environment)
}
