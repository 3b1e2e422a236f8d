//! `muster network connect`.

use muster_proto::v1;

use crate::{context::Context, error::Error};

/// Connect a container that was started without muster to a network
///
/// Run this on the host where the container runs. The container gets an address of the network, which
/// is printed, and reaches the network's services by name. Others reach it by its own name and its
/// aliases. It stays connected over restarts, until it is removed or disconnected.
///
/// The network must have been created with --attachable. Tasks of services get their networks from
/// `muster service update --network-add`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  docker run -dit --name shell alpine && muster network connect app shell
  docker attach shell
  muster network connect --alias mail app postfix")]
pub struct Args {
    /// Further name of the container in the network; can be repeated
    #[arg(long, value_name = "NAME")]
    pub alias: Vec<String>,
    /// Name or id of the network
    pub network: String,
    /// Name or id of the container
    pub container: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::ConnectContainerRequest {
        network: args.network,
        container: args.container,
        aliases: args.alias,
    };
    let response = daemon.local().connect_container(request).await?;
    context.out.line(response.into_inner().address)
}
