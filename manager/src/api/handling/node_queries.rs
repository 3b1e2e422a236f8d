//! Sends one query about containers or images to the engines of all nodes.

use std::time::Duration;

use futures_util::future::join_all;
use muster_core::volumes::node_name;
use muster_proto::v1::{NodeSilence, VolumeResponse, volume_request::Request};
use muster_types::id::NodeId;
use tokio::time::{sleep, timeout};

use crate::handle::Handle;

/// Maximum wait for a node. Its engine may hang.
const RESPONSE_MAX: Duration = Duration::from_secs(10);
/// Delay between two checks for the session of a node.
const SESSION_POLL: Duration = Duration::from_millis(200);

type NodeResponse = Result<VolumeResponse, NodeSilence>;

impl Handle {
    /// Returns each node's name and response.
    pub(in crate::api) async fn query_nodes(
        &self,
        request: &Request,
    ) -> Vec<(String, NodeResponse)> {
        let nodes = self.replica.read(|state| {
            state
                .nodes()
                .map(|node| (node.id, node_name(state, node.id)))
                .collect::<Vec<_>>()
        });
        let queries = nodes.into_iter().map(async |(id, name)| {
            let response = timeout(RESPONSE_MAX, self.query_node(id, request)).await;
            (name, response.unwrap_or(Err(NodeSilence::Unreachable)))
        });
        join_all(queries.into_iter().collect::<Vec<_>>()).await
    }

    /// Waits for a node that is not down. It has no session just after a restart or a change of leader.
    pub(in crate::api) async fn query_node(&self, id: NodeId, request: &Request) -> NodeResponse {
        while !self.leases.down_now().contains(&id) {
            if let Some(session) = self.sessions.volumes_of(id) {
                match session.exchange(request.clone()).await {
                    Ok(response) if response.error.is_none() => return Ok(response),
                    Ok(_) => return Err(NodeSilence::EngineFailed),
                    Err(_closed) => {}
                }
            }
            sleep(SESSION_POLL).await;
        }
        Err(NodeSilence::Unreachable)
    }
}
