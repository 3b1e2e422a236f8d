//! `muster image rm`.

use muster_proto::v1;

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
        let removed = daemon
            .cluster_images()
            .remove_cluster_images(v1::ImageNames { names: args.images })
            .await?;
        return removed
            .get_ref()
            .names
            .iter()
            .try_for_each(|name| context.out.line(name));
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
