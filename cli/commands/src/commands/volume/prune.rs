//! `muster volume prune`.

use std::collections::BTreeSet;

use muster_proto::v1::{self, volume::State};
use muster_types::show;

use super::{former, is_pinned, rm::remove};
use crate::{
    context::{BatchOutcome, Context},
    environment::terminal,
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
    volumes.retain(|volume| filters.all("label", |wanted| filter::label(&volume.labels, wanted)));
    let names: BTreeSet<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let mut items = daemon.former_data(Vec::new(), context.out).await?;
    items.retain(|item| item.remaining_ms.is_none() && names.contains(item.volume.as_str()));
    let (prunable, kept): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| item.is_prunable);
    note_what_stays(&volumes, &kept, context.out);
    if prunable.is_empty() {
        context.out.note("there is nothing to prune");
        return Ok(());
    }
    if !args.force {
        let lines: Vec<String> = prunable.iter().map(former::describe).collect();
        let question = format!(
            "This deletes for good:\n  {}\nContinue? [y/N] ",
            lines.join("\n  ")
        );
        terminal::confirm(
            &question,
            "the former data that exists elsewhere too",
            context.environment,
        )?;
    }
    let mut each = BatchOutcome::default();
    let mut done = BTreeSet::new();
    for item in &prunable {
        let request = v1::DeleteVolumeRequest {
            name: item.volume.clone(),
            node: item.node_id.clone(),
            only_unchanged: true,
            ..v1::DeleteVolumeRequest::default()
        };
        // One request takes all items of the volume on the node.
        let kind = (&item.volume, &item.node_id);
        let mut outcome = Ok(());
        if !done.contains(&kind) {
            outcome = remove(&daemon, &request, context.out).await;
        }
        if outcome.is_ok() {
            done.insert(kind);
        }
        let outcome = outcome.and_then(|()| {
            context
                .out
                .line(format_args!("{} is deleted", former::describe(item)))
        });
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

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
