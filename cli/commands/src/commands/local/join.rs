//! `muster join`.

use muster_proto::{
    join_token::{InvalidToken, JoinToken},
    v1::{self, HostCheck},
};
use muster_types::{
    node::{Availability, Role},
    parse,
};

use super::doctor;
use crate::{context::Context, error::Error, flags::reason};

/// Join this host to a cluster
///
/// `muster join-token` prints the complete command on a manager. The token decides whether this
/// host becomes a worker or a manager. It also lets this host verify the cluster before it sends
/// anything. A failed join leaves nothing behind, and it is safe to repeat one.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster join --token MST-1-… 10.0.0.1:7377
  muster join --token MST-1-… --advertise-addr 10.0.0.2 10.0.0.1:7377
  muster join --token MST-1-… --availability drain host1     a manager that runs no services")]
pub struct Args {
    /// Join token from `muster join-token`
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    pub token: String,
    /// Advertised address, as HOST or HOST:PORT
    ///
    /// Other nodes reach this host there. The default is the daemon's --advertise-addr, or else the
    /// host's own address.
    #[arg(long, value_name = "ADDRESS", value_parser = address)]
    pub advertise_addr: Option<String>,
    /// Availability of the new node: active, pause or drain
    #[arg(long, value_name = "AVAILABILITY", default_value = "active", value_parser = parse::availability)]
    pub availability: Availability,
    /// Address of any manager, as HOST or HOST:PORT
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    pub manager: String,
}

/// Finds typing errors before anything is sent.
fn token(text: &str) -> Result<String, InvalidToken> {
    text.parse::<JoinToken>().map(|token| token.to_string())
}

/// Returns the address as typed. The daemon adds the default port if there is none.
pub(super) fn address(text: &str) -> Result<String, String> {
    match parse::address(text) {
        Ok(address) if address.port == Some(0) => Err("no daemon listens on port 0; write the \
                                                       port of the manager's daemon, which is \
                                                       7377 by default"
            .to_owned()),
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(reason(&error)),
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::JoinClusterRequest {
        token: args.token,
        address: args.manager,
        advertise_addr: args.advertise_addr.unwrap_or_default(),
        availability: v1::Availability::from(args.availability).into(),
    };
    let joined = daemon.local().join(request).await;
    if joined.is_err() {
        // These are frequent causes, and their remedies are more precise than that of the error.
        doctor::warn(&daemon, &[HostCheck::Firewall, HostCheck::Clock], context).await;
    }
    let joined = joined?.into_inner();
    let role = Role::try_from(joined.role())
        .map_err(|why| crate::response::unreadable("the role of this node", why))?;
    context.out.line(format_args!(
        "this node ({}) has joined cluster {} as a {role}, at {}",
        joined.node_id, joined.cluster_id, joined.advertise_addr
    ))?;
    let checks: &[HostCheck] = match args.availability {
        Availability::Active | Availability::Pause => &[],
        // A manager that runs no tasks needs no engine.
        Availability::Drain => &[
            HostCheck::Firewall,
            HostCheck::Ports,
            HostCheck::Nodes,
            HostCheck::Mtu,
            HostCheck::Clock,
            HostCheck::Disk,
        ],
    };
    doctor::warn(&daemon, checks, context).await;
    match role {
        Role::Worker => {}
        Role::Manager => {
            if !joined.voter {
                context.out.note(
                    "it has no vote until it has caught up; `muster node ls` shows when it is \
                     Reachable",
                );
            }
            let advice = muster_types::quorum::advice(joined.managers as usize);
            context.out.warn(&advice.into_iter().collect::<Vec<_>>());
        }
    }
    Ok(())
}
