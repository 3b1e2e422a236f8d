//! `muster image prune --cluster` makes every node remove its old containers and images, and then removes the cluster's
//! unused images.
//!
//! The command prints a row for each node. A node that fails does not stop the others, but the command then exits with
//! an error.

use muster_proto::v1::{self, node_cleanup::Outcome, remove_cluster_images_request::Unused};
use muster_types::show::{self, counted};
use tonic::Code;

use super::{Args, confirm};
use crate::{
    commands::image::rm,
    connect::Daemon,
    context::Context,
    error::Error,
    format::{table, text::one_line},
};

const TITLES: [&str; 5] = ["NODE", "CONTAINERS", "IMAGES", "IMAGE SIZE", "RESULT"];

pub(super) async fn run(args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    if !args.force {
        let images = if args.all {
            "the images that no present or previous spec needs, even if no registry has them, \
             including those that were pushed to the cluster"
        } else {
            "the pulled images and the earlier pushes of a name that no present or previous spec needs"
        };
        let description = format!(
            "on all nodes the containers of replaced tasks, with their logs and anonymous volumes, and {images}"
        );
        confirm(&description, context.environment)?;
    }
    let request = v1::CleanUpRequest { all: args.all };
    let mut responses = daemon.containers().clean_up(request).await?.into_inner();
    let mut nodes = Vec::new();
    while let Some(node) = responses.message().await? {
        nodes.push(node);
    }
    nodes.sort_by(|left, right| left.node_name.cmp(&right.node_name));
    let mut rows = vec![TITLES.map(str::to_owned).to_vec()];
    rows.extend(nodes.iter().map(row));
    context.out.bytes(table::lay_out(&rows).as_bytes())?;
    prune_cluster_images(args, &daemon, context).await?;
    match nodes.iter().filter_map(problem).count() {
        0 => Ok(()),
        count => Err(Error::Failed(format!(
            "the clean-up is incomplete on {}; repair what the table shows, then repeat the command",
            counted(count, "node")
        ))),
    }
}

/// Removes the unused images among those that were pushed to the cluster.
async fn prune_cluster_images(
    args: &Args,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let unused = if args.all {
        Unused::All
    } else {
        Unused::Unnamed
    };
    let request = v1::RemoveClusterImagesRequest {
        names: Vec::new(),
        unused: unused.into(),
    };
    let removed = match daemon.cluster_images().remove_cluster_images(request).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            let reason = status.message();
            context
                .out
                .warn(&[format!("pushed images are kept: {reason}")]);
            return Ok(());
        }
        response => response?.into_inner(),
    };
    if !removed.names.is_empty() {
        let count = counted(removed.names.len(), "pushed image");
        let freed = rm::describe_freed_space(&removed);
        context.out.note(format_args!("{count} removed, {freed}"));
    }
    Ok(())
}

fn row(node: &v1::NodeCleanup) -> Vec<String> {
    let [containers, images, size] = match &node.removed {
        Some(removed) => [
            removed.containers.to_string(),
            removed.images.len().to_string(),
            show::bytes(removed.image_bytes),
        ],
        None => ["-"; 3].map(str::to_owned),
    };
    let result = problem(node).unwrap_or_else(|| "done".to_owned());
    vec![
        one_line(&node.node_name),
        containers,
        images,
        size,
        one_line(&result),
    ]
}

/// Returns why the clean-up of a node is incomplete, or `None` if it is complete.
fn problem(node: &v1::NodeCleanup) -> Option<String> {
    let problem = match node.outcome() {
        Outcome::Done => return summarize_errors(&node.removed.as_ref()?.errors),
        Outcome::Unreachable => "unreachable; it cleans up by itself once it is back",
        Outcome::TimedOut => "timed out; check its engine",
        Outcome::Failed | Outcome::Unspecified => &node.error,
    };
    Some(problem.to_owned())
}

fn summarize_errors(errors: &[String]) -> Option<String> {
    match errors {
        [] => None,
        [error] => Some(error.clone()),
        [first, rest @ ..] => Some(format!("{first} (and {} more)", rest.len())),
    }
}
