//! Responds to the probes that `muster doctor` sends from other nodes, and to the managers' checks for clones.
//!
//! Only members can call it. A connection back to the caller closes after the handshake, and the response
//! shows only whether the caller's own certificate was at that address.

use std::time::Duration;

use muster_ca::{Alpn, ExpectedPeer, IdentityKeeper, PeerIdentity};
use muster_proto::v1::{self, node_doctor_server::NodeDoctor};
use muster_raft::{
    platform::clock::{Clock, WallClock},
    replica::Replica,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::transport::proxy::ManagerProxy;

/// Size of the padding, which fills a packet even with jumbo frames.
pub(crate) const PADDING_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Responder {
    pub(crate) keeper: IdentityKeeper,
    pub(crate) proxy: ManagerProxy,
}

/// Returns the nodes in a manager's copy of the state, managers first.
pub(crate) fn targets(replica: &Replica) -> Vec<v1::ProbeTarget> {
    replica.read(|state| {
        let mut nodes: Vec<_> = state.nodes().collect();
        nodes.sort_by_key(|node| node.raft_id.is_none());
        let target = |node: &muster_types::node::Node| v1::ProbeTarget {
            node_id: node.id.to_string(),
            hostname: (node.description.as_ref())
                .map_or_else(|| node.id.to_string(), |it| it.hostname.clone()),
            address: node.address.clone(),
            down: node.last_seen.is_some(),
        };
        nodes.into_iter().map(target).collect()
    })
}

#[tonic::async_trait]
impl NodeDoctor for Responder {
    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<v1::ProbeResponse>, Status> {
        let caller = request.extensions().get::<PeerIdentity>().copied();
        let caller = caller.ok_or_else(|| Status::unauthenticated("probes are for nodes"))?;
        let request = request.into_inner();
        if request.padding.len() > PADDING_BYTES {
            return Err(Status::invalid_argument(format!(
                "a probe has at most {PADDING_BYTES} bytes of padding"
            )));
        }
        // The dial has a limit of its own.
        let limit = Duration::from_millis(request.timeout_ms.into());
        let expect = ExpectedPeer::Node(caller.node_id);
        let dial = self.keeper.dial(&request.call_back, expect, Alpn::Grpc);
        let called_back =
            !request.call_back.is_empty() && matches!(timeout(limit, dial).await, Ok(Ok(_)));
        let replica = self.proxy.replica().filter(|_| request.list_nodes);
        Ok(Response::new(v1::ProbeResponse {
            time: WallClock.now().millis(),
            called_back,
            nodes: replica.as_ref().map(targets).unwrap_or_default(),
            knows_challenge: Some(muster_agent::challenge::is_own(request.challenge)),
            padding: request.padding,
        }))
    }
}
