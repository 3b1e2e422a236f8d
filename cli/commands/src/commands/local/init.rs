//! `muster init`.

use muster_proto::v1;
use muster_types::node::Role;

use super::doctor;
use crate::{
    commands::{join_token, unlock_key},
    context::Context,
    error::Error,
};

/// Start a cluster with this host as its first manager
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster init
  muster init --advertise-addr 10.0.0.1
  muster init --autolock")]
pub struct Args {
    /// Advertised address, as HOST or HOST:PORT
    ///
    /// Other nodes reach this host there. The default is the daemon's --advertise-addr, or else the
    /// host's own address.
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    pub advertise_addr: String,
    /// Lock each manager after a start of its daemon, until `muster unlock` gets the key
    ///
    /// The key also encrypts the manager's own keys on its disk, so a stolen disk opens neither the
    /// cluster nor its secrets. `muster unlock-key` shows it again.
    #[arg(long)]
    pub autolock: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::InitRequest {
        advertise_addr: args.advertise_addr,
        lock_managers: args.autolock,
    };
    let response = daemon.local().init(request).await?.into_inner();
    context.out.line(format_args!(
        "cluster {} initialized: this node ({}) is its manager, at {}",
        response.cluster_id, response.node_id, response.advertise_addr
    ))?;
    if let Some(key) = &response.unlock_key {
        unlock_key::print_instructions(key, context)?;
    }
    doctor::warn(&daemon, &[], context).await;
    join_token::print_instructions(&daemon, Role::Worker, context).await?;
    context.out.line(
        "to add a manager, run `muster join-token manager` here and follow its \
         instructions\n\nstart a service with:\n\n    muster service create --name web --replicas \
         3 -p 8000:8000 IMAGE",
    )
}
