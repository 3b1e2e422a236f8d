//! The services for the images that users push to the cluster.
//!
//! A push has three steps. `BeginPush` chooses the node that receives the blobs. `PutBlob` passes each missing blob
//! through a manager to that node. `FinishPush` has the other holders copy the blobs, and only then adds the image to
//! the state.

mod holders;
mod removal;

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::join_all, stream};
use muster_core::{
    command::{Command, ImageCommand},
    images,
    rejection::ImageError,
    state::State,
    volumes::node_name,
};
use muster_proto::v1::{
    self,
    cluster_images_server::{ClusterImages, ClusterImagesServer},
    image_data_server::{ImageData, ImageDataServer},
    locate_images_response::Location,
};
use muster_raft::platform::connect::Connect;
use muster_types::{
    cluster_image::{ClusterImage, ImageVariant, LAYERS_MAX, VARIANTS_MAX},
    id::NodeId,
    parse, pin,
};
use tokio::{sync::Mutex, time::timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::{RpcResult, Streamed, containers::explained, forward::PassedOn},
    handle::Handle,
    leader::images::{digest, show},
    status,
};

/// Maximum wait for a node in the search for an image, which precedes each deployment.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of nodes that this search queries.
const LOCATE_NODES_MAX: usize = 16;

#[derive(Debug)]
pub struct ImageService {
    handle: Handle,
    connect: Arc<dyn Connect>,
    /// The unfinished pushes. The lock is held while a removal deletes blobs, so no push begins meanwhile.
    pushes: Mutex<removal::OpenPushes>,
}

impl PassedOn for ClusterImagesServer<ImageService> {
    const REQUEST_BYTES_MAX: usize = 256 << 10;
}

impl Handle {
    #[must_use]
    pub fn images(&self, connect: Arc<dyn Connect>) -> Arc<ImageService> {
        let connect = self.platform.slowdown.adapt(connect);
        Arc::new(ImageService {
            handle: self.clone(),
            connect,
            pushes: Mutex::default(),
        })
    }
}

impl ImageService {
    #[must_use]
    pub fn servers(self: Arc<Self>) -> (ClusterImagesServer<Self>, ImageDataServer<Self>) {
        (
            ClusterImagesServer::from_arc(Arc::clone(&self)),
            ImageDataServer::from_arc(self),
        )
    }

    /// Checks the image of a push. Returns the current state, and the image, which has no holders yet.
    async fn admit(&self, request: &v1::PushRequest) -> Result<(Arc<State>, ClusterImage), Status> {
        let handle = &self.handle;
        let variants = request.variants.iter().cloned().map(ImageVariant::from);
        let mut variants: Vec<_> = variants.collect();
        variants.sort_by(|left, right| left.platform.cmp(&right.platform));
        let image = ClusterImage {
            name: pin::full_tag(&request.name),
            digest: digest(&variants),
            variants,
            size_bytes: 0,
            holders: BTreeSet::new(),
            pushed_at: handle.platform.clock.now(),
            copy_of: None,
            unused_since: None,
        };
        let state = handle.state().await?;
        let reference = parse::image(&request.name).map_err(|error| status::malformed(&error))?;
        if reference.digest.is_some()
            || !image.is_valid()
            || images::is_contradicted(&state, &image)
        {
            return Err(Status::invalid_argument(format!(
                "the image is invalid; push one by its tag, with up to {VARIANTS_MAX} platforms of {LAYERS_MAX} layers"
            )));
        }
        let nodes: Vec<_> = state
            .nodes()
            .filter_map(|node| node.description.as_ref())
            .collect();
        if let Some(first) = nodes.first()
            && !nodes.iter().any(|node| {
                image
                    .variants
                    .iter()
                    .any(|variant| variant.platform.runs_on(&node.os, &node.arch))
            })
        {
            return Err(Status::failed_precondition(format!(
                "image {} is for {}, and no node has that platform; build it with `docker build --platform {}/{}`",
                request.name,
                image.variants[0].platform,
                first.os,
                muster_types::placement::go_architecture(&first.arch)
            )));
        }
        Ok((state, image))
    }
}

#[tonic::async_trait]
impl ClusterImages for ImageService {
    async fn begin_push(
        &self,
        request: Request<v1::PushRequest>,
    ) -> RpcResult<v1::BeginPushResponse> {
        let (state, image) = self.admit(request.get_ref()).await?;
        self.pushes.lock().await.begin(&image);
        self.choose_receiver(&state, &image)
            .await
            .map(Response::new)
    }

