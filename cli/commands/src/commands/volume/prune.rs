//! `muster volume prune` deletes the copies that moves have left on their source nodes.
//!
//! It never deletes current data, or former data that may have writes which exist nowhere else. The list that the user
//! confirms may be out of date, so each request has `only_unchanged`, and the cluster checks the copy again.

use std::collections::BTreeSet;

use muster_proto::v1::{self, volume::State};
use muster_types::show;

use super::{former, is_pinned, rm::send_removal};
use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    environment::{CommandEnvironment, terminal},
    error::Error,
    filter::{self, Filter, Filters},
    out::Out,
};

/// Maximum number of volumes that a note names. The others are counted.
const NAMES_MAX: usize = 8;

/// Delete former data that exists elsewhere too
///
/// That is the unchanged source of a move. It goes only if the node
/// with the current data confirms that at the same moment. This command takes no current data, and
/// no copy with writes that exist nowhere else. Remove those by name with `muster volume rm`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume prune
  muster volume prune --force --filter label=com.docker.stack.namespace=test")]
pub struct Args {
    /// This command removes no volumes
    #[arg(short, long, hide = true)]
    pub all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Delete only data of volumes with this label: label=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.all {
        return Err(Error::Usage(
            "`muster volume prune` removes no current data; list the unused volumes with \
             `muster volume ls --filter state=unused`, and name them in `muster volume rm`"
                .to_owned(),
        ));
    }
    let filters = Filters::new(&args.filter, &["label"])?;
    let daemon = context.connect().await?;
    let mut volumes = daemon.list_volumes(Vec::new(), false).await?;
    volumes.retain(|volume| filters.all("label", |label| filter::label(&volume.labels, label)));
    let names: BTreeSet<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let mut items = daemon.former_data(Vec::new(), context.out).await?;
    // An item with a remaining time was removed already, and expires by itself.
    items.retain(|item| item.remaining_ms.is_none() && names.contains(item.volume.as_str()));
    let (prunable, kept): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| item.is_prunable);
    note_what_stays(&volumes, &kept, context.out);
    if prunable.is_empty() {
        context.out.note("there is nothing to prune");
        return Ok(());
    }
    if !args.force {
        confirm(&prunable, context.environment)?;
    }
    delete_items(&daemon, &prunable, context.out).await
}

fn confirm(items: &[v1::FormerData], environment: &dyn CommandEnvironment) -> Result<(), Error> {
    let lines: Vec<String> = items.iter().map(former::describe).collect();
    let question = format!(
        "This deletes for good:\n  {}\nContinue? [y/N] ",
        lines.join("\n  ")
    );
    terminal::confirm(
        &question,
        "the former data that exists elsewhere too",
        environment,
    )
}

/// Deletes the items and prints a line for each. A failure does not stop the deletion of the remaining items.
async fn delete_items(
    daemon: &Daemon,
    items: &[v1::FormerData],
    out: &mut Out,
) -> Result<(), Error> {
    let mut batch = BatchOutcome::default();
    // One request deletes all prunable items of a volume on a node.
    let mut pruned_locations = BTreeSet::new();
    for item in items {
        let location = (&item.volume, &item.node_id);
        if !pruned_locations.contains(&location) {
            let request = v1::DeleteVolumeRequest {
                name: item.volume.clone(),
                node: item.node_id.clone(),
                only_unchanged: true,
                ..v1::DeleteVolumeRequest::default()
            };
            if let Err(error) = send_removal(daemon, &request, out).await {
                batch.note(Err(error), out)?;
                continue;
            }
            pruned_locations.insert(location);
        }
        let printed = out.line(format_args!("{} is deleted", former::describe(item)));
        batch.note(printed, out)?;
    }
    batch.outcome()
}

/// Names the unused volumes and the former data that this command keeps, and says how to remove them.
fn note_what_stays(volumes: &[v1::Volume], kept: &[v1::FormerData], out: &mut Out) {
    let unused = volumes
        .iter()
        .filter(|volume| is_pinned(volume) && volume.state() == State::Unused);
    let unused: Vec<String> = unused.map(|volume| volume.name.clone()).collect();
    if let Some(first) = unused.first() {
        out.note(format_args!(
            "these volumes are unused, and stay: {}; remove one as in `muster volume rm {first}`",
            show::listed(&unused, NAMES_MAX)
        ));
    }
    let kept: Vec<String> = kept.iter().map(former::reference).collect();
    if let Some(first) = kept.first() {
        out.note(format_args!(
            "this former data may have writes that exist nowhere else, and stays: {}; remove it as in \
             `muster volume rm --former {first}`",
            show::listed(&kept, NAMES_MAX)
        ));
    }
}
