//! `muster leave`.

use muster_proto::v1;
use muster_types::show::counted;

use crate::{context::Context, error::Error};

/// Remove this host from its cluster
///
/// The host's containers are removed, and the cluster replaces its tasks on other nodes.
///
/// The command is rejected if the other managers would have no quorum: start those that are down, or
/// promote another node first. It is also rejected on the last manager, because the whole cluster
/// with its services would be deleted: promote another node first to keep it. And it is rejected on
/// a node with pinned volumes, whose tasks would wait. --force leaves in all these cases.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster leave
  muster leave --force          even if the cluster or its quorum is lost")]
pub struct Args {
    /// Leave even if the cluster or its quorum is lost, or no manager can be reached
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let response = daemon
        .local()
        .leave(v1::LeaveRequest { force: args.force })
        .await?
        .into_inner();
    let removed = counted(response.containers_removed as usize, "container");
    context.out.line(format_args!(
        "this node has left the cluster; {removed} removed"
    ))?;
    context.out.warn(&response.warnings);
    Ok(())
}
