//! `muster node update`.

use std::{net::IpAddr, time::Duration};

use muster_types::{
    node::{Availability, NodeChange, Role, SystemMemory},
    parse, validate,
};

use super::{change, drain};
use crate::{
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    flags, preview,
    spec::keyed,
    view::NodeView,
};

/// Change a node's availability, labels, role, system memory and public addresses
///
/// Settings that are not named stay unchanged.
///
/// Availability: an active node takes tasks. A paused node keeps its tasks and gets no new ones. A
/// drained node gets no new tasks, and its tasks move to other nodes. A task runs until its
/// replacement is ready, except where two cannot run at once because of a host port or a writable
/// volume: such a task stops first. The update parallelism of the service limits how many of its
/// tasks move at once. `muster service ps` shows what a replacement waits for.
///
/// Pinned volumes move with their tasks, one at a time, as with `muster volume move`.
///
/// Tasks that fit on no other node keep running until one can take them. The command lists them.
///
/// --wait shows the progress of a drain and returns once no task is left on the node. It fails with
/// the reasons if no other node can take the remaining tasks. The drain continues in any case.
///
/// Labels: services select nodes by them with --constraint node.labels.KEY==VALUE. A change does
/// not move tasks of replicated services. A global service leaves a node that no longer matches.
///
/// --role does the same as `muster node promote` and `muster node demote`, but does not wait. To
/// demote the current node, drain it with --wait first.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node update --label-add zone=a host2
  muster node update --label-rm zone host2
  muster node update --public-addr 203.0.113.2,2001:db8::2 host2
  muster node update --availability drain --dry-run host2
  muster node update --availability drain --wait host2
  muster node update --availability drain --wait --timeout 10m host2
  muster node update --availability drain --keep-volumes host2
  muster node update --availability active self")]
pub struct Args {
    /// New availability: active, pause or drain
    #[arg(long, value_name = "AVAILABILITY", value_parser = parse::availability)]
    pub availability: Option<Availability>,
    /// Leave volumes on the drained node; their tasks stop until it is active again
    #[arg(long)]
    pub keep_volumes: bool,
    /// Wait until no task is left on the drained node
    #[arg(short, long)]
    pub wait: bool,
    /// Maximum time to wait (default: no limit)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub timeout: Option<Duration>,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// New role: worker or manager
    #[arg(long, value_name = "ROLE", value_parser = parse::role)]
    pub role: Option<Role>,
    /// Memory to keep from tasks for the host and the daemon, or auto: 10 %, from 256MiB to 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse::system_memory)]
    pub system_memory: Option<SystemMemory>,
    /// All addresses at which clients reach the node, for `muster address add`, or none
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = public_ip)]
    pub public_addr: Vec<PublicIp>,
    /// Set a label of the node
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label_add: Vec<(String, String)>,
    /// Remove a label of the node
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Hostname, address or id of the node; self is the current node
    #[arg(value_name = "NODE")]
    pub node: String,
}

/// `None` is the word `none`.
#[derive(Clone, Copy, Debug)]
pub struct PublicIp(Option<IpAddr>);

fn public_ip(text: &str) -> Result<PublicIp, parse::ParseError> {
    (text != "none")
        .then(|| parse::ip_address(text))
        .transpose()
        .map(PublicIp)
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let is_named = args.availability.is_some()
        || args.role.is_some()
        || args.system_memory.is_some()
        || !args.public_addr.is_empty();
    if !is_named && args.label_add.is_empty() && args.label_rm.is_empty() {
        return Err(Error::Usage(
            "there is nothing to change; give --availability, --role, --system-memory, --public-addr, \
             --label-add or --label-rm"
                .to_owned(),
        ));
    }
    let timeout = ("--timeout", args.timeout.is_some());
    flags::apart(
        ("--dry-run", args.dry_run),
        &[("--wait", args.wait), timeout],
    )?;
    // The wait would not cover the records of the former addresses.
    flags::apart(
        ("--wait", args.wait),
        &[("--public-addr", !args.public_addr.is_empty())],
    )?;
    if args.wait && args.availability != Some(Availability::Drain) {
        return Err(Error::Usage(
            "--wait works only with a drain; leave --wait out, or give --availability drain"
                .to_owned(),
        ));
    }
    if args.keep_volumes && keeps_volumes(&args).is_none() {
        return Err(Error::Usage(
            "--keep-volumes works only with a drain; leave it out, or give --availability drain"
                .to_owned(),
        ));
    }
    if args.timeout.is_some() && !args.wait {
        return Err(Error::Usage(
            "--timeout works only with --wait; give --wait too, or leave --timeout out".to_owned(),
        ));
    }
    if args.timeout.is_some_and(|timeout| timeout.is_zero()) {
        return Err(Error::Usage(
            "a timeout of 0 means no wait; leave --wait out instead".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    if args.dry_run {
        return dry_run(&args, &daemon, context).await;
    }
    if args.wait && args.role == Some(Role::Worker) && is_own(&daemon, &args.node).await? {
        return Err(Error::Usage(format!(
            "only a manager can show the progress of a drain; leave --role out, then run `muster node demote {}`",
            args.node
        )));
    }
    let mut own_warnings = Vec::new();
    let mut id = String::new();
    let warnings = change::make(&daemon, &args.node, keeps_volumes(&args), |before| {
        id.clone_from(&before.id);
        let (change, warnings) = changed(&args, before)?;
        own_warnings = warnings;
        Ok(change)
    })
    .await?;
    context.out.warn(&own_warnings);
    context.out.warn(&warnings);
    context.out.line(&args.node)?;
    if !args.wait {
        return Ok(());
    }
    context.out.flush()?;
    let wait = drain::DrainWait {
        node: &args.node,
        id: &id,
        timeout: args.timeout,
    };
    drain::until_empty(&wait, &daemon, context.out).await
}

fn keeps_volumes(args: &Args) -> Option<bool> {
    (args.availability == Some(Availability::Drain)).then_some(args.keep_volumes)
}

async fn dry_run(args: &Args, daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
    let (response, warnings) = retry::when_overtaken(async || {
        let before = daemon.node(&args.node).await?;
        let (change, warnings) = changed(args, &before)?;
        let request = change::request(&before, change, keeps_volumes(args));
        let response = daemon.control().preview_node(request).await?;
        Ok((response.into_inner(), warnings))
    })
    .await?;
    context.out.warn(&warnings);
    preview::print(&response, context.out)
}

async fn is_own(daemon: &Daemon, node: &str) -> Result<bool, Error> {
    Ok(daemon.own_node_id().await? == Some(daemon.node(node).await?.id))
}

/// Returns the requested change for the present state of the node, and warnings.
fn changed(args: &Args, node: &NodeView) -> Result<(NodeChange, Vec<String>), Error> {
    let public_ips = (!args.public_addr.is_empty())
        .then(|| args.public_addr.iter().filter_map(|ip| ip.0).collect());
    let availability = args.availability.unwrap_or(node.availability);
    let mut change = NodeChange {
        role: args.role,
        availability,
        labels: node.labels.clone(),
        as_written: None,
        system_memory: args.system_memory,
        public_ips,
    };
    let mut warnings = Vec::new();
    keyed::labels(
        "label",
        &mut change.labels,
        &args.label_add,
        &args.label_rm,
        &mut warnings,
    )?;
    validate::node_change(&change).map_err(|invalid| Error::Usage(invalid.to_string()))?;
    Ok((change, warnings))
}
