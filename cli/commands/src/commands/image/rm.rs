//! `muster image rm` removes images from this host's engine, or names from the cluster's images.
//!
//! This host's images are removed one by one, and a failure does not stop the others. The cluster's names are removed
//! with a single request.

use muster_proto::v1;
use muster_types::show;

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    format::text::one_line,
    out::Out,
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
        return remove_from_cluster(&daemon, args.images, context.out).await;
    }
    let mut batch = BatchOutcome::default();
    for image in args.images {
        let outcome = remove_from_host(&daemon, image, context.out).await;
        batch.note(outcome, context.out)?;
    }
    batch.outcome()
}

async fn remove_from_host(daemon: &Daemon, image: String, out: &mut Out) -> Result<(), Error> {
    let request = v1::RemoveImageRequest { image };
    let response = daemon.images().remove(request).await?;
    for name in response.into_inner().removed {
        out.line(one_line(&name))?;
    }
    Ok(())
}

async fn remove_from_cluster(
    daemon: &Daemon,
    names: Vec<String>,
    out: &mut Out,
) -> Result<(), Error> {
    let request = v1::RemoveClusterImagesRequest {
        names,
        ..Default::default()
    };
    let response = daemon
        .cluster_images()
        .remove_cluster_images(request)
        .await?;
    let removed = response.into_inner();
    for name in &removed.names {
        out.line(name)?;
    }
    out.note(describe_freed_space(&removed));
    Ok(())
}

/// Says how much space a removal of the cluster's images has freed, and whether more will follow.
pub(super) fn describe_freed_space(removed: &v1::RemoveClusterImagesResponse) -> String {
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
