//! `muster volume rm` removes volumes, single copies of them, or their former data.
//!
//! Without `--now`, the removed data stays on its node for seven days. The command changes nothing if the leader would
//! not keep it. With `--former`, it never removes an item that the arguments do not select.

use muster_proto::v1;
use tonic::Code;

use super::former;
use crate::{
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    out::Out,
};

/// Remove volumes on all nodes, and keep their data for seven days
///
/// `muster volume recover` brings a volume back in that time. A volume that a service mounts is not
/// removed. If its last tasks are still stopping, the command waits for them, up to 20s. The files of
/// a bind mount, or of a volume on a path or a device, stay.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume rm shop_db
  muster volume rm --former shop_db              only its former data
  muster volume rm --former --now shop_db        the same for good, which frees the disk")]
pub struct Args {
    /// Go on even if the node of the volume is down, and do not fail if it does not exist
    #[arg(short, long)]
    pub force: bool,
    /// Remove only former data; VOLUME@ID names one item of `muster volume ls --former`
    #[arg(long)]
    pub former: bool,
    /// Delete the data for good
    #[arg(long)]
    pub now: bool,
    /// Remove only the copy on this node, which must not be the current one
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub node: Option<String>,
    /// Names or ids of volumes
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if !args.now {
        daemon.check_keeps_removed_data().await?;
    }
    let mut batch = BatchOutcome::default();
    for name in &args.volumes {
        let outcome = if args.former {
            remove_former(&daemon, &args, name, context.out).await
        } else {
            remove_volume(&daemon, &args, name, context.out).await
        };
        batch.note(outcome, context.out)?;
    }
    batch.outcome()
}

async fn remove_volume(
    daemon: &Daemon,
    args: &Args,
    name: &str,
    out: &mut Out,
) -> Result<(), Error> {
    let request = v1::DeleteVolumeRequest {
        name: name.to_owned(),
        node: args.node.clone().unwrap_or_default(),
        force: args.force,
        now: args.now,
        ..v1::DeleteVolumeRequest::default()
    };
    match send_removal(daemon, &request, out).await {
        Ok(()) => {
            if !args.now {
                out.note(format_args!(
                    "removed data stays for seven days; `muster volume ls --former` lists it"
                ));
            }
            out.line(name)
        }
        Err(error) if args.force && error.code() == Some(Code::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn remove_former(
    daemon: &Daemon,
    args: &Args,
    name: &str,
    out: &mut Out,
) -> Result<(), Error> {
    let mut items = daemon
        .former_data_of(name, args.node.as_deref(), out)
        .await?;
    if items.is_empty() && !args.force {
        return Err(former::none_found(name));
    }
    check_removes_only_selected_items(daemon, &items, out).await?;
    // The removal of a node's copy also removes the volume's other former data on that node, so copies come last.
    items.sort_by_key(former::is_copy_of_node);
    for item in &items {
        if item.remaining_ms.is_some() && !args.now {
            out.note(format_args!(
                "{} is removed already; --now deletes it for good",
                former::describe(item)
            ));
            continue;
        }
        let is_copy = former::is_copy_of_node(item);
        let request = v1::DeleteVolumeRequest {
            name: item.volume.clone(),
            node: item.node_id.clone(),
            only_former: !is_copy,
            former_id: if is_copy {
                String::new()
            } else {
                item.id.clone()
            },
            force: args.force,
            now: args.now,
            only_unchanged: false,
        };
        send_removal(daemon, &request, out).await?;
        let result = if args.now {
            "is deleted"
        } else {
            "stays for seven more days"
        };
        out.line(format_args!("{} {result}", former::describe(item)))?;
    }
    Ok(())
}

/// Fails if one of the items is a node's copy whose removal would also remove former data that is not among the items.
async fn check_removes_only_selected_items(
    daemon: &Daemon,
    items: &[v1::FormerData],
    out: &mut Out,
) -> Result<(), Error> {
    for copy in items.iter().filter(|item| former::is_copy_of_node(item)) {
        let volume_items = daemon.former_data(vec![copy.volume.clone()], out).await?;
        let unselected = volume_items.iter().find(|candidate| {
            candidate.node_id == copy.node_id
                && candidate.remaining_ms.is_none()
                && items.iter().all(|item| item.id != candidate.id)
        });
        if let Some(unselected) = unselected {
            return Err(Error::Failed(format!(
                "nothing was changed: {} would take {} along; remove that first, or remove all former data \
                 there with `muster volume rm --former --node {} {}`",
                former::reference(copy),
                former::reference(unselected),
                copy.node_id,
                copy.volume
            )));
        }
    }
    Ok(())
}

/// Sends the request and prints its warnings. Repeats it while the volume's last tasks are still stopping.
pub(in crate::commands) async fn send_removal(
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
