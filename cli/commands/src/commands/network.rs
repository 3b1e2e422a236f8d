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

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    response,
    view::{NetworkView, network::NetworkServiceView},
};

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
    pub async fn network(
        &self,
        network: &str,
    ) -> Result<(NetworkView, Vec<NetworkServiceView>), Error> {
        let request = v1::GetNetworkRequest {
            network: network.to_owned(),
        };
        let response = self.control().get_network(request).await?.into_inner();
        let network = response
            .network
            .ok_or_else(|| response::missing("the network"))?
            .try_into()?;
        let members = response
            .services
            .into_iter()
            .map(NetworkServiceView::try_from);
        Ok((network, members.collect::<Result<_, _>>()?))
    }

    pub async fn networks(&self) -> Result<Vec<NetworkView>, Error> {
        let request = v1::ListNetworksRequest {};
        let response = self.control().list_networks(request).await?.into_inner();
        response::all(response.networks)
    }
}
