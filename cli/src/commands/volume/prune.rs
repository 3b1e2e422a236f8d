//! `muster volume prune`.

use std::fmt::Write;

use muster_proto::v1::{self, volume::State};

use super::{is_pinned, rm::remove, size, size_bytes};
use crate::{
    context::{BatchOutcome, Context},
    environment::terminal,
    error::Error,
    filter::{self, Filter, Filters},
};

/// Remove pinned volumes that no service mounts, and outdated data
///
/// This includes the volumes of removed stacks. Outdated data is what `volume move`, `adopt`, `reset` and
/// `import` have left behind. It is removed only if the node with the current data confirms that at the
/// same moment. A volume with a problem keeps all its copies. Data that something else has changed
/// since its last task stays, and the command names it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume prune
  muster volume prune --force --filter label=com.docker.stack.namespace=test")]
pub struct Args {
    /// Also remove the volumes of slots that were scaled away, those that a rollback needs, data
    /// that has changed since its last task, and named volumes that are not pinned, even if Muster has not created them
    #[arg(short, long)]
    pub all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Remove only data of volumes with this label: label=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
}

/// A request, with the words for what it removes.
type Removal = (v1::DeleteVolumeRequest, String);

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["label"])?;
    let daemon = context.connect().await?;
    let mut volumes = daemon.list_volumes(Vec::new(), true).await?;
    volumes.retain(|volume| {
        filters.all("label", |filter_value| {
            filter::label(&volume.labels, filter_value)
        })
    });
    let removals: Vec<Removal> = volumes
        .iter()
        .filter(|volume| args.all || is_pinned(volume) && !volume.is_spare)
        .flat_map(|volume| removals(volume, !args.all))
        .collect();
    for volume in volumes
        .iter()
        .filter(|volume| !args.all && is_pinned(volume) && volume.is_spare)
    {
        context.out.note(format_args!(
            "volume {} stays for a rollback or for more replicas; --all removes it",
            volume.name
        ));
    }
    if removals.is_empty() {
        context.out.note("there is no unused volume to remove");
        return Ok(());
    }
    if removals.iter().any(|(request, _)| !request.node.is_empty()) {
        context.out.note(
            "outdated copies and former data may have the only copy of what was written before a \
             move, restore, import, adopt or reset",
        );
    }
    if !args.force {
        let listed = removals
            .iter()
            .fold(String::new(), |mut listed, (_, what)| {
                let _ = writeln!(listed, "  {what}");
                listed
            });
        let question = format!("This removes for good:\n{listed}Continue? [y/N] ");
        terminal::confirm(
            &question,
            "the volumes that no service mounts",
            context.environment,
        )?;
    }
    let mut each = BatchOutcome::default();
    for (request, what) in &removals {
        let outcome = remove(&daemon, request, context.out)
            .await
            .and_then(|()| context.out.line(what));
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

fn removals(volume: &v1::Volume, only_unchanged: bool) -> Vec<Removal> {
    let name = &volume.name;
    let request = |node: &str, only_former| v1::DeleteVolumeRequest {
        name: name.clone(),
        node: node.to_owned(),
        only_former,
        force: false,
        only_outdated: !node.is_empty() && !only_former,
        only_unchanged,
    };
    match volume.state() {
        State::New | State::Unused if volume.services.is_empty() => {
            let what = match volume.host_path.as_str() {
                "" => format!("{name} ({})", size(size_bytes(volume))),
                path => {
                    format!("the pin and the former data of {name}, but not the files in {path}")
                }
            };
            vec![(request("", false), what)]
        }
        State::InUse | State::New => {
            let outdated = |copy: &v1::volume::Copy| match (
                copy.is_outdated,
                copy.is_current && !copy.former_paths.is_empty(),
            ) {
                (true, _) => Some((
                    request(&copy.node_id, false),
                    format!(
                        "the outdated copy of {name} on {} ({})",
                        copy.node_name,
                        size(copy.size_bytes)
                    ),
                )),
                (false, true) => Some((
                    request(&copy.node_id, true),
                    format!("the former data of {name} on {}", copy.node_name),
                )),
                (false, false) => None,
            };
            volume.copies.iter().filter_map(outdated).collect()
        }
        State::Unused
        | State::Superseded
        | State::Unconfirmed
        | State::Conflict
        | State::NodeDown
        | State::NodeRemoved
        | State::Missing
        | State::Unspecified => Vec::new(),
    }
}
