//! `muster volume recover` makes an item of former data the current data of its volume.
//!
//! The data stays on the node that has it. Existing data is only replaced with `--force`. The command succeeds only if
//! the node has put the data in place.

use muster_proto::v1::{self, FormerOrigin, replace_volume_request::Source};

use super::{
    former, is_pinned,
    replace::{replace, replace_request},
};
use crate::{context::Context, error::Error};

/// Bring back a removed volume, or other former data
///
/// The data becomes the volume's current data, on the node that has it. `muster volume ls --former`
/// lists what can be recovered.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume recover shop_db
  muster volume recover --force shop_db@3kq0xv2m8d1c")]
pub struct Args {
    /// Recover even if the volume has data; that data becomes former data
    #[arg(short, long)]
    pub force: bool,
    /// Name of the volume, or VOLUME@ID if it has former data in several places
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let items = daemon.former_data_of(&args.name, None, context.out).await?;
    let item = former::choose(&args.name, items)?;
    let name = &item.volume;
    let reference = former::reference(&item);
    if item.origin() == FormerOrigin::ProjectFiles {
        return Err(Error::Failed(format!(
            "{reference} has only the files that a deployment has replaced or removed; bring them back with \
             `muster stack rollback STACK`, or write them to an archive with \
             `muster volume export --former {reference}`"
        )));
    }
    let existing_volume = daemon.list_volumes(vec![name.clone()], false).await?.pop();
    if existing_volume.as_ref().is_some_and(has_data) && !args.force {
        return Err(Error::Failed(format!(
            "nothing was changed: volume {name} has data; add --force to make that former data"
        )));
    }
    let node = Some(item.node_id.clone());
    let replacement = if former::is_copy_of_node(&item) {
        replace_request(name, node, Source::Copy)
    } else {
        // The node treats data that was set aside like a finished upload.
        v1::ReplaceVolumeRequest {
            upload_id: item.id.clone(),
            force: true,
            ..replace_request(name, node, Source::Upload)
        }
    };
    let node_name = replace(&daemon, &replacement, context.out).await?.node_name;
    let remaining_items = daemon.former_data(vec![name.clone()], context.out).await?;
    let is_still_former = remaining_items
        .iter()
        .any(|remaining| remaining.id == item.id);
    let recovered_volume = daemon.list_volumes(vec![name.clone()], false).await?.pop();
    if is_still_former || !recovered_volume.as_ref().is_some_and(has_current_copy) {
        return Err(Error::Failed(format!(
            "node {node_name} has not put the data in place yet, and keeps trying; \
             `muster volume inspect --pretty {name}` shows its state"
        )));
    }
    context.out.line(format_args!(
        "volume {name} is recovered on node {node_name}"
    ))
}

/// Returns whether the volume has data that a recovery would replace.
fn has_data(volume: &v1::Volume) -> bool {
    if is_pinned(volume) {
        has_current_copy(volume)
    } else {
        !volume.copies.is_empty()
    }
}

fn has_current_copy(volume: &v1::Volume) -> bool {
    volume.copies.iter().any(|copy| copy.is_current)
}
