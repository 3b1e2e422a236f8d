//! The commands below `muster image`.
//!
//! They work on two sets of images. *This host's images* are those in the container engine of the daemon that the
//! command connects to. *The cluster's images* are those that were pushed to the cluster, from which every node can get
//! them. `push` and the flag `--cluster` concern the cluster. All other commands concern this host alone.
//!
//! The commands that deploy services also use `builder`, `push` and `share`, to send images that exist only on
//! the user's machine.

pub(crate) mod builder;
pub(crate) mod endpoint;
mod export_cache;
pub mod load;
pub mod ls;
pub mod prune;
pub mod pull;
pub mod push;
pub mod rm;
pub(crate) mod share;

use clap::Subcommand;
use muster_proto::v1;

use crate::{connect::Daemon, context::Context, error::Error};

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Load(load::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    Prune(prune::Args),
    Pull(pull::Args),
    Push(push::Args),
    #[command(visible_alias = "remove")]
    Rm(rm::Args),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Load(args) => load::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
        Command::Prune(args) => prune::run(args, context).await,
        Command::Pull(args) => pull::run(args, context).await,
        Command::Push(args) => push::run(args, context).await,
        Command::Rm(args) => rm::run(args, context).await,
    }
}

impl Command {
    /// Returns whether the command works on the whole cluster, and not only on this host's engine.
    pub(crate) fn concerns_cluster(&self) -> bool {
        match self {
            Self::Push(_) => true,
            Self::Ls(args) => args.cluster,
            Self::Rm(args) => args.cluster,
            Self::Prune(args) => args.cluster,
            Self::Load(_) | Self::Pull(_) => false,
        }
    }
}

impl Daemon {
    /// Returns the images in this host's engine.
    async fn host_images(&self) -> Result<Vec<v1::Image>, Error> {
        let response = self.images().list(v1::ListImagesRequest {}).await?;
        Ok(response.into_inner().images)
    }
}
