//! `muster address`: the public names whose records follow the nodes.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{
    dns::{IpHealth, check_name},
    parse, show,
};
use tokio::time::{Instant, sleep};

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::one_line,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that flaps may never be judged.
const WAIT_MAX: Duration = Duration::from_mins(5);

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Keep the A and AAAA records of a name equal to the nodes that serve
    ///
    /// The name needs a zone from `muster dns-zone add`, and nodes need
    /// `muster node update --public-addr`. A known address keeps the settings that are not named.
    #[command(after_help = "Examples:
  muster address add edge.example.com
  muster address add example.com --adopt --ttl 120 --constraint node.labels.edge==true")]
    Add {
        /// Time for which clients may keep the records, in seconds or as a duration [default: 60, or the provider's
        /// minimum]
        #[arg(long, value_name = "DURATION", value_parser = ttl)]
        ttl: Option<u64>,
        /// Use only nodes that meet this constraint, or none for all nodes
        #[arg(long)]
        constraint: Vec<String>,
        /// Replace the records that the name has now
        #[arg(long)]
        adopt: bool,
        /// Go by the nodes' leases alone, because the managers cannot reach the public addresses
        #[arg(long)]
        no_check: bool,
        /// Request the health path at each public address, as a new address does
        #[arg(long)]
        check: bool,
        /// Do not wait for the records
        #[arg(short, long)]
        detach: bool,
        /// Name in one of the cluster's zones
        #[arg(value_parser = check_name)]
        name: String,
    },
    /// List the addresses with their records
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster address ls\n  muster address ls --format json"
    )]
    Ls(ListFlags),
    /// Stop changing the records of names; they stay as they are
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster address rm example.com\n  muster address rm example.com edge.example.com"
    )]
    Rm {
        /// Names of the addresses
        #[arg(required = true, value_name = "NAME", value_parser = check_name)]
        names: Vec<String>,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("TTL", "TTL"),
    Column::new("Status", "STATUS"),
    Column::new("Records", "RECORDS"),
    Column::new("Nodes", "NODES"),
    Column::on_request("Constraints", "CONSTRAINTS"),
    Column::on_request("Check", "CHECK"),
    Column::on_request("Problem", "PROBLEM"),
];

fn ttl(text: &str) -> Result<u64, String> {
    text.parse().or_else(|_| {
        let span = parse::duration(text).map_err(|error| error.to_string())?;
        let whole = (span.subsec_nanos() == 0).then_some(span.as_secs());
        whole.ok_or_else(|| "it has a fraction of a second; write it like 60 or 5m".to_owned())
    })
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    match command {
        Command::Add {
            ttl,
            constraint,
            adopt,
            no_check,
            check,
            detach,
            name,
        } => {
            crate::flags::apart(("--check", check), &[("--no-check", no_check)])?;
            let request = v1::AddAddressRequest {
                name: name.clone(),
                ttl_seconds: ttl,
                constraints: (!constraint.is_empty()).then(|| {
                    v1::add_address_request::Constraints {
                        constraints: if constraint == ["none"] {
                            Vec::new()
                        } else {
                            constraint
                        },
                    }
                }),
                skips_check: (check || no_check).then_some(no_check),
                adopt,
            };
            context.out.warn(
                &daemon
                    .routes()
                    .add_address(request)
                    .await?
                    .get_ref()
                    .warnings,
            );
            context.out.line(&name)?;
            if detach {
                Ok(())
            } else {
                wait(&daemon, &name, context).await
            }
        }
        Command::Ls(shape) => {
            let addresses = list(&daemon).await?;
            let ttls = addresses
                .iter()
                .map(|address| Some(Duration::from_secs(address.ttl_seconds)));
            let listing =
                List::new(COLUMNS, addresses.iter().map(row).collect()).with_durations("TTL", ttls);
            super::route::print_with_problems(&listing, &shape, context)
        }
        Command::Rm { names } => {
            let mut each = BatchOutcome::default();
            for name in names {
                let removed = daemon
                    .routes()
                    .remove_address(v1::DnsName { name: name.clone() })
                    .await;
                let shown = removed.map_err(Error::from).and_then(|removed| {
                    context.out.warn(&removed.get_ref().warnings);
                    context.out.line(name)
                });
                each.note(shown, context.out)?;
            }
            each.outcome()
        }
    }
}

async fn list(daemon: &Daemon) -> Result<Vec<v1::AddressInfo>, Error> {
    Ok(daemon
        .routes()
        .list_addresses(v1::ListAddressesRequest {})
        .await?
        .into_inner()
        .addresses)
}

async fn wait(daemon: &Daemon, name: &str, context: &mut Context<'_>) -> Result<(), Error> {
    context.out.flush()?;
    let deadline = Instant::now() + WAIT_MAX;
    let mut shown = String::new();
    while Instant::now() < deadline {
        let Some(address) = list(daemon)
            .await?
            .into_iter()
            .find(|address| address.name == name)
        else {
            break;
        };
        if address.is_pending {
            if std::mem::replace(&mut shown, nodes(&address)) != shown {
                context
                    .out
                    .note(format_args!("waiting for the records: {shown}"));
            }
            sleep(POLL_INTERVAL).await;
        } else if address.problems.is_empty() {
            context.out.note(format_args!(
                "the provider lists {} for {name}",
                address.records.join(", ")
            ));
            return Ok(());
        } else {
            return Err(Error::Failed(format!(
                "the address was added, but {}",
                problems(&address).join("\n")
            )));
        }
    }
    Err(Error::Failed(format!(
        "the records of {name} are not confirmed; check `muster address ls`"
    )))
}

fn problems(address: &v1::AddressInfo) -> Vec<String> {
    let known = |wire: &v1::Problem| {
        let (reason, next_step) = muster_types::problem::Problem::try_from(wire.clone())
            .ok()?
            .reason_and_next_step();
        Some(one_line(&format!("{reason}; {next_step}")))
    };
    address.problems.iter().filter_map(known).collect()
}

/// Names the IP addresses only of a node that does not have the same health at all of them.
fn nodes(address: &v1::AddressInfo) -> String {
    let by_node = address
        .candidates
        .chunk_by(|one, other| one.node == other.node);
    let mut shown: Vec<_> = by_node
        .flat_map(|all| {
            all.iter().map(move |one| {
                let health = IpHealth::try_from(one.health()).unwrap_or(IpHealth::Checking);
                if all.iter().all(|other| other.health == one.health) {
                    format!("{} {health}", one.node)
                } else {
                    format!("{} {health} at {}", one.node, one.ip)
                }
            })
        })
        .collect();
    shown.sort();
    shown.dedup();
    one_line(&shown.join(", "))
}

fn row(address: &v1::AddressInfo) -> Vec<String> {
    let status = match address.problems.first().map(v1::Problem::kind) {
        Some(v1::ProblemKind::ZoneInherited) => "paused",
        Some(_) => "problem",
        None if address.is_pending => "updating",
        None => "current",
    };
    vec![
        address.name.clone(),
        show::duration(Duration::from_secs(address.ttl_seconds)),
        status.to_owned(),
        address.records.join(", "),
        nodes(address),
        address.constraints.join(", "),
        (!address.skips_check).to_string(),
        problems(address).join("\n"),
    ]
}
