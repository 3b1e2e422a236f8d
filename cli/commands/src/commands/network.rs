//! `muster network …`.

pub mod connect;
pub mod create;
pub mod disconnect;
pub mod inspect;
pub mod ls;
pub mod prune;
pub mod rm;

use clap::Subcommand;
use muster_proto::v1;
use muster_types::network::{Network, NetworkService};

use crate::{connect::Daemon, context::Context, error::Error, response};

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Connect(connect::Args),
    Create(create::Args),
    Disconnect(disconnect::Args),
    Inspect(inspect::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    Prune(prune::Args),
    #[command(visible_alias = "remove")]
    Rm(rm::Args),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Connect(args) => connect::run(args, context).await,
        Command::Disconnect(args) => disconnect::run(args, context).await,
        Command::Create(args) => create::run(args, context).await,
        Command::Inspect(args) => inspect::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
        Command::Prune(args) => prune::run(args, context).await,
        Command::Rm(args) => rm::run(args, context).await,
    }
}

impl Daemon {
    /// Finds a network by its name, its id or a prefix of its id. Also returns its services.
    pub async fn network(&self, network: &str) -> Result<(Network, Vec<NetworkService>), Error> {
        let request = v1::GetNetworkRequest {
            network: network.to_owned(),
        };
        let response = self.control().get_network(request).await?.into_inner();
        let network = response::required("the network", response.network)?;
        let services = response::read_each("a service in a network", response.services)?;
        Ok((network, services))
    }

    pub async fn networks(&self) -> Result<Vec<Network>, Error> {
        let request = v1::ListNetworksRequest {};
        let response = self.control().list_networks(request).await?.into_inner();
        response::read_each("a network", response.networks)
    }
}
