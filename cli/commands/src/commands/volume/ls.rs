//! `muster volume ls` lists the volumes of all nodes, or their former data.
//!
//! The leader returns all volumes, and the filters are applied here. Operations in progress and problems are printed
//! only below the default table, so the output for scripts has nothing but the list.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{service::STACK_LABEL, time::Timestamp};

use super::{
    STATE_NAMES, backups, format_size, former, is_pinned, progress, scope, size_bytes, standby,
    state,
};
use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{self, Column, List, ListFlags},
        text::labels,
    },
    out::Out,
};

/// List the named volumes of all nodes, and the pinned bind mounts
///
/// A pinned volume (scope cluster) has its data on one node, where its tasks run. Any other (scope
/// node) has separate data on each node. The size is - while its node is down, and until a large volume
/// has been measured once. BACKUP is the age of the last complete backup, and VERIFIED says when
/// a restore last worked, and how long it took. Once a volume has a standby, STANDBY shows the
/// node and the age of each copy.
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
    // The default table has it only if a volume has a standby.
    Column::on_request("Standby", STANDBY_TITLE),
];

const STANDBY_TITLE: &str = "STANDBY";

/// Position of the scope in [`COLUMNS`].
const SCOPE_COLUMN: usize = 1;

/// Maximum number of problems below the table. The column of states shows the others.
const PROBLEMS_MAX: usize = 10;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.former {
        return list_former(args, context).await;
    }
    let filters = parse_filters(&args.filter)?;
    let daemon = context.connect().await?;
    let with_sizes = !args.shape.quiet;
    let mut volumes = daemon.list_volumes(Vec::new(), with_sizes).await?;
    volumes.retain(|volume| matches_filters(volume, &filters));
    let now = context.environment.now();
    args.shape.print(&listing(&volumes, now), context.out)?;
    if args.shape.is_default_table() {
        print_operations_and_problems(volumes, context.out);
    }
    Ok(())
}

fn listing(volumes: &[v1::Volume], now: Timestamp) -> List {
    let rows = volumes.iter().map(|volume| row(volume, now));
    let backup_times = volumes
        .iter()
        .map(|volume| volume.backup.as_ref()?.succeeded_at);
    let verifications = volumes
        .iter()
        .map(|volume| volume.backup.as_ref()?.verification.as_ref());
    let verification_times = verifications
        .clone()
        .map(|verification| verification?.succeeded_at);
    let verification_durations = verifications.map(|verification| {
        let succeeded = verification.filter(|verification| verification.succeeded_at.is_some())?;
        Some(Duration::from_millis(succeeded.duration_ms))
    });
    let standby_ages = volumes
        .iter()
        .map(|volume| volume.standby.as_ref()?.age_ms.map(Duration::from_millis));
    List::new(COLUMNS, rows.collect())
        .with_table(table(volumes, now))
        .with_bytes("Size", volumes.iter().map(size_bytes))
        .with_unix_times("Backup", backup_times)
        .with_unix_times("Verified", verification_times)
        .with_durations("Verified", verification_durations)
        .with_durations("Standby", standby_ages)
}

/// Returns the default table. It says whether a volume is pinned, because the scope `cluster` reads as if all nodes had
/// the data.
fn table(volumes: &[v1::Volume], now: Timestamp) -> Vec<Vec<String>> {
    let mut titles = list::titles(COLUMNS);
    titles[SCOPE_COLUMN] = "PINNED".to_owned();
    let has_standbys = volumes.iter().any(|volume| volume.standby.is_some());
    let mut titles = list::in_table(COLUMNS, titles);
    if has_standbys {
        titles.push(STANDBY_TITLE.to_owned());
    }
    let mut table = vec![titles];
    for volume in volumes {
        let mut cells = row(volume, now);
        cells[SCOPE_COLUMN] = if is_pinned(volume) { "yes" } else { "no" }.to_owned();
        let mut cells = list::in_table(COLUMNS, cells);
        if has_standbys {
            cells.push(standby_cell(volume));
        }
        table.push(cells);
    }
    table
}

fn parse_filters(arguments: &[Filter]) -> Result<Filters, Error> {
    let keys = [
        "name", "label", "node", "service", "scope", "state", "dangling",
    ];
    let filters = Filters::new(arguments, &keys)?;
    let states = STATE_NAMES.map(|(_, name)| name);
    filters.check("state", |state| states.contains(&state), &states.join(", "))?;
    filters.check(
        "scope",
        |scope| ["cluster", "node"].contains(&scope),
        "cluster, node",
    )?;
    filters.check(
        "dangling",
        |value| ["true", "false"].contains(&value),
        "true, false",
    )?;
    Ok(filters)
}

fn print_operations_and_problems(volumes: Vec<v1::Volume>, out: &mut Out) {
    for volume in &volumes {
        if let Some(operation) = &volume.operation
            && progress::is_active(operation)
        {
            let description = progress::describe(operation);
            out.note(format_args!("{}: {description}", volume.name));
        }
    }
    let problems: Vec<String> = volumes
        .into_iter()
        .map(|volume| volume.problem)
        .filter(|problem| !problem.is_empty())
        .take(PROBLEMS_MAX)
        .collect();
    out.warn(&problems);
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

fn matches_filters(volume: &v1::Volume, filters: &Filters) -> bool {
    let is_dangling = volume.services.is_empty();
    filters.any("name", |prefix| volume.name.starts_with(prefix))
        && filters.any("node", |node| is_on_node(volume, node))
        && filters.any("service", |name| {
            volume.services.iter().any(|service| service == name)
        })
        && filters.any("scope", |value| value == scope(volume))
        && filters.any("state", |value| value == state(volume))
        && filters.any("dangling", |value| (value == "true") == is_dangling)
        && filters.all("label", |label| filter::label(&volume.labels, label))
}

/// Returns whether the node with this name or id has a copy of the volume, or is the node that it is pinned to.
fn is_on_node(volume: &v1::Volume, node: &str) -> bool {
    let has_copy = volume
        .copies
        .iter()
        .any(|copy| copy.node_name == node || copy.node_id == node);
    has_copy || volume.node_name == node || volume.node_id == node
}

fn row(volume: &v1::Volume, now: Timestamp) -> Vec<String> {
    // Only a pinned volume has a generation and a time of creation.
    let mut generation = String::new();
    let mut created_at = String::new();
    if is_pinned(volume) {
        generation = volume.generation.to_string();
        created_at = Timestamp::from_millis(volume.created_at).to_string();
    }
    vec![
        volume.name.clone(),
        scope(volume).to_owned(),
        node_names(volume),
        format_size(size_bytes(volume)),
        volume.services.join(","),
        state(volume).to_owned(),
        backups::age(volume.backup.as_ref(), now),
        backups::verified(volume.backup.as_ref(), now),
        volume.id.clone(),
        generation,
        volume.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        labels(&volume.labels),
        created_at,
        standby_cell(volume),
    ]
}

fn standby_cell(volume: &v1::Volume) -> String {
    volume
        .standby
        .as_ref()
        .map_or_else(|| "-".to_owned(), standby::summary)
}

/// Returns the node of a pinned volume. For any other volume, returns all nodes that have a copy.
fn node_names(volume: &v1::Volume) -> String {
    if is_pinned(volume) {
        return volume.node_name.clone();
    }
    let names: Vec<&str> = volume
        .copies
        .iter()
        .map(|copy| copy.node_name.as_str())
        .collect();
    names.join(",")
}
