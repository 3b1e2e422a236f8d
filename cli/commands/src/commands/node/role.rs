//! `muster node promote` and `muster node demote`.

use std::time::Duration;

use muster_proto::v1::{self, ProgressState};
use muster_types::node::{NodeChange, NodeState, Role};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::change;
use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    out::Out,
    view::{ManagerStatus, NodeView},
    wait::follow::{ResumingStream, StreamEvent},
};

/// Promote nodes to managers
///
/// A new manager first receives the log of the cluster, and votes once it has caught up. The
/// command waits for that. Use an odd number of managers: three tolerate the loss of one, five the
/// loss of two.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node promote host2 host3
  muster node promote --detach host2")]
pub struct PromoteArgs {
    #[command(flatten)]
    pub shared: RoleArgs,
}

/// Demote managers to workers
///
/// Their tasks keep running. A leader hands over its leadership first. The command waits until the
/// node no longer votes. It is rejected if the remaining managers would have no quorum.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node demote host3
  muster node demote self")]
pub struct DemoteArgs {
    #[command(flatten)]
    pub shared: RoleArgs,
}

#[derive(clap::Args, Clone, Debug)]
pub struct RoleArgs {
    /// Return immediately instead of waiting for the role change
    #[arg(short, long)]
    pub detach: bool,
    /// Hostnames, addresses or ids of nodes; self is the current node
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
}

/// Delay before this host's role is queried again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time to wait for a node. A manager that needs longer has a large state or a slow
/// connection, and continues to catch up without this command.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn promote(args: PromoteArgs, context: &mut Context<'_>) -> Result<(), Error> {
    each(&args.shared, Role::Manager, context).await
}

pub async fn demote(args: DemoteArgs, context: &mut Context<'_>) -> Result<(), Error> {
    each(&args.shared, Role::Worker, context).await
}

/// Changes the nodes one after another, because each membership change builds on the managers of
/// the previous one.
async fn each(args: &RoleArgs, role: Role, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    let mut warnings = Vec::new();
    for node in &args.nodes {
        let outcome = change_role(&daemon, node, role, args, &mut warnings, context.out).await;
        each.note(outcome, context.out)?;
    }
    // Print only the warnings of the last change. An even number of managers is no problem on the
    // way to an odd one.
    context.out.warn(&warnings);
    each.outcome()
}

async fn change_role(
    daemon: &Daemon,
    node: &str,
    role: Role,
    args: &RoleArgs,
    warnings: &mut Vec<String>,
    out: &mut Out,
) -> Result<(), Error> {
    let before = daemon.node(node).await?;
    if is_done(&before, role) {
        return out.line(format_args!("node {node} is a {role} already"));
    }
    let is_own = daemon.own_node_id().await?.as_ref() == Some(&before.id);
    // Use the node's id from here on, because `self` and hostnames can change their meaning.
    *warnings = change::make(daemon, &before.id, None, |node| {
        Ok(NodeChange {
            role: Some(role),
            availability: node.availability,
            labels: node.labels.clone(),
            as_written: None,
            system_memory: None,
            public_ips: None,
        })
    })
    .await?;
    // A node that is down becomes a manager at an unknown time.
    if args.detach || (role, before.state) == (Role::Manager, NodeState::Down) {
        return out.line(format_args!("node {node} becomes a {role}"));
    }
    let followed = timeout(
        WAIT_TIMEOUT,
        follow(daemon, node, &before.id, role, is_own, out),
    )
    .await;
    followed.unwrap_or_else(|_elapsed| {
        Err(Error::Failed(format!(
            "node {node} is not a {role} yet: {}; check it with `muster node ls`",
            reason(role)
        )))
    })
}

async fn follow(
    daemon: &Daemon,
    node: &str,
    id: &str,
    role: Role,
    is_own: bool,
    out: &mut Out,
) -> Result<(), Error> {
    let goal = match role {
        Role::Manager => v1::NodeGoal::Manager,
        Role::Worker => v1::NodeGoal::Worker,
    };
    let demotes_own = is_own && role == Role::Worker;
    let mut responses = ResumingStream::new(async |_| {
        let request = v1::WatchNodeRequest {
            node: id.to_owned(),
            goal: goal.into(),
        };
        Ok(daemon.control().watch_node(request).await?.into_inner())
    });
    loop {
        let response = match responses.next(out).await {
            Ok(StreamEvent::Response(response)) => response,
            Ok(StreamEvent::Gone) => return Err(Error::Failed(removed(node))),
            // This host's own manager still forwards calls while it stops, but they already count
            // as a worker's calls.
            Err(error) if demotes_own && error.code() == Some(Code::PermissionDenied) => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            // This host's own daemon has become a worker and rejects calls for managers.
            Err(error) if demotes_own && error.code() == Some(Code::FailedPrecondition) => {
                return out.line(format_args!("node {node} is a worker now"));
            }
            Err(error) => return Err(error),
        };
        let state = response.state();
        let Some(now) = response.node.map(NodeView::try_from).transpose()? else {
            return Err(Error::Failed(removed(node)));
        };
        match state {
            ProgressState::Converged => {
                return out.line(format_args!("node {node} is a {role} now"));
            }
            ProgressState::Stuck => {
                return Err(Error::Failed(format!(
                    "node {node} was changed back to a {} meanwhile",
                    now.role
                )));
            }
            ProgressState::Underway | ProgressState::Waiting | ProgressState::Unspecified
                if (role, now.state) == (Role::Manager, NodeState::Down) =>
            {
                return out.line(format_args!(
                    "node {node} is down; it becomes a {role} once its daemon is up again"
                ));
            }
            ProgressState::Underway | ProgressState::Waiting | ProgressState::Unspecified => {}
        }
    }
}

fn removed(node: &str) -> String {
    format!("node {node} was removed from the cluster meanwhile; check `muster node ls`")
}

fn reason(role: Role) -> &'static str {
    match role {
        Role::Manager => "it has not caught up with the others, or cannot be reached",
        Role::Worker => "the managers have not removed its vote yet",
    }
}

/// Returns true if the node's vote matches the role. The role alone shows only the intended state.
fn is_done(node: &NodeView, role: Role) -> bool {
    let is_so = match node.manager_status() {
        // An unreachable manager still has its vote.
        ManagerStatus::Leader | ManagerStatus::Reachable | ManagerStatus::Unreachable => {
            role == Role::Manager
        }
        ManagerStatus::None => role == Role::Worker,
        ManagerStatus::Learner | ManagerStatus::Leaving => false,
    };
    is_so && node.role == role
}
