//! `muster cluster …`: sets up and upgrades a cluster, and shows and changes its settings.

pub mod check;
pub mod facts;
pub mod inspect;
pub mod install;
pub mod packages;
pub mod rotate_keys;
pub mod routing;
pub mod setup;
pub mod shell;
pub mod update;
pub mod upgrade;

use clap::Subcommand;
use muster_proto::v1;

use crate::{connect::Daemon, context::Context, error::Error, view::ClusterSummary};

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Check(check::Args),
    Inspect(inspect::Args),
    RotateKeys(rotate_keys::Args),
    Setup(Box<setup::Args>),
    Update(Box<update::Args>),
    Upgrade(Box<upgrade::Args>),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Check(args) => check::run(args, context).await,
        Command::Inspect(args) => inspect::run(args, context).await,
        Command::RotateKeys(args) => rotate_keys::run(args, context).await,
        Command::Setup(args) => setup::run(*args, context).await,
        Command::Update(args) => update::run(*args, context).await,
        Command::Upgrade(args) => upgrade::run(*args, context).await,
    }
}

impl Daemon {
    pub async fn cluster(&self) -> Result<ClusterSummary, Error> {
        let response = self
            .control()
            .get_cluster(v1::GetClusterRequest {})
            .await?
            .into_inner();
        response
            .check_leader_version()
            .map_err(|message| Error::Failed(message.to_owned()))?;
        ClusterSummary::try_from(response)
    }

    /// Fails if the leader is older than the previous release. Commands call this before they send a spec.
    pub async fn check_leader_version(&self) -> Result<(), Error> {
        self.cluster().await.map(drop)
    }
}