    async fn finish_push(&self, request: Request<v1::PushRequest>) -> RpcResult<v1::ClusterImage> {
        let context = self.handle.context(&request)?;
        let (state, mut image) = self.admit(request.get_ref()).await?;
        let receiver = request
            .get_ref()
            .node_id
            .parse()
            .map_err(|error| status::malformed(&error))?;
        image.holders.insert(receiver);
        self.pushes.lock().await.begin(&image);
        let copies = self.replicate(&state, &image).await;
        // A push needs two copies, or one if only one node is up. The other nodes get the image when they return.
        let down = self.handle.leases.down_now();
        let up = state.nodes().filter(|node| !down.contains(&node.id));
        if copies.holders.len() < up.count().clamp(1, 2) {
            let why = copies.failures.into_values().next();
            let why = why.unwrap_or_else(|| "a node has gone down; try again".to_owned());
            return Err(Status::failed_precondition(format!(
                "too few nodes have stored the image: {why}"
            )));
        }
        image.holders = copies.holders;
        image.size_bytes = copies.size_bytes;
        let shown = show(&state, &image);
        let command = Command::from(ImageCommand::Push(image));
        self.handle.propose(context.first(), command).await?;
        self.pushes.lock().await.finish(&shown.digest);
        Ok(Response::new(shown))
    }

    async fn list_cluster_images(
        &self,
        _: Request<v1::ImageNames>,
    ) -> RpcResult<v1::ListClusterImagesResponse> {
        self.handle
            .read(|state| {
                let users = images::users(state);
                let images = state.images().iter().rev().map(|image| v1::ClusterImage {
                    services: users
                        .get(image.digest.as_str())
                        .into_iter()
                        .flatten()
                        .map(|name| (*name).to_owned())
                        .collect(),
                    ..show(state, image)
                });
                v1::ListClusterImagesResponse {
                    images: images.collect(),
                }
            })
            .await
    }

    async fn remove_cluster_images(
        &self,
        request: Request<v1::RemoveClusterImagesRequest>,
    ) -> RpcResult<v1::RemoveClusterImagesResponse> {
        self.remove(request).await.map(Response::new)
    }

    async fn locate_images(
        &self,
        request: Request<v1::ImageNames>,
    ) -> RpcResult<v1::LocateImagesResponse> {
        let request = request.into_inner();
        let state = self.handle.state().await?;
        let down = self.handle.leases.down_now();
        let nodes = state
            .nodes()
            .filter(|node| !down.contains(&node.id))
            .take(LOCATE_NODES_MAX);
        let queries: Vec<_> = nodes
            .filter_map(|node| self.client(&state, node.id).ok())
            .map(|mut client| {
                let request = request.clone();
                async move {
                    let response = timeout(LOCATE_TIMEOUT, client.identify_images(request)).await;
                    Some(response.ok()?.ok()?.into_inner().names)
                }
            })
            .collect();
        let responses: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
        let locations = request.names.iter().enumerate().map(|(index, name)| {
            let ids: BTreeSet<_> = responses
                .iter()
                .filter_map(|ids| ids.get(index).cloned())
                .collect();
            Location {
                configs: available_configs(&state, &down, name),
                common_id: (ids.len() <= 1 && !ids.contains("")).then(|| ids.into_iter().collect()),
                has_store: state.operations().has_writable_store(),
            }
        });
        Ok(Response::new(v1::LocateImagesResponse {
            locations: locations.collect(),
        }))
    }
}

/// Returns the config digest of each variant of a pushed image. The list is empty unless one of its holders is up.
fn available_configs(state: &State, down: &BTreeSet<NodeId>, name: &str) -> Vec<String> {
    let Some(image) = images::named(state, name) else {
        return Vec::new();
    };
    let is_up = |node: &NodeId| state.node(*node).is_some() && !down.contains(node);
    if !image.holders.iter().any(is_up) {
        return Vec::new();
    }
    image
        .variants
        .iter()
        .map(|variant| variant.config.clone())
        .collect()
}

#[tonic::async_trait]
impl ImageData for ImageService {
    type PutBlobStream = Streamed<v1::BlobStatus>;

    async fn put_blob(
        &self,
        request: Request<Streaming<v1::BlobChunk>>,
    ) -> RpcResult<Self::PutBlobStream> {
        let handle = &self.handle;
        let mut chunks = request.into_inner();
        let place = handle.streams.admit()?;
        let first = chunks.message().await?.unwrap_or_default();
        let node = first
            .node_id
            .parse()
            .map_err(|error| status::malformed(&error))?;
        let (client, name) = handle
            .replica
            .read(|state| (self.client(state, node), node_name(state, node)));
        // A broken connection truncates the blob, and the node discards it.
        let rest = chunks.scan((), |(), chunk| ready(chunk.ok()));
        let mut client = client?;
        let chunks = stream::iter([first]).chain(rest);
        let stored = async move {
            let _place = place;
            client
                .put_blob(chunks)
                .await
                .map(Response::into_inner)
                .map_err(|error| explained(&name, &error))
        };
        Ok(Response::new(Box::pin(stream::once(stored))))
    }

    async fn find_image(&self, request: Request<v1::BlobRequest>) -> RpcResult<v1::ClusterImage> {
        let digest = request.into_inner().digest;
        let shown = self.handle.replica.read(|state| {
            let image = state
                .images()
                .iter()
                .rfind(|image| image.stands_for(&digest))?;
            Some(show(state, image))
        });
        // This manager may lag behind, so the node tries the next one.
        shown
            .map(Response::new)
            .ok_or_else(|| Status::unavailable(ImageError::NoImage(digest).to_string()))
    }
}
