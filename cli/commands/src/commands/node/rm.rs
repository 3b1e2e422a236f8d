//! `muster node rm`.

use std::time::Duration;

use muster_proto::{rejection::RejectionReason, v1};
use muster_types::id::NodeId;
use tokio::time::Instant;

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
};

/// Remove nodes from the cluster
///
/// Use it for nodes that are gone. For a node that is up, run `muster leave` on its host instead.
/// The cluster replaces the tasks of a removed node on other nodes. The node's certificate becomes
/// invalid, and its connections close immediately.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node rm host3
  muster node rm --force host3          even if it is up or a manager")]
pub struct Args {
    /// Also remove nodes that are up or have pinned volumes, and managers that cannot be demoted first
    #[arg(short, long)]
    pub force: bool,
    /// Hostnames, addresses or ids of nodes
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
}

/// Maximum time for a host that removes its own node to learn the outcome. It usually takes much
/// less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two attempts to learn the outcome.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    for node in &args.nodes {
        let outcome = match remove(&daemon, node, args.force).await {
            Ok(warnings) => {
                context.out.warn(&warnings);
                context.out.line(node)
            }
            Err(error) => Err(error),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

/// Removes a node and returns warnings.
async fn remove(daemon: &Daemon, node: &str, force: bool) -> Result<Vec<String>, Error> {
    let request = v1::RemoveNodeRequest {
        node: daemon.node(node).await?.id,
        force,
    };
    let is_own = daemon.own_node_id().await?.as_ref() == Some(&request.node);
    let gone = request
        .node
        .parse::<NodeId>()
        .ok()
        .filter(|_| is_own)
        .map(RejectionReason::NodeRemoved);
    let end = Instant::now() + RETRY_TIMEOUT;
    let mut warnings = loop {
        match daemon.control().remove_node(request.clone()).await {
            Ok(response) => break response.into_inner().warnings,
            // The other managers reject this host as removed. The removal has succeeded, and only
            // its response was lost.
            Err(status) if gone.is_some() && RejectionReason::of(&status) == gone => {
                break Vec::new();
            }
            // Somebody else may have demoted this node instead. Its daemon is about to learn which
            // of the two happened.
            Err(status)
                if is_own
                    && RejectionReason::of(&status) == Some(RejectionReason::ManagerRetired) =>
            {
                if Instant::now() >= end {
                    return Err(Error::Failed(format!(
                        "{}, and it is not known yet which of the two; check on another manager \
                         with `muster node ls`",
                        status.message()
                    )));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(status) => match Error::from(status) {
                error if is_own && error.is_passing() && Instant::now() < end => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                error => return Err(error),
            },
        }
    };
    if is_own {
        warnings.push(
            "this host has left the cluster; run `muster leave --force` to remove its containers \
             before it joins again"
                .to_owned(),
        );
    }
    Ok(warnings)
}
