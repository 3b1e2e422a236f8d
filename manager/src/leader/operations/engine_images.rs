//! Gives the cluster a copy of each image that only the engines have, so a backup of the state can include it.
//!
//! Any node may come to run a copy. A worker's copy therefore counts only if it has the digest that a manager has
//! pinned.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_core::{
    command::ImageCommand,
    images::{self, EngineImage},
    state::CommandOutcome,
};
use muster_proto::v1;
use muster_raft::replica::Replica;
use muster_types::{
    cluster_image::{ClusterImage, ImageVariant},
    id::NodeId,
    node::Role,
    pin::ImagePin,
    time::Timestamp,
};
use tokio::time::{Instant, timeout_at};

use crate::{
    leader::images::{digest, holders_of},
    preflight::Preflight,
};

/// Maximum number of nodes that are searched for one image.
const NODES_MAX: usize = 16;
/// Maximum time for which the copies hold up one backup. The next one continues with the images that are left.
const COPIES_MAX: Duration = Duration::from_mins(20);

pub(super) struct EngineImageCopier<'a> {
    pub(super) replica: &'a Replica,
    pub(super) host: &'a dyn Preflight,
    pub(super) down: Arc<BTreeSet<NodeId>>,
    pub(super) now: Timestamp,
}

struct SourceNode {
    id: NodeId,
    address: v1::ImageHolder,
    is_manager: bool,
}

impl EngineImageCopier<'_> {
    /// Copies the images. Returns an error message about the first image that a service uses and the backup will
    /// lack.
    pub(super) async fn copy_all(&self) -> Option<String> {
        let deadline = Instant::now() + COPIES_MAX;
        let mut failure = None;
        let mut images = self.replica.read(images::in_engines);
        images.sort_by_key(|image| !image.is_required);
        for image in images {
            let copied = timeout_at(deadline, self.copy(&image)).await;
            let copied = copied.unwrap_or_else(|_| Err("no node has copied it in time".to_owned()));
            if let Err(why) = copied
                && image.is_current
            {
                failure.get_or_insert(format!(
                    "the backup lacks image {0}: {why}; unless a registry has it, run \
                     `muster image push {0}` and deploy again",
                    image.name
                ));
            }
        }
        failure
    }

    /// Returns the managers, and then the workers that have run the image.
    fn sources(&self, image: &EngineImage) -> Vec<SourceNode> {
        let mut sources: Vec<_> = self.replica.read(|state| {
            let up = state.nodes().filter(|node| !self.down.contains(&node.id));
            up.filter_map(|node| {
                let is_manager = node.spec.role == Role::Manager;
                // Without a pin, another node's image of that name is not the service's.
                let is_source = is_manager && image.pin.is_some() || image.nodes.contains(&node.id);
                let address = holders_of(state, is_source.then_some(node.id)).pop()?;
                Some(SourceNode {
                    id: node.id,
                    address,
                    is_manager,
                })
            })
            .collect()
        });
        sources.sort_by_key(|source| !source.is_manager);
        sources.truncate(NODES_MAX);
        sources
    }

    async fn copy(&self, image: &EngineImage) -> Result<(), String> {
        let request = v1::EngineImage {
            name: image.name.clone(),
            pin: image.pin.as_ref().map(ToString::to_string),
            is_local_id: matches!(image.pin, Some(ImagePin::LocalId(_))),
        };
        let mut failure = None;
        for source in self.sources(image) {
            let copied = match self
                .host
                .copy_engine_image(&source.address, request.clone())
                .await
            {
                Ok(copy) if !copy.is_present => continue,
                Ok(copy) if copy.variants.is_empty() => Ok(()),
                Ok(copy) => self.record(image, &source, copy).await,
                Err(error) => Err(error),
            };
            let Err(error) = copied else { return Ok(()) };
            failure.get_or_insert(error);
        }
        match failure {
            Some(error) => Err(error),
            None if image.is_required => Err("no node that is up has it".to_owned()),
            None => Ok(()),
        }
    }

    /// Checks the copy that a node has made, and adds it to the cluster's images.
    async fn record(
        &self,
        image: &EngineImage,
        source: &SourceNode,
        copy: v1::EngineImageCopy,
    ) -> Result<(), String> {
        let mut variants: Vec<_> = copy.variants.into_iter().map(ImageVariant::from).collect();
        variants.sort_by(|left, right| left.platform.cmp(&right.platform));
        let copy = ClusterImage {
            name: image.name_of_copy(),
            digest: digest(&variants),
            variants,
            size_bytes: copy.size_bytes,
            holders: [source.id].into(),
            pushed_at: self.now,
            copy_of: image.pin.as_ref().map(ToString::to_string),
            unused_since: None,
        };
        let node = &source.address.name;
        match &copy.copy_of {
            None => {
                return Err(format!(
                    "node {node} has it, but the service is pinned to no version"
                ));
            }
            Some(pin) if !source.is_manager && *pin != copy.digest => {
                return Err(format!("worker {node} has it, but no manager does"));
            }
            Some(_) => {}
        }
        if !copy.is_valid()
            || self
                .replica
                .read(|state| images::is_contradicted(state, &copy))
        {
            return Err(format!(
                "the copy of node {node} is invalid, or has too many layers"
            ));
        }
        match self.replica.propose(ImageCommand::Push(copy).into()).await {
            Ok(CommandOutcome::Rejected(rejection)) => Err(rejection.to_string()),
            Ok(CommandOutcome::Done { .. } | CommandOutcome::Partly { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}
