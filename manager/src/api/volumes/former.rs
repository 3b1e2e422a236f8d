//! Lists and prunes former data: the files that a node keeps after a volume was moved, replaced or removed.
//!
//! Pruning deletes only copies that a move has left behind and that have not changed since. Before that, the volume's
//! node must confirm that it has the current data.

use std::time::Duration;

use futures_util::future::join_all;
use muster_core::{
    cluster::liveness::ClusterView,
    state::{LeftCopy, State},
    volumes::{host_storage, node_name, removal},
};
use muster_proto::v1::{
    self,
    volume_request::{Expire, ListFormer, Request},
};
use muster_types::id::NodeId;
use tokio::time::timeout;
use tonic::Status;

use super::{VolumesApi, chosen_node};
use crate::dispatcher::volume_requests::{confirm_current, expiry};

/// Maximum wait for a node. Its engine may hang.
const RESPONSE_MAX: Duration = Duration::from_secs(10);

impl VolumesApi {
    /// Queries all nodes for the former data of these volumes. An empty list stands for all volumes.
    pub(super) async fn list_former(&self, names: &[String]) -> v1::FormerDataList {
        let nodes: Vec<_> = self.handle.replica.read(|state| {
            let requests = state.nodes().map(|node| {
                let earlier = removal::earlier_copies(state, node.id);
                let request = ListFormer {
                    names: names.to_vec(),
                    earlier_copies: earlier.map(|volume| volume.name.clone()).collect(),
                };
                (
                    node.id,
                    node_name(state, node.id),
                    Request::ListFormer(request),
                )
            });
            requests.collect()
        });
        let queries = nodes.iter().map(async |(node, _, request)| {
            let response = timeout(RESPONSE_MAX, self.handle.query_node(*node, request)).await;
            response.ok()?.ok()
        });
        let responses = join_all(queries.collect::<Vec<_>>()).await;
        let prunable = self.prunable_copies();
        let mut list = v1::FormerDataList::default();
        for ((node, node_name, _), response) in nodes.iter().zip(responses) {
            let Some(response) = response else {
                list.silent_nodes.push(node_name.clone());
                continue;
            };
            for mut item in response.former {
                let is_moved = |copy: &LeftCopy| {
                    copy.node == *node
                        && copy.name == item.volume
                        && Some(copy.marker.generation) == item.moved_generation
                };
                item.is_prunable = item.remaining_ms.is_none() && prunable.iter().any(is_moved);
                item.node_id = node.to_string();
                item.node_name.clone_from(node_name);
                if item.id.is_empty() {
                    item.id = node.to_string();
                }
                list.items.push(item);
            }
        }
        list.items
            .sort_by_key(|item| (item.volume.clone(), item.node_name.clone(), item.since));
        list
    }

    /// Returns the copies that moves have left behind, and whose data also exists elsewhere.
    fn prunable_copies(&self) -> Vec<LeftCopy> {
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        self.handle.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            // The files at a path of the host belong to its user.
            let is_named_volume = |copy: &&LeftCopy| host_storage::of(state, &copy.name).is_none();
            removal::redundant_copies(view)
                .filter(is_named_volume)
                .cloned()
                .collect()
        })
    }

    /// Deletes the unchanged copies of a volume that moves have left on a node.
    pub(super) async fn prune(&self, request: &v1::DeleteVolumeRequest) -> Result<(), Status> {
        let name = &request.name;
        let replica = &self.handle.replica;
        let Some(node) = replica.read(|state| chosen_node(state, &request.node))? else {
            return Err(Status::failed_precondition(format!(
                "`muster volume prune` removes no current data; remove volume {name} by its name with \
                 `muster volume rm {name}`"
            )));
        };
        let node_name = replica.read(|state| node_name(state, node));
        let not_pruned = |why: &str| {
            Status::failed_precondition(format!(
                "the former data of volume {name} stays on node {node_name}: {why}"
            ))
        };
        let confirmed = confirm_current(replica, &self.handle.sessions, name).await;
        confirmed.map_err(|why| {
            not_pruned(&format!(
                "it may be the last copy, because {why}; try again later"
            ))
        })?;
        let mut copies = self.prunable_copies();
        copies.retain(|copy| copy.node == node && copy.name == *name);
        let expire = |copy| Expire {
            is_prune: true,
            ..replica.read(|state| expiry(state, copy))
        };
        let requests: Vec<_> = copies.iter().map(expire).map(Request::Expire).collect();
        if requests.is_empty() {
            return Err(not_pruned(&format!(
                "it may have writes that exist nowhere else; if you do not need them, remove it with \
                 `muster volume rm --former {name}`"
            )));
        }
        let session = self.handle.sessions.volumes_of(node);
        let session = session.ok_or_else(|| not_pruned("that node is down; start the host"))?;
        for request in requests {
            let pruned = session.call(request).await;
            let _ = session.survey(replica, vec![name.clone()], false).await;
            pruned.map_err(|why| not_pruned(&why))?;
        }
        Ok(())
    }
}

/// Rejects a node of the previous release. It deletes removed data at once, instead of keeping it for seven days.
pub(super) fn check_keeps_data(state: &State, node: NodeId) -> Result<(), Status> {
    let description = state.node(node).and_then(|node| node.description.as_ref());
    if description.is_some_and(muster_types::node::NodeDescription::is_previous_release) {
        return Err(Status::failed_precondition(format!(
            "node {} runs a muster that keeps no removed data; upgrade it, or delete the data for good with \
             `muster volume rm --now VOLUME`",
            node_name(state, node)
        )));
    }
    Ok(())
}
