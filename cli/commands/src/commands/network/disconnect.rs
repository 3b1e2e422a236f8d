//! `muster network disconnect`.

use muster_proto::v1;

use crate::{context::Context, error::Error};

/// Disconnect a container from a network
///
/// Run this on the host of a container that was connected with `muster network connect`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network disconnect app shell")]
pub struct Args {
    /// Name or id of the network
    pub network: String,
    /// Name or id of the container
    pub container: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::DisconnectContainerRequest {
        network: args.network,
        container: args.container,
    };
    daemon.local().disconnect_container(request).await?;
    Ok(())
}
