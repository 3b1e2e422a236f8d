//! Copies an image from a node's engine into its blobs. It is the reverse of [`super::load`].

use std::{fs::File, io};

use muster_agent::executor::images::{ImageExport, ImageStore};
use muster_archive::{LocalImage, as_blob};
use muster_proto::v1;
use muster_types::{
    cluster_image::digits, container::ContainerSpec, lock::MutexExt, parse, pin::ImagePin,
};
use tonic::{Code, Status};

use super::{BlobDirectory, NodeImageStore, blobs::chunks, failed};

/// Maximum number of images that are remembered as being in a registry.
const IDS_MAX: usize = 4_096;

fn without_blobs(is_present: bool) -> v1::EngineImageCopy {
    v1::EngineImageCopy {
        is_present,
        ..v1::EngineImageCopy::default()
    }
}

impl NodeImageStore {
    /// The leader's side.
    pub(crate) async fn request_copy(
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
            // Nearly all other images are in a registry, so a node or an engine that is away is no failure.
            Err(_) if !is_local_id => Ok(without_blobs(false)),
            Err(status)
                if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
            {
                Err(format!("the muster of node {name} is too old to copy it"))
            }
            Err(_) => Err(format!("node {name} or its engine does not respond")),
        }
    }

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
        let spec = ContainerSpec {
            pin: pin.map(if is_local_id {
                ImagePin::LocalId
            } else {
                ImagePin::Digest
            }),
            ..ContainerSpec::new(&*name)
        };
        // Simulated containers need no image.
        let Some(store) = self.executor.images() else {
            return Ok(without_blobs(true));
        };
        let held = store.held(&spec).await;
        let Some(id) = held.map_err(|error| Status::unavailable(error.to_string()))? else {
            return Ok(without_blobs(false));
        };
        let _turn = self.turn("export".to_owned()).await;
        if !is_local_id && self.in_registry.locked().contains(&id) {
            return Ok(without_blobs(true));
        }
        let copy = self
            .export(store, spec, is_local_id)
            .await
            .map_err(failed)?;
        let mut in_registry = self.in_registry.locked();
        if copy.is_present && copy.variants.is_empty() && in_registry.len() < IDS_MAX {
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
        let (room, archive) = self
            .on_disk(|blobs| Ok((blobs.free_bytes()?, tempfile::tempfile_in(&blobs.0)?)))
            .await?;
        let export = store.export(&spec, archive.try_clone()?, room).await;
        match export.map_err(io::Error::other)? {
            ImageExport::Absent => Ok(without_blobs(false)),
            ImageExport::InRegistry => Ok(without_blobs(true)),
            ImageExport::Written => {
                self.on_disk(move |blobs| store_blobs(&blobs, archive, &spec.image, is_local_id))
                    .await
            }
        }
    }
}

fn store_blobs(
    blobs: &BlobDirectory,
    archive: File,
    name: &str,
    is_local_id: bool,
) -> io::Result<v1::EngineImageCopy> {
    let mut image = LocalImage::default();
    image.add(archive, name).map_err(io::Error::other)?;
    // No node pulls an image by a local id.
    if image.is_in_registry && !is_local_id {
        return Ok(without_blobs(true));
    }
    let mut size_bytes = 0;
    for (digest, file) in &image.blobs {
        if blobs.open(digest).is_err() {
            blobs.store(digest, chunks(as_blob(file.open()?)?))?;
        }
        size_bytes += blobs.open(digest)?.metadata()?.len();
    }
    Ok(v1::EngineImageCopy {
        is_present: true,
        variants: image.variants.iter().map(Into::into).collect(),
        size_bytes,
    })
}
