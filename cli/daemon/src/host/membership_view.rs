//! Parts of this host's membership that others need: the renewal of certificates, and requests about
//! containers.

use anyhow::Context;
use muster_ca::Credentials;
use muster_raft::consensus::peer_authorization::Dismissal;
use muster_types::{node::NodeOrders, version::RaftId};
use tokio::sync::watch;

use super::Host;
use crate::{
    identity::record::Record, member::containers::Containers, transport::managers::Managers,
};

/// Snapshot of the membership for one decision.
#[derive(Debug)]
pub(crate) struct MembershipView {
    pub(crate) record: Record,
    pub(crate) credentials: Credentials,
    pub(crate) managers: Managers,
    pub(crate) orders: watch::Receiver<Option<NodeOrders>>,
    /// Raft id of the manager that runs here, unless the other managers have removed it.
    pub(crate) serving: Option<RaftId>,
    /// Notifies when the other managers remove this node's manager.
    pub(crate) dismissed: Option<watch::Receiver<Option<Dismissal>>>,
    /// Newest log format that this node's muster reads, as recorded by the cluster. Only on
    /// managers.
    pub(crate) log_format: Option<u16>,
}

impl Host {
    /// Returns the containers of this host that users connect to networks.
    pub(crate) async fn containers(&self) -> anyhow::Result<Containers> {
        let slot = self.member.lock().await;
        let member = slot.as_ref().context(
            "this host is in no cluster; join one with `muster join --token TOKEN HOST:PORT`, or start one with \
             `muster init`",
        )?;
        Ok(member.containers().clone())
    }

    /// Stops the node's tasks. The membership stays unlocked meanwhile, so the daemon can still stop.
    pub(crate) async fn prepare_shutdown(&self) -> anyhow::Result<muster_agent::ShutdownResult> {
        let agent = (self.member.lock().await.as_ref()).map(|member| member.agent().clone());
        let agent = agent.context("this host is in no cluster, or its manager is locked")?;
        Ok(agent.prepare_shutdown().await)
    }
}
