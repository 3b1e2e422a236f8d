//! `muster volume adopt` and `muster volume reset`, and the request that they share with `import` and `recover`.
//!
//! All four commands replace a volume's current data: by a node's copy, by an empty directory, or by an upload. The
//! data that is replaced becomes former data.

use muster_proto::v1::{self, replace_volume_request::Source};

use crate::{
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    out::Out,
};

/// Choose which node's data is the volume, and pin it there
///
/// Tasks that run with another copy are replaced. The other copies become former data,
/// which `volume ls --former` lists.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume adopt shop_db                    the copy that the service runs with
  muster volume adopt --node host2 shop_db")]
pub struct AdoptArgs {
    /// Node with the right data (default: the present node, or the only one with a copy)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

/// Give up the data of a volume, and let its next task start empty
///
/// Use it when the data is lost with its node. It is rejected while a task runs with the volume on a
/// node that is up. The present data becomes former data, which stays until you remove it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume reset shop_db
  muster volume reset --node host3 shop_db")]
pub struct ResetArgs {
    /// Node for the new data (default: the node of the next task)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

pub async fn adopt(args: AdoptArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = replace_request(&args.name, args.node, Source::Copy);
    let response = replace(&daemon, &request, context.out).await?;
    context.out.line(format_args!(
        "volume {} is pinned to node {}",
        args.name, response.node_name
    ))
}

pub async fn reset(args: ResetArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = replace_request(&args.name, args.node, Source::Empty);
    let response = replace(&daemon, &request, context.out).await?;
    context.out.line(format_args!(
        "volume {} starts empty with generation {}",
        args.name, response.generation
    ))
}

pub(super) fn replace_request(
    name: &str,
    node: Option<String>,
    source: Source,
) -> v1::ReplaceVolumeRequest {
    v1::ReplaceVolumeRequest {
        name: name.to_owned(),
        source: source.into(),
        node: node.unwrap_or_default(),
        ..Default::default()
    }
}

/// Sends the request and prints its warnings. Repeats it while the volume's last tasks are still stopping.
pub(super) async fn replace(
    daemon: &Daemon,
    request: &v1::ReplaceVolumeRequest,
    out: &mut Out,
) -> Result<v1::ReplaceVolumeResponse, Error> {
    let object = format!("volume {}", request.name);
    let replaced = retry::when_tasks_have_stopped(&object, out, async || {
        daemon.volumes().replace_volume(request.clone()).await
    });
    let response = replaced.await?.into_inner();
    // An import sends its request twice, and the first one only checks it. The warnings are printed once.
    let is_check_before_upload = request.source() == Source::Upload && request.upload_id.is_empty();
    if !is_check_before_upload {
        out.warn(&response.warnings);
    }
    Ok(response)
}
