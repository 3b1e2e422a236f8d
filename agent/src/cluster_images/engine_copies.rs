//! Copies an image from a node's engine into that node's blobs, which is the reverse of [`super::load`].
//!
//! The leader requests this, so other nodes can run an image that was built or loaded on one node. An image that a
//! registry has is not copied, unless it is pinned by its local id.

use std::{fs::File, io};

use muster_archive::{LocalImage, as_blob};
use muster_proto::v1;
use muster_types::{
    cluster_image::digits, container::ContainerSpec, lock::MutexExt, parse, pin::ImagePin,
};
use tonic::{Code, Status};

use super::{BlobDirectory, NodeImageStore, blobs::chunks, node_error};
use crate::executor::images::{ImageExport, ImageStore};

/// Maximum number of images that are remembered as being in a registry.
const REMEMBERED_IDS_MAX: usize = 4_096;

/// Returns the response for an image that the engine does not have.
fn absent() -> v1::EngineImageCopy {
    v1::EngineImageCopy::default()
}

/// Returns the response for an image that the engine has, and that needs no copy.
fn needs_no_copy() -> v1::EngineImageCopy {
    v1::EngineImageCopy {
        is_present: true,
        ..v1::EngineImageCopy::default()
    }
}

impl NodeImageStore {
    /// Requests, as the leader, that `node` copies an image from its engine. The error is a message for the user.
    pub async fn request_copy(
        &self,
        node: &v1::ImageHolder,
        image: v1::EngineImage,
    ) -> Result<v1::EngineImageCopy, String> {
        let name = &node.name;
        let is_local_id = image.is_local_id;
        let mut client = self.client(node).map_err(|error| error.to_string())?;
        match client.copy_engine_image(image).await {
            Ok(copy) => Ok(copy.into_inner()),
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(status.message().to_owned())
            }
            // An image that is not pinned by a local id is nearly always in a registry, so it is no failure if the
            // node or its engine does not respond.
            Err(_) if !is_local_id => Ok(absent()),
            Err(_) => Err(format!("node {name} or its engine does not respond")),
        }
    }

    /// Handles the request of [`Self::request_copy`] on the node.
    pub(super) async fn copy_from_engine(
        &self,
        image: v1::EngineImage,
    ) -> Result<v1::EngineImageCopy, Status> {
        let v1::EngineImage {
            name,
            pin,
            is_local_id,
        } = image;
        if parse::image(&name).is_err() || pin.as_ref().is_some_and(|pin| digits(pin).is_none()) {
            return Err(Status::invalid_argument("the image is invalid"));
        }
        let pin = match pin {
            Some(id) if is_local_id => Some(ImagePin::LocalId(id)),
            Some(digest) => Some(ImagePin::Digest(digest)),
            None => None,
        };
        let spec = ContainerSpec {
            pin,
            ..ContainerSpec::new(&*name)
        };
        // Simulated containers need no image.
        let Some(store) = self.executor.images() else {
            return Ok(needs_no_copy());
        };
        let held = store.held(&spec).await;
        let Some(id) = held.map_err(|error| Status::unavailable(error.to_string()))? else {
            return Ok(absent());
        };
        // An export needs disk space for a whole archive, so only one runs at a time.
        let _guard = self.lock("export".to_owned()).await;
        if !is_local_id && self.in_registry.locked().contains(&id) {
            return Ok(needs_no_copy());
        }
        let copy = self
            .export(store, spec, is_local_id)
            .await
            .map_err(|error| node_error(&self.hostname, error))?;
        let mut in_registry = self.in_registry.locked();
        if copy.is_present && copy.variants.is_empty() && in_registry.len() < REMEMBERED_IDS_MAX {
            in_registry.insert(id);
        }
        Ok(copy)
    }

    async fn export(
        &self,
        store: &dyn ImageStore,
        spec: ContainerSpec,
        is_local_id: bool,
    ) -> io::Result<v1::EngineImageCopy> {
        let room = self.on_disk(|blobs| blobs.free_bytes()).await?;
        let archive = self
            .on_disk(|blobs| tempfile::tempfile_in(&blobs.0))
            .await?;
        let export = store.export(&spec, archive.try_clone()?, room).await;
        match export.map_err(io::Error::other)? {
            ImageExport::Absent => Ok(absent()),
            ImageExport::InRegistry => Ok(needs_no_copy()),
            ImageExport::Written => {
                self.on_disk(move |blobs| store_blobs(&blobs, archive, &spec.image, is_local_id))
                    .await
            }
        }
    }
}

/// Stores the blobs of an exported archive that this node does not have yet.
fn store_blobs(
    blobs: &BlobDirectory,
    archive: File,
    name: &str,
    is_local_id: bool,
) -> io::Result<v1::EngineImageCopy> {
    let mut image = LocalImage::default();
    image.add(archive, name).map_err(io::Error::other)?;
    // No node can pull an image by its local id, so such an image needs a copy even if a registry has it.
    if image.is_in_registry && !is_local_id {
        return Ok(needs_no_copy());
    }
    let mut size_bytes = 0;
    for (digest, file) in &image.blobs {
        if blobs.open(digest).is_err() {
            let compressed = as_blob(file.open()?)?;
            blobs.store(digest, chunks(compressed))?;
        }
        size_bytes += blobs.size(digest)?;
    }
    Ok(v1::EngineImageCopy {
        is_present: true,
        variants: image.variants.iter().map(Into::into).collect(),
        size_bytes,
    })
}
