//! `muster recover`.

use muster_proto::v1;
use muster_types::{node::Role, show::counted};

use crate::{
    commands::{backup::restore::describe_volumes, join_token},
    context::Context,
    environment::{CommandEnvironment, terminal},
    error::Error,
};

/// Make this manager the only one after most managers were lost
///
/// Use it if the remaining managers have no quorum and the missing ones will not return. The
/// cluster continues with this manager's copy of the state, and changes that had not reached this
/// manager are lost. Nodes and their containers are kept. Former managers that return continue as
/// workers until they are promoted again.
///
/// Run it on one manager only, the one with the most recent state. `muster info --state-digest`
/// shows how many commands each manager has applied.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster recover
  muster recover --yes --advertise-addr 10.0.0.9")]
pub struct Args {
    /// Recover even if most managers respond, and shut them out of the cluster
    #[arg(short, long)]
    pub force: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// New advertised address, as HOST or HOST:PORT (default: unchanged)
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    pub advertise_addr: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if !args.yes {
        confirm(context.environment)?;
    }
    let request = v1::RecoverRequest {
        force: args.force,
        advertise_addr: args.advertise_addr,
    };
    let recovered = daemon.local().recover(request).await?.into_inner();
    context.out.line(format_args!(
        "cluster {} is recovered with {}: this node is its only manager (incarnation {})",
        recovered.cluster_id,
        counted(recovered.services as usize, "service"),
        recovered.incarnation
    ))?;
    describe_volumes(recovered.pinned_volumes, recovered.awaits_nodes, context);
    if !recovered.former_managers.is_empty() {
        context.out.line(format_args!(
            "\nthe former managers are workers from now on: {}\nonce one is back, `muster node \
             promote` makes it a manager again",
            recovered.former_managers.join(", ")
        ))?;
    }
    join_token::print_instructions(&daemon, Role::Manager, context).await
}

fn confirm(environment: &dyn CommandEnvironment) -> Result<(), Error> {
    let question = "This node becomes the only manager. Changes that only the lost managers had \
                    are gone. Continue? [y/N] ";
    terminal::confirm_change(
        question,
        "this node may become the only manager",
        environment,
    )
}
