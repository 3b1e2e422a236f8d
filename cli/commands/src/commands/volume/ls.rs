//! `muster volume ls`.

use muster_proto::v1;
use muster_types::{service::STACK_LABEL, time::Timestamp};

use super::{STATES, backups, former, is_pinned, progress, scope, size, size_bytes, state};
use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::labels,
    },
};

/// List the named volumes of all nodes, and the pinned bind mounts
///
/// A volume with the scope cluster is pinned: its tasks run on its node. One with the scope node
/// has separate data on each node. The size is - while its node is down, and until a large volume
/// has been measured once. BACKUP is the age of the last complete backup, and VERIFIED says when
/// a restore last worked, and how long it took.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume ls
  muster volume ls --filter node=host2
  muster volume ls --former
  muster volume ls --filter state=unused --quiet")]
pub struct Args {
    /// Show only volumes that match, by name, label, node, service, scope, state or dangling
    ///
    /// name=PREFIX, label=KEY[=VALUE], node=HOSTNAME, service=NAME, scope=cluster|node, state=STATE,
    /// dangling=true|false. Values of the same key are alternatives, different keys must all match,
    /// and labels must all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    /// List former data instead: that of removed volumes, and what other data has replaced
    #[arg(long)]
    pub former: bool,
    #[command(flatten)]
    pub shape: ListFlags,
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Scope", "SCOPE"),
    Column::new("Node", "NODE"),
    Column::new("Size", "SIZE"),
    Column::new("Services", "SERVICES"),
    Column::new("State", "STATE"),
    Column::new("Backup", "BACKUP"),
    Column::new("Verified", "VERIFIED"),
    Column::on_request("ID", "ID"),
    Column::on_request("Generation", "GENERATION"),
    Column::on_request("Stack", "STACK"),
    Column::on_request("Labels", "LABELS"),
    Column::on_request("CreatedAt", "CREATED AT"),
];

/// Maximum number of problems below the table. The column of states shows the others.
const PROBLEMS_MAX: usize = 10;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.former {
        return list_former(args, context).await;
    }
    let filters = Filters::new(
        &args.filter,
        &[
            "name", "label", "node", "service", "scope", "state", "dangling",
        ],
    )?;
    let states = STATES.map(|(_, name)| name);
    filters.check("state", |state| states.contains(&state), &states.join(", "))?;
    filters.check(
        "scope",
        |scope| ["cluster", "node"].contains(&scope),
        "cluster, node",
    )?;
    filters.check(
        "dangling",
        |truth| ["true", "false"].contains(&truth),
        "true, false",
    )?;
    let daemon = context.connect().await?;
    let mut volumes = daemon.list_volumes(Vec::new(), !args.shape.quiet).await?;
    volumes.retain(|volume| passes(volume, &filters));
    let now = context.environment.now();
    args.shape.print(
        &List::new(
            COLUMNS,
            volumes.iter().map(|volume| row(volume, now)).collect(),
        ),
        context.out,
    )?;
    if args.shape.is_default_table() {
        for volume in &volumes {
            if let Some(operation) = volume
                .operation
                .as_ref()
                .filter(|one| progress::is_active(one))
            {
                context.out.note(format_args!(
                    "{}: {}",
                    volume.name,
                    progress::describe(operation)
                ));
            }
        }
        let problems = volumes
            .into_iter()
            .map(|volume| volume.problem)
            .filter(|problem| !problem.is_empty());
        context
            .out
            .warn(&problems.take(PROBLEMS_MAX).collect::<Vec<_>>());
    }
    Ok(())
}

async fn list_former(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["name", "node"])?;
    let daemon = context.connect().await?;
    let mut items = daemon.former_data(Vec::new(), context.out).await?;
    items.retain(|item| {
        filters.any("name", |name| item.volume.starts_with(name))
            && filters.any("node", |node| {
                item.node_name == node || item.node_id == node
            })
    });
    let table = former::table(&items, context.environment.now());
    args.shape.print(&table, context.out)
}

fn passes(volume: &v1::Volume, filters: &Filters) -> bool {
    let nodes = || {
        volume
            .copies
            .iter()
            .flat_map(|copy| [&copy.node_name, &copy.node_id])
            .chain([&volume.node_name, &volume.node_id])
    };
    filters.any("name", |name| volume.name.starts_with(name))
        && filters.any("node", |wanted| nodes().any(|node| node == wanted))
        && filters.any("service", |wanted| {
            volume.services.iter().any(|service| service == wanted)
        })
        && filters.any("scope", |wanted| wanted == scope(volume))
        && filters.any("state", |wanted| wanted == state(volume))
        && filters.any("dangling", |wanted| {
            (wanted == "true") == volume.services.is_empty()
        })
        && filters.all("label", |filter_value| {
            filter::label(&volume.labels, filter_value)
        })
}

fn row(volume: &v1::Volume, now: Timestamp) -> Vec<String> {
    let of_pinned = |text: String| {
        if is_pinned(volume) {
            text
        } else {
            String::new()
        }
    };
    let nodes: Vec<&str> = volume
        .copies
        .iter()
        .map(|copy| copy.node_name.as_str())
        .collect();
    vec![
        volume.name.clone(),
        scope(volume).to_owned(),
        if is_pinned(volume) {
            volume.node_name.clone()
        } else {
            nodes.join(",")
        },
        size(size_bytes(volume)),
        volume.services.join(","),
        state(volume).to_owned(),
        backups::age(volume.backup.as_ref(), now),
        backups::verified(volume.backup.as_ref(), now),
        volume.id.clone(),
        of_pinned(volume.generation.to_string()),
        volume.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        labels(&volume.labels),
        of_pinned(Timestamp::from_millis(volume.created_at).to_string()),
    ]
}
