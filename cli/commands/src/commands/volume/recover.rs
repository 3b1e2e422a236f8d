//! `muster volume recover`.

use muster_proto::v1::{self, FormerOrigin, replace_volume_request::Source};

use super::{
    former,
    replace::{replace, request},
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
             `muster stack rollback`, or write them to an archive with `muster volume export --former {reference}`"
        )));
    }
    let present = daemon.list_volumes(vec![name.clone()], false).await?.pop();
    let has_data = present.is_some_and(|volume| {
        let mut copies = volume.copies.iter();
        copies.any(|copy| copy.is_current || volume.id.is_empty())
    });
    if has_data && !args.force {
        return Err(Error::Failed(format!(
            "nothing was changed: volume {name} has data; add --force to make that former data"
        )));
    }
    let node = Some(item.node_id.clone());
    let replacement = if former::is_copy_of_node(&item) {
        request(name, node, Source::Copy)
    } else {
        v1::ReplaceVolumeRequest {
            upload_id: item.id.clone(),
            force: true,
            ..request(name, node, Source::Upload)
        }
    };
    let node_name = replace(&daemon, &replacement, context.out).await?.node_name;
    let remaining = daemon.former_data(vec![name.clone()], context.out).await?;
    let recovered = daemon.list_volumes(vec![name.clone()], false).await?.pop();
    let is_in_place =
        recovered.is_some_and(|volume| volume.copies.iter().any(|copy| copy.is_current));
    if !is_in_place || remaining.iter().any(|other| other.id == item.id) {
        return Err(Error::Failed(format!(
            "node {node_name} has not put the data in place yet, and keeps trying; \
             `muster volume inspect --pretty {name}` shows its state"
        )));
    }
    context.out.line(format_args!(
        "volume {name} is recovered on node {node_name}"
    ))
}
