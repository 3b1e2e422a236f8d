//! Removes images from the state, and then their blobs from the nodes.
//!
//! A removal deletes no blob that another image or an unfinished push needs. A blob that cannot be deleted at once is
//! deleted by a later pass of the leader, once it is old.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use muster_core::{
    command::{Command, ImageCommand, PruneScope},
    images::unused,
    state::State,
};
use muster_proto::v1::{self, remove_cluster_images_request::Unused};
use muster_types::{
    cluster_image::{ClusterImage, short_name},
    id::NodeId,
};
use tokio::time::timeout;
use tonic::{Request, Status};

use super::ImageService;
use crate::status;

/// Maximum number of unfinished pushes that are remembered. Most of so many were cut off.
const PUSHES_MAX: usize = 64;
/// Maximum wait for one node.
const RETAIN_MAX: Duration = Duration::from_secs(10);
/// Maximum number of nodes that remove blobs at the same time.
const NODES_MAX: usize = 32;

/// The digests and blobs of the pushes that have begun, oldest first. Their blobs must stay, because a client does
/// not send the layers that the node had when its push began.
#[derive(Debug, Default)]
pub(super) struct OpenPushes(VecDeque<(String, Vec<String>)>);

impl OpenPushes {
    pub(super) fn begin(&mut self, image: &ClusterImage) {
        self.finish(&image.digest);
        if self.0.len() == PUSHES_MAX {
            self.0.pop_front();
        }
        self.0
            .push_back((image.digest.clone(), image.blobs().cloned().collect()));
    }

    pub(super) fn finish(&mut self, digest: &str) {
        self.0.retain(|(open, _)| open != digest);
    }

    fn blobs(&self) -> BTreeSet<&String> {
        self.0.iter().flat_map(|(_, blobs)| blobs).collect()
    }
}

fn blobs(state: &State) -> BTreeSet<&String> {
    state
        .images()
        .iter()
        .flat_map(ClusterImage::blobs)
        .collect()
}

impl ImageService {
    pub(super) async fn remove(
        &self,
        request: Request<v1::RemoveClusterImagesRequest>,
    ) -> Result<v1::RemoveClusterImagesResponse, Status> {
        let context = self.handle.context(&request)?;
        let before = self.handle.state().await?;
        let request = request.into_inner();
        let scope = match request.unused() {
            Unused::None => None,
            Unused::Unnamed => Some(PruneScope::Unnamed),
            Unused::All => Some(PruneScope::All),
        };
        let mut names = request.names;
        if let Some(scope) = scope {
            let kept = unused::pruned(&before, scope);
            let gone = before.images().iter().filter(|image| !kept.contains(image));
            names = gone
                .map(|image| short_name(&image.name).to_owned())
                .collect();
        }
        let mut response = v1::RemoveClusterImagesResponse {
            names: names.clone(),
            freed_bytes: Some(0),
            is_delayed: false,
        };

        if !names.is_empty() {
            let command =
                Command::from(scope.map_or(ImageCommand::Remove { names }, ImageCommand::Prune));
            self.handle.propose(context.first(), command).await?;
            self.free(&before, &mut response).await;
        }
        Ok(response)
    }

    /// Has the nodes remove the blobs that the state `before` needed and the current state does not. Records the
    /// freed bytes in the response, and whether some blobs stay for a later pass.
    async fn free(&self, before: &State, response: &mut v1::RemoveClusterImagesResponse) {
        let handle = &self.handle;
        let pushes = self.pushes.lock().await;
        let Ok(state) = handle.state().await else {
            response.is_delayed = true;
            return;
        };
        let unneeded = &blobs(before) - &blobs(&state);
        let removed: Vec<_> = (&unneeded - &pushes.blobs()).into_iter().cloned().collect();
        // A backup of the state copies images out of the engines, and those may have the same layers.
        let is_backing_up = state
            .operations()
            .newest_first()
            .any(|operation| operation.is_active() && operation.runs_on_leader());
        if removed.is_empty() || is_backing_up {
            response.is_delayed = !unneeded.is_empty();
            return;
        }
        let down = handle.leases.down_now();
        let up = state.nodes().map(|node| node.id);
        let up: Vec<NodeId> = up.filter(|node| !down.contains(node)).collect();
        let freed = stream::iter(up)
            .map(|node| self.retain(&state, node, removed.clone()))
            .buffer_unordered(NODES_MAX);
        let freed: Vec<Option<u64>> = freed.collect().await;
        response.is_delayed =
            removed.len() < unneeded.len() || !down.is_empty() || freed.contains(&None);
        response.freed_bytes = Some(freed.into_iter().flatten().sum());
    }

    /// Has the node remove the blobs that belong to none of the images it holds, if they are old or listed in
    /// `removed`. Returns the freed bytes, or `None` if the node has not reported them.
    pub(super) async fn retain(
        &self,
        state: &State,
        node: NodeId,
        removed: Vec<String>,
    ) -> Option<u64> {
        let held = state
            .images()
            .iter()
            .filter(|image| image.holders.contains(&node));
        let held: BTreeSet<_> = held.flat_map(ClusterImage::blobs).cloned().collect();
        let list = v1::BlobList {
            digests: held.into_iter().collect(),
            sources: Vec::new(),
            removed,
        };
        let mut client = self.client(state, node).ok()?;
        let response = timeout(RETAIN_MAX, client.retain_blobs(list)).await;
        response.ok()?.ok()?.into_inner().freed_bytes
    }

    /// Records which images have become unused, and removes those that have been unused for a long time.
    pub(super) async fn expire(&self) -> Result<(), Status> {
        let handle = &self.handle;
        let state = handle.state().await?;
        let scope = PruneScope::Expired(handle.platform.clock.now());
        if unused::pruned(&state, scope) != state.images() {
            let proposed = handle
                .replica
                .propose(ImageCommand::Prune(scope).into())
                .await;
            proposed.map_err(|error| status::unproposed(&error))?;
        }
        Ok(())
    }
}
