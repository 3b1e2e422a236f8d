//! `muster join-token`, and the join instructions that other commands print too.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{node::Role, parse, time::Timestamp, trust::Token};

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    flags::{self, whole},
};

/// Print the command with which a host joins the cluster
///
/// Run the printed command on the new host. Anyone with a token can join, so protect a manager
/// token like the root password.
///
/// Each role has one permanent token. --rotate replaces it and invalidates all earlier tokens of
/// the role, but does not affect nodes that have already joined. --ttl and --uses create an
/// additional token that expires.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster join-token worker
  muster join-token manager --ttl 1h --uses 1
  muster join --token $(ssh host1 muster join-token --quiet worker) host1:7377
  muster join-token worker --rotate")]
pub struct Args {
    /// Replace the token and invalidate all earlier ones of the role
    #[arg(long)]
    pub rotate: bool,
    /// Create a token that expires after this time
    #[arg(long, value_name = "DURATION", value_parser = ttl)]
    pub ttl: Option<Duration>,
    /// Create a token for at most this many hosts
    #[arg(long, value_name = "N", value_parser = whole(1..=Token::USES_MAX))]
    pub uses: Option<u32>,
    /// Print only the token
    #[arg(short, long)]
    pub quiet: bool,
    /// Role of the new node: worker or manager
    #[arg(value_name = "ROLE", value_parser = parse::role)]
    pub role: Role,
}

fn ttl(text: &str) -> Result<Duration, String> {
    match parse::duration(text) {
        Ok(Duration::ZERO) => {
            Err("a token with no lifetime lets no host join; write it like 1h".to_owned())
        }
        Ok(ttl) => Ok(ttl),
        Err(error) => Err(flags::reason(&error)),
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let others = [
        ("--ttl", args.ttl.is_some()),
        ("--uses", args.uses.is_some()),
    ];
    flags::apart(("--rotate", args.rotate), &others)?;
    let daemon = context.connect().await?;
    let request = v1::GetJoinTokenRequest {
        role: v1::Role::from(args.role).into(),
        rotate: args.rotate,
        ttl_ms: args
            .ttl
            .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
        uses: args.uses,
    };
    let response = daemon.control().get_join_token(request).await?.into_inner();
    if args.quiet {
        return context.out.line(&response.token);
    }
    if args.rotate {
        let role = args.role;
        context.out.note(format_args!(
            "all earlier {role} tokens are void; nodes that have joined stay in the cluster"
        ));
    }
    context.out.bytes(how_to(args.role, &response).as_bytes())
}

/// Prints the join instructions after a cluster was created, restored or recovered. A failure here
/// does not fail the command, because the cluster already exists.
pub async fn print_instructions(
    daemon: &Daemon,
    role: Role,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let request = v1::GetJoinTokenRequest {
        role: v1::Role::from(role).into(),
        rotate: false,
        ttl_ms: None,
        uses: None,
    };
    match daemon.control().get_join_token(request).await {
        Ok(response) => context
            .out
            .bytes(format!("\n{}", how_to(role, &response.into_inner())).as_bytes()),
        Err(_) => context.out.line(format_args!(
            "\n`muster join-token {role}` shows how a host joins as a {role}"
        )),
    }
}

fn how_to(role: Role, response: &v1::GetJoinTokenResponse) -> String {
    let (first, others) = match response.managers.split_first() {
        Some((first, others)) => (first.as_str(), others),
        // A cluster that responds always has managers.
        None => ("HOST:PORT", [].as_slice()),
    };
    let mut text = format!(
        "to add a {role} to this cluster, run on its host:\n\n    muster join --token {} {first}\n\n",
        response.token
    );
    if !others.is_empty() {
        text.push_str(&format!(
            "any manager accepts it: {first} or {}\n",
            others.join(" or ")
        ));
    }
    if let Some(end) = response.expires_at {
        text.push_str(&format!(
            "the token is valid until {}\n",
            Timestamp::from_millis(end)
        ));
    }
    match response.uses_left {
        Some(1) => text.push_str("the token lets one host join\n"),
        Some(uses) => text.push_str(&format!("the token lets {uses} hosts join\n")),
        None => {}
    }
    text
}
