//! The services for the cluster's images. Blobs pass through a manager to a node, and from there to the other holders.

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
use muster_types::{
    cluster_image::{ClusterImage, ImageVariant, LAYERS_MAX, VARIANTS_MAX},
    parse, pin,
};
use tokio::{sync::Mutex, time::timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::{RpcResult, Streamed, containers::explained, forward::PassedOn},
    handle::Handle,
    leader::images::{digest, show},
    platform::connect::Connect,
    status,
};

/// Limits of the search for an image, which precedes each deployment.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);
const LOCATE_NODES_MAX: usize = 16;

#[derive(Debug)]
pub struct ImageService {
    handle: Handle,
    connect: Arc<dyn Connect>,
    /// Locked while blobs are removed at once.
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

    /// Returns the image without holders.
    async fn admit(&self, request: &v1::PushRequest) -> Result<(Arc<State>, ClusterImage), Status> {
        let handle = &self.handle;
        let variants = request.variants.iter().cloned().map(ImageVariant::from);
        let mut variants: Vec<_> = variants.collect();
        variants.sort_by(|one, other| one.platform.cmp(&other.platform));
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
                    .any(|one| one.platform.runs_on(&node.os, &node.arch))
            })
        {
            return Err(Status::failed_precondition(format!(
                "image {} is for {}, and no node has that platform; build it with `--platform {}/{}`",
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
        image.holders.insert(
            request
                .get_ref()
                .node_id
                .parse()
                .map_err(|error| status::malformed(&error))?,
        );
        self.pushes.lock().await.begin(&image);
        let copies = self.replicate(&state, &image).await;
        // A fix has to be shipped also while the other nodes are down. They get the image when they return.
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
                    Some(
                        timeout(LOCATE_TIMEOUT, client.identify_images(request))
                            .await
                            .ok()?
                            .ok()?
                            .into_inner()
                            .names,
                    )
                }
            })
            .collect();
        let responses: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
        let locations = request.names.iter().enumerate().map(|(at, name)| {
            let ids: BTreeSet<_> = responses
                .iter()
                .filter_map(|ids| ids.get(at).cloned())
                .collect();
            Location {
                configs: images::named(&state, name)
                    .filter(|image| {
                        image
                            .holders
                            .iter()
                            .any(|node| state.node(*node).is_some() && !down.contains(node))
                    })
                    .iter()
                    .flat_map(|image| &image.variants)
                    .map(|one| one.config.clone())
                    .collect(),
                common_id: (ids.len() <= 1 && !ids.contains("")).then(|| ids.into_iter().collect()),
                has_store: state.operations().has_writable_store(),
            }
        });
        Ok(Response::new(v1::LocateImagesResponse {
            locations: locations.collect(),
        }))
    }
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
        let found = self.handle.replica.read(|state| {
            Some(show(
                state,
                state
                    .images()
                    .iter()
                    .rfind(|image| image.stands_for(&digest))?,
            ))
        });
        // This manager may lag behind, so the node tries the next one.
        found
            .map(Response::new)
            .ok_or_else(|| Status::unavailable(ImageError::NoImage(digest).to_string()))
    }
}
