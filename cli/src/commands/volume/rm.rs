//! `muster volume rm`.

use muster_proto::v1;
use tonic::Code;

use crate::{
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    out::Out,
};

/// Remove volumes with their data, on all nodes
///
/// A volume that a service mounts is not removed. If its last tasks are still stopping, the command
/// waits for them, up to 20s. The files of a bind mount, or of a volume on a path or a device, stay.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume rm shop_db
  muster volume rm --node host3 shop_db          only an outdated copy")]
pub struct Args {
    /// Go on even if the node of the volume is down, and do not fail if it does not exist
    #[arg(short, long)]
    pub force: bool,
    /// Remove only the copy on this node, which must not be the current one
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub node: Option<String>,
    /// Names or ids of volumes
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    for name in &args.volumes {
        let node = args.node.clone().unwrap_or_default();
        let request = v1::DeleteVolumeRequest {
            name: name.clone(),
            node,
            only_former: false,
            force: args.force,
            only_outdated: false,
            only_unchanged: false,
        };
        let outcome = match remove(&daemon, &request, context.out).await {
            Ok(()) => context.out.line(name),
            Err(error) if args.force && error.code() == Some(Code::NotFound) => Ok(()),
            Err(error) => Err(error),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

pub(super) async fn remove(
    daemon: &Daemon,
    request: &v1::DeleteVolumeRequest,
    out: &mut Out,
) -> Result<(), Error> {
    let object = format!("volume {}", request.name);
    let removed = retry::when_tasks_have_stopped(&object, out, async || {
        daemon.volumes().delete_volume(request.clone()).await
    });
    let warnings = removed.await?.into_inner().warnings;
    out.warn(&warnings);
    Ok(())
}
