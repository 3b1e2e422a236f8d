//! `muster volume create` records a pinned volume in the cluster.
//!
//! The command creates no data: the node creates the directory for the first task. Without `--node`, the placement of
//! that task decides the volume's node.

use muster_proto::v1;
use muster_types::parse;

use crate::{context::Context, error::Error};

/// Create a pinned volume
///
/// A service creates its volumes by itself. This command chooses the node in advance, or pins a
/// volume for a service with several replicas. The node creates the directory for the first task.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume create --node host2 shop_db")]
pub struct Args {
    /// Node for the data (default: the node of the first task)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Label of the volume
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label: Vec<(String, String)>,
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let request = v1::CreateClusterVolumeRequest {
        name: args.name.clone(),
        labels: args.label.into_iter().collect(),
        node: args.node.unwrap_or_default(),
    };
    let daemon = context.connect().await?;
    daemon.volumes().create_volume(request).await?;
    context.out.line(args.name)
}
