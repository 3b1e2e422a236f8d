//! Passes the request of `muster image prune --cluster` on to every node, and reports the outcome of each.

use std::{sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use muster_proto::v1::{self, node_cleanup::Outcome, node_containers_client::NodeContainersClient};
use muster_raft::{
    consensus::Peer,
    names::NodeNames,
    platform::connect::{self, Connect, LONG_PING_MAX},
};
use tokio::time::timeout;

use super::Relay;

/// Maximum number of nodes that clean up at the same time. Each one sends a request to the leader.
const NODES_MAX: usize = 32;
/// Timeout for one node. Its engine may hang.
const CLEANUP_MAX: Duration = Duration::from_secs(10 * 60);

impl Relay {
    pub(super) fn clean_up_nodes(
        &self,
        request: v1::CleanUpRequest,
    ) -> impl Stream<Item = v1::NodeCleanup> + Send + use<> {
        let nodes: Vec<(Peer, String)> = self.handle.replica.read(|state| {
            let names = NodeNames::new(state);
            let nodes = state.nodes().map(|node| {
                let peer = Peer {
                    node_id: node.id,
                    address: node.address.clone(),
                };
                (peer, names.of(node))
            });
            nodes.collect()
        });
        let connect = Arc::clone(&self.connect);
        stream::iter(nodes)
            .map(move |(peer, name)| clean_up(Arc::clone(&connect), peer, name, request))
            .buffer_unordered(NODES_MAX)
    }
}

async fn clean_up(
    connect: Arc<dyn Connect>,
    peer: Peer,
    node_name: String,
    request: v1::CleanUpRequest,
) -> v1::NodeCleanup {
    let mut client = NodeContainersClient::new(connect::channel(&connect, &peer, LONG_PING_MAX));
    let mut report = v1::NodeCleanup {
        node_id: peer.node_id.to_string(),
        node_name,
        ..v1::NodeCleanup::default()
    };
    let outcome = match timeout(CLEANUP_MAX, client.clean_up(request)).await {
        Ok(Ok(removed)) => {
            report.removed = Some(removed.into_inner());
            Outcome::Done
        }
        // Only errors that did not come from the node have a source.
        Ok(Err(error)) if std::error::Error::source(&error).is_some() => Outcome::Unreachable,
        Ok(Err(error)) => {
            error.message().clone_into(&mut report.error);
            Outcome::Failed
        }
        Err(_elapsed) => Outcome::TimedOut,
    };
    report.set_outcome(outcome);
    report
}
