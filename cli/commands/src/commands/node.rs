//! `muster node …`.

pub mod change;
mod drain;
pub mod inspect;
pub mod ls;
pub mod ps;
pub mod rm;
pub mod role;
pub mod update;

use clap::Subcommand;
use muster_proto::v1;
use muster_types::{node::NodeState, time::Timestamp};

use crate::{
    connect::Daemon, context::Context, error::Error, format::text::ago, response, view::NodeView,
};

/// Stands for the node whose daemon handles the request, in place of its id.
const SELF: &str = "self";

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Demote(role::DemoteArgs),
    Inspect(inspect::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    Promote(role::PromoteArgs),
    Ps(ps::Args),
    #[command(visible_alias = "remove")]
    Rm(rm::Args),
    Update(update::Args),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Demote(args) => role::demote(args, context).await,
        Command::Inspect(args) => inspect::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
        Command::Promote(args) => role::promote(args, context).await,
        Command::Ps(args) => ps::run(args, context).await,
        Command::Rm(args) => rm::run(args, context).await,
        Command::Update(args) => update::run(args, context).await,
    }
}

/// Describes when the node was last seen by a leader. The time is unknown if the node was already down
/// when the present leader was elected, and no leader has recorded it.
fn last_seen(node: &NodeView, now: Timestamp) -> String {
    match (node.last_seen, node.state) {
        (Some(at), _) => ago(at, now),
        (None, NodeState::Down) => "before the leader changed".to_owned(),
        (None, NodeState::Ready | NodeState::Unknown) => String::new(),
    }
}

impl Daemon {
    /// Finds a node by its hostname, address, id, a prefix of its id, or `self`.
    pub async fn node(&self, node: &str) -> Result<NodeView, Error> {
        let requested = if node == SELF {
            self.own_node_id().await?
        } else {
            Some(node.to_owned())
        };
        let requested = requested.ok_or_else(|| {
            Error::Failed(
                "the daemon's host is in no cluster, so there is no node self; `muster info` shows its state"
                    .to_owned(),
            )
        })?;
        let response = self
            .control()
            .get_node(v1::GetNodeRequest { node: requested })
            .await?
            .into_inner();
        response
            .node
            .ok_or_else(|| response::missing("the node"))?
            .try_into()
    }

    /// Returns `None` if this host is in no cluster.
    pub async fn own_node_id(&self) -> Result<Option<String>, Error> {
        let response = self
            .local()
            .info(v1::InfoRequest::default())
            .await?
            .into_inner();
        Ok(response.membership.map(|membership| membership.node_id))
    }
}
