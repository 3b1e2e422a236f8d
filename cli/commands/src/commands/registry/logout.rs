//! `muster registry logout`.

use muster_proto::v1;
use muster_types::{parse, registry::Registry};

use crate::{context::Context, error::Error};

/// Remove the cluster's credentials for a registry
///
/// Running containers continue. Nodes then pull from the registry without credentials.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster registry logout ghcr.io")]
pub struct Args {
    /// Address of the registry (default: Docker Hub)
    #[arg(value_name = "SERVER", value_parser = parse::registry)]
    pub server: Option<Registry>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let registry = args.server.unwrap_or_else(Registry::docker_hub);
    let daemon = context.connect().await?;
    let request = v1::RemoveLoginRequest {
        registry: registry.to_string(),
    };
    daemon.control().remove_login(request).await?;
    context
        .out
        .line(format_args!("the cluster is logged out of {registry}"))
}
