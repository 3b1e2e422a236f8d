//! `muster image …`: images of this host's container engine. Only `prune --cluster` reaches other nodes.

pub(crate) mod builder;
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
    async fn listed_images(&self) -> Result<Vec<v1::Image>, Error> {
        let response = self.images().list(v1::ListImagesRequest {}).await?;
        Ok(response.into_inner().images)
    }
}
