//! Copies pushed images to their holders, which are the nodes that keep an image's blobs for the others.
//!
//! A push calls this once. The leader also repeats it for all images whenever the set of running nodes changes, and
//! at an interval. A holder that is down stays in the state until enough other nodes have a copy. A needed image that
//! no node holds is restored from a backup store.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use muster_ca::backup_stores;
use muster_core::{
    command::ImageCommand,
    images::{self, HOLDERS},
    state::State,
    volumes::node_name,
};
use muster_proto::v1::{self, node_images_client::NodeImagesClient, volume_job::Action};
use muster_raft::platform::{
    Peer,
    connect::{self, LONG_PING_MAX},
};
use muster_types::{cluster_image::ClusterImage, id::NodeId};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, transport::Channel};

use super::ImageService;
use crate::{
    api::{containers::explained, handling::lookup},
    leader::images::{holders_of, show},
};

/// Interval between two checks for a change of the nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between two passes over the images while the nodes do not change.
const PASS_INTERVAL: Duration = Duration::from_secs(300);
const COPY_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Maximum number of nodes that are tried for one image.
const ATTEMPTS_MAX: usize = 3 * HOLDERS;
/// The search for the receiver of a push stops at the first node with this much free space.
const AMPLE_FREE_BYTES: u64 = 2 << 30;

#[derive(Default)]
pub(super) struct ImageCopies {
    pub(super) holders: BTreeSet<NodeId>,
    pub(super) size_bytes: u64,
    pub(super) failures: BTreeMap<NodeId, String>,
}

impl ImageService {
    pub(super) fn client(
        &self,
        state: &State,
        node_id: NodeId,
    ) -> Result<NodeImagesClient<Channel>, Status> {
        let peer = Peer {
            node_id,
            address: lookup::member(state, node_id)?.address.clone(),
        };
        Ok(NodeImagesClient::new(connect::channel(
            &self.connect,
            &peer,
            LONG_PING_MAX,
        )))
    }

