//! `muster service ls`.

use std::collections::BTreeMap;

use muster_proto::v1;
use muster_types::{rollout::RolloutState, runs::ServiceRole, service::Mode, show};

use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{Column, List, ListFlags, in_table, titles},
        text::{self, Truncate},
    },
    response,
    view::{ServiceView, closed_ports},
};

/// List services
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service ls
  muster service ls --filter name=web --filter label=team=shop
  muster service ls --format '{{.Name}} {{.Replicas}}'")]
pub struct Args {
    /// Show only services that match, by name, id, label or mode
    ///
    /// name=PREFIX, id=PREFIX, label=KEY[=VALUE], mode=replicated|global|replicated-job|global-job.
    /// Values of the same key are alternatives, different keys must all match, and labels must all
    /// match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids and images
    #[arg(long)]
    pub no_trunc: bool,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Mode", "MODE"),
    Column::new("Replicas", "REPLICAS"),
    Column::new("Image", "IMAGE"),
    Column::new("Ports", "PORTS"),
    Column::on_request("Labels", "LABELS"),
    Column::on_request("UpdateStatus", "UPDATE STATUS"),
    Column::on_request("ClosedPorts", "CLOSED PORTS"),
    // This column has to be the last one, see `with_notes`.
    Column::on_request("Note", "NOTE"),
];

/// Values of the filter for modes.
const MODES: &[&str] = &["replicated", "global", "replicated-job", "global-job"];

/// A service with the numbers of its running and desired tasks.
#[derive(Clone, Debug)]
pub struct Summary {
    pub service: ServiceView,
    pub running: u32,
    pub desired: u32,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["name", "id", "label", "mode"])?;
    filters.check("mode", |name| MODES.contains(&name), &MODES.join(", "))?;
    let daemon = context.connect().await?;
    let response = daemon
        .control()
        .list_services(v1::ListServicesRequest {})
        .await?
        .into_inner();
    let summaries = response
        .services
        .into_iter()
        .map(read)
        .collect::<Result<Vec<_>, _>>()?;
    let list = list(&summaries, &filters, Truncate::unless(args.no_trunc));
    args.shape.print(&list, context.out)
}

fn read(summary: v1::ServiceSummary) -> Result<Summary, Error> {
    let service: ServiceView = summary
        .service
        .ok_or_else(|| response::missing("the service of a summary"))?
        .try_into()?;
    let closed_ports = response::all(summary.closed_ports)?;
    Ok(Summary {
        service: ServiceView {
            closed_ports,
            ..service
        },
        running: summary.running,
        desired: summary.desired,
    })
}

fn list(summaries: &[Summary], filters: &Filters, truncate: Truncate) -> List {
    let by_name: BTreeMap<&str, &Summary> = summaries
        .iter()
        .map(|summary| (summary.service.spec.name.as_str(), summary))
        .collect();
    let passing: Vec<&Summary> = by_name
        .into_values()
        .filter(|summary| passes(&summary.service, filters))
        .collect();
    let rows: Vec<Vec<String>> = passing
        .iter()
        .map(|summary| row(summary, truncate))
        .collect();
    let table = with_notes(&rows);
    let completions = passing
        .iter()
        .map(|summary| summary.service.run.map(|run| run.completed));
    List::new(COLUMNS, rows)
        .with_table(table)
        .with_numbers(
            "ReplicasRunning",
            passing.iter().map(|summary| summary.running),
        )
        .with_numbers(
            "ReplicasDesired",
            passing.iter().map(|summary| summary.desired),
        )
        .with_numbers("ReplicasCompleted", completions)
}

/// Returns a table with docker's columns. If any service has a note, the notes are the last column.
fn with_notes(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    let has_notes = rows
        .iter()
        .any(|row| row.last().is_some_and(|note| !note.is_empty()));
    let line = |row: Vec<String>| {
        let note = row.last().filter(|_| has_notes).cloned();
        in_table(COLUMNS, row).into_iter().chain(note).collect()
    };
    [titles(COLUMNS)]
        .into_iter()
        .chain(rows.iter().cloned())
        .map(line)
        .collect()
}

/// Describes an unfinished rollout and closed ports. The number of tasks shows neither.
fn note(service: &ServiceView) -> String {
    let rollout = service
        .rollout
        .as_ref()
        .map_or("", |rollout| match rollout.state {
            RolloutState::Paused if rollout.awaits_promotion => "update waits for promotion",
            RolloutState::Paused => "update paused",
            RolloutState::RollbackPaused => "rollback paused",
            RolloutState::Updating => "updating",
            RolloutState::RollbackStarted => "rolling back",
            RolloutState::Completed | RolloutState::RollbackCompleted => "",
        });
    let failed = match service.run.map_or(0, |run| run.failed) {
        0 => String::new(),
        failed => format!("{failed} failed and not tried again"),
    };
    let notes = [
        rollout.to_owned(),
        failed,
        closed_ports::short(&service.closed_ports),
    ];
    notes
        .into_iter()
        .filter(|note| !note.is_empty())
        .collect::<Vec<_>>()
        .join("; ")
}

fn passes(service: &ServiceView, filters: &Filters) -> bool {
    filters.any("name", |name| service.spec.name.starts_with(name))
        && filters.any("id", |id| service.id.starts_with(id))
        && filters.any("mode", |name| {
            name == mode(service.spec.mode).replace(' ', "-")
        })
        && filters.all("label", |filter_value| {
            filter::label(&service.spec.all_labels(), filter_value)
        })
}

#[must_use]
pub(super) fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated job",
        Mode::GlobalJob => "global job",
    }
}

/// Returns text such as `2/3`, or `2/3 (7/10 completed)` for a job.
fn replicas(
    Summary {
        service,
        running,
        desired,
    }: &Summary,
) -> String {
    if service.spec.role == ServiceRole::Held {
        return format!("{running}/{desired} (waits for its switch)");
    }
    if service.spec.is_stopped() {
        return format!("{running}/{desired} (stopped)");
    }
    let completed = service.run.map_or(0, |run| run.completed);
    let total = match service.spec.mode {
        Mode::ReplicatedJob { completions, .. } => completions,
        Mode::GlobalJob => desired.saturating_add(completed),
        Mode::Replicated { .. } | Mode::Global => {
            let per_node = service.spec.task.placement.max_replicas_per_node;
            let per_node =
                per_node.map_or_else(String::new, |max| format!(" (max {max} per node)"));
            return format!("{running}/{desired}{per_node}");
        }
    };
    format!("{running}/{desired} ({completed}/{total} completed)")
}

fn row(summary: &Summary, truncate: Truncate) -> Vec<String> {
    let service = &summary.service;
    vec![
        truncate.id(&service.id),
        service.spec.name.clone(),
        mode(service.spec.mode).to_owned(),
        replicas(summary),
        truncate.image(&service.spec.task.container.image),
        show::ports(&service.ports),
        text::labels(&service.spec.all_labels()),
        service
            .rollout
            .as_ref()
            .map_or_else(String::new, |rollout| rollout.state.as_str().to_owned()),
        closed_ports::all(&service.closed_ports),
        note(service),
    ]
}
