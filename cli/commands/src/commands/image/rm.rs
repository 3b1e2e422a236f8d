//! `muster image rm`.

use muster_proto::v1;
use muster_types::show;

use crate::{
    context::{BatchOutcome, Context},
    error::Error,
    format::text::one_line,
};

/// Remove images from this host
///
/// An image goes with its last name. An image that a container uses is kept.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image rm myapp:1.0.0
  muster image rm $(muster image ls --quiet)")]
pub struct Args {
    /// Remove names of the cluster's images; services keep the images that they need
    #[arg(long)]
    pub cluster: bool,

    /// Names or ids of images
    #[arg(required = true, value_name = "IMAGE")]
    pub images: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if args.cluster {
        let request = v1::RemoveClusterImagesRequest {
            names: args.images,
            ..Default::default()
        };
        let removed = daemon
            .cluster_images()
            .remove_cluster_images(request)
            .await?;
        let removed = removed.into_inner();
        removed
            .names
            .iter()
            .try_for_each(|name| context.out.line(name))?;
        context.out.note(freed(&removed));
        return Ok(());
    }
    let mut each = BatchOutcome::default();
    for image in args.images {
        let response = daemon
            .images()
            .remove(v1::RemoveImageRequest { image })
            .await;
        let outcome = match response {
            Ok(response) => {
                let mut removed = response.into_inner().removed.into_iter();
                removed.try_for_each(|name| context.out.line(one_line(&name)))
            }
            Err(status) => Err(status.into()),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

pub(super) fn freed(removed: &v1::RemoveClusterImagesResponse) -> String {
    match (removed.freed_bytes, removed.is_delayed) {
        (Some(0), false) => "no space is freed, because the layers are still in use".to_owned(),
        (Some(bytes), false) => format!("{} free again", show::bytes(bytes)),
        (Some(bytes @ 1..), true) => {
            format!(
                "{} free again, and more within six hours",
                show::bytes(bytes)
            )
        }
        (Some(0) | None, _) => "the space is free again within six hours".to_owned(),
    }
}