    /// Has the node fetch the image's blobs from every node that holds one of them.
    async fn copy(
        &self,
        state: &State,
        image: &ClusterImage,
        node: NodeId,
    ) -> Result<v1::BlobStatus, Status> {
        let blobs: BTreeSet<_> = image.blobs().collect();
        let down = self.handle.leases.down_now();
        let related = state
            .images()
            .iter()
            .filter(|other| other.blobs().any(|blob| blobs.contains(blob)));
        let sources: BTreeSet<_> = related
            .chain([image])
            .flat_map(|related_image| &related_image.holders)
            .copied()
            .filter(|source| *source != node && !down.contains(source))
            .collect();
        let request = v1::BlobList {
            digests: blobs.into_iter().cloned().collect(),
            sources: holders_of(state, sources),
            removed: Vec::new(),
        };
        let response = timeout(COPY_TIMEOUT, self.client(state, node)?.copy_blobs(request)).await;
        let response = response.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(
                "a node has not copied the image in time; try again",
            ))
        });
        Ok(response
            .map_err(|error| explained(&node_name(state, node), &error))?
            .into_inner())
    }

    fn candidates(
        &self,
        state: &State,
        image: &ClusterImage,
    ) -> std::iter::Take<std::vec::IntoIter<NodeId>> {
        images::candidates(state, &self.handle.leases.down_now(), image)
            .into_iter()
            .take(ATTEMPTS_MAX)
    }

    /// Chooses the node that receives a push, and returns it with the blobs that it lacks.
    pub(super) async fn choose_receiver(
        &self,
        state: &State,
        image: &ClusterImage,
    ) -> Result<v1::BeginPushResponse, Status> {
        let mut best = Err(Status::unavailable("no node is up; see `muster status`"));
        let mut most_free_bytes = 0;
        for node in self.candidates(state, image) {
            match self.copy(state, image, node).await {
                Ok(status) if status.free_bytes >= most_free_bytes => {
                    most_free_bytes = status.free_bytes;
                    best = Ok(v1::BeginPushResponse {
                        node_id: node.to_string(),
                        missing: status.missing,
                    });
                }
                Ok(_) => {}
                Err(error) => best = best.or(Err(error)),
            }
            if most_free_bytes >= AMPLE_FREE_BYTES {
                break;
            }
        }
        best
    }

    /// Has the candidates copy the image until [`HOLDERS`] of them have it, or none is left.
    pub(super) async fn replicate(&self, state: &State, image: &ClusterImage) -> ImageCopies {
        let mut candidates = self.candidates(state, image);
        let mut copies = ImageCopies::default();
        loop {
            let nodes: Vec<_> = candidates
                .by_ref()
                .take(HOLDERS - copies.holders.len())
                .collect();
            if nodes.is_empty() {
                return copies;
            }
            let results = join_all(
                nodes
                    .iter()
                    .map(|node| self.copy(state, image, *node))
                    .collect::<Vec<_>>(),
            )
            .await;
            for (node, result) in nodes.into_iter().zip(results) {
                match result {
                    Ok(status) if status.missing.is_empty() => {
                        copies.holders.insert(node);
                        copies.size_bytes = status.size_bytes;
                    }
                    Ok(status) => _ = copies.failures.insert(node, status.error),
                    Err(error) => _ = copies.failures.insert(node, error.message().to_owned()),
                }
            }
        }
    }

    /// Repairs the copies of all images for as long as this manager runs. It does nothing while the manager does not
    /// lead.
    pub fn keep_copies(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(self.repair_copies_forever())
    }

    async fn repair_copies_forever(&self) -> Infallible {
        let handle = &self.handle;
        let mut last_pass = None::<(BTreeSet<NodeId>, Instant)>;
        loop {
            sleep(CHECK_INTERVAL).await;
            if handle.replica.leading().is_none() {
                last_pass = None;
                continue;
            }
            let down = handle.leases.down_now();
            let up: BTreeSet<_> = handle.replica.read(|state| {
                state
                    .nodes()
                    .map(|node| node.id)
                    .filter(|id| !down.contains(id))
                    .collect()
            });
            if last_pass
                .as_ref()
                .is_none_or(|(nodes, next_pass_at)| *nodes != up || Instant::now() >= *next_pass_at)
            {
                match self.repair(&up).await {
                    Ok(delay) => last_pass = Some((up, Instant::now() + delay)),
                    Err(error) => tracing::debug!(
                        "the copies of images were not checked: {}",
                        error.message()
                    ),
                }
            }
        }
    }

    /// Brings the images that services need, and that no node holds, from the backup stores to the
    /// leader's host. Returns whether that has happened.
    async fn restore_lost(&self, state: &State, lost: &BTreeSet<&str>) -> bool {
        let config = &self.handle.config;
        let lost = images::needed(state)
            .into_iter()
            .filter(|image| lost.contains(image.digest.as_str()));
        let images: Vec<_> = lost.map(|image| show(state, image)).collect();
        if images.is_empty() {
            return false;
        }
        for store in state.operations().stores.values() {
            let job = v1::VolumeJob {
                action: Action::RestoreImages.into(),
                repository: backup_stores::repository(
                    state,
                    &config.cluster_key,
                    store,
                    None,
                    None,
                )
                .ok(),
                images: images.clone(),
                ..v1::VolumeJob::default()
            };
            let status = config.preflight.access_store(job, Vec::new()).await;
            if status.error.is_empty() {
                return true;
            }
            tracing::warn!(
                store = store.name,
                "lost images were not restored: {}",
                status.error
            );
        }
        false
    }

    /// Makes one pass: expires unused images, replaces missing copies, and has the nodes remove the blobs that they
    /// no longer need. Returns the time until the next pass.
    async fn repair(&self, up: &BTreeSet<NodeId>) -> Result<Duration, Status> {
        let mut delay = PASS_INTERVAL;
        self.expire().await?;
        let handle = &self.handle;
        let state = self.handle.state().await?;
        let mut lost = BTreeSet::new();
        for image in state.images().iter().rev() {
            let copies = self.replicate(&state, image).await;
            if copies.holders.is_empty() {
                lost.insert(image.digest.as_str());
            }
            // A holder that is away keeps its copy until enough others have one.
            let removed = if copies.holders.len() == HOLDERS {
                &image.holders - &copies.holders
            } else {
                BTreeSet::new()
            };
            let added = &copies.holders - &image.holders;
            for (node, why) in copies.failures {
                delay = 2 * CHECK_INTERVAL;
                tracing::warn!(image = image.name, %node, "a node has no copy of an image: {why}");
            }
            if !added.is_empty() || !removed.is_empty() {
                let command = ImageCommand::ChangeHolders {
                    digest: image.digest.clone(),
                    added,
                    removed,
                };
                handle
                    .replica
                    .propose(command.into())
                    .await
                    .map_err(|error| crate::status::unproposed(&error))?;
            }
        }
        if self.restore_lost(&state, &lost).await {
            delay = Duration::ZERO;
        }
        for node in up {
            // A deposed leader gets no state, so it removes nothing.
            let state = handle.state().await?;
            self.retain(&state, *node, Vec::new()).await;
        }
        Ok(delay)
    }
}
