//! The gRPC service `Images`, through which the command line and Docker's API work with the images of this host's
//! engine. It also works on a host that is in no cluster.
//!
//! Loading, pulling and pruning respond with a stream, whose last message is the result. The work is cancelled when
//! its caller disconnects.

mod archive;
mod name;

use std::{fmt::Display, path::Path, pin::Pin, sync::Arc};

use futures_util::Stream;
use muster_agent::executor::{
    Executor, ExecutorError,
    images::{ImageStore, ImageSummary},
};
use muster_proto::v1::{self, images_server::Images};
use muster_types::{
    parse,
    pin::ResolveError,
    registry::{CredentialsError, Registry, RegistryCredentials, RegistrySecret},
    validate,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub(crate) use self::name::resolve;
use crate::{engine::EngineKind, host::Host};

/// Maximum number of status messages that wait for a slow caller. Later ones are dropped.
const PROGRESS_MESSAGES_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Service {
    host: Arc<Host>,
}

/// This host's engine. [`Service::engine`] has checked that it has images, which a simulated engine does not.
struct Engine {
    kind: EngineKind,
    executor: Arc<dyn Executor>,
}

impl Engine {
    fn images(&self) -> Result<&dyn ImageStore, Status> {
        self.executor.images().ok_or_else(|| {
            Status::failed_precondition(
                "this host simulates its containers and has no images; start its daemon with \
                 another --engine",
            )
        })
    }
}

impl Service {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        Self { host }
    }

    async fn engine(&self) -> Result<Engine, Status> {
        let view = self.host.engine().await.map_err(engine_status)?;
        let engine = Engine {
            kind: view.kind,
            executor: view.executor.map_err(engine_status)?,
        };
        engine.images()?;
        Ok(engine)
    }

    /// Returns the credentials for an image: those of the request, or else the cluster's.
    fn credentials(
        &self,
        image: &str,
        from_request: Option<v1::Login>,
    ) -> Result<Option<RegistryCredentials>, Status> {
        match from_request {
            Some(credentials) => RegistryCredentials::try_from(credentials)
                .map(Some)
                .map_err(invalid_argument),
            None => {
                let credentials = self.host.credentials_for(image);
                credentials.map_err(|error| Status::internal(format!("{error:#}")))
            }
        }
    }
}

/// Converts the reason why this host has no usable engine.
fn engine_status(error: impl Display) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}

fn invalid_argument(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Converts an error of the engine. `name` is the image that the request was about, or empty if there is none.
fn image_status(name: &str, error: ExecutorError) -> Status {
    match error {
        ExecutorError::Gone => Status::not_found(format!(
            "this host has no image {name}; `muster image ls` lists them"
        )),
        ExecutorError::Rejected(_) | ExecutorError::Unavailable(_) | ExecutorError::Failed(_) => {
            Status::failed_precondition(error.to_string())
        }
    }
}

/// Converts the error of a pull. `lacks_credentials` means that this node is a worker, which does not have the
/// cluster's credentials, and that the request had none either.
fn pull_status(image: &str, error: ExecutorError, lacks_credentials: bool) -> Status {
    match error {
        ExecutorError::Rejected(reason) if lacks_credentials => {
            Status::failed_precondition(format!(
                "{reason}; this node is a worker and pulls here without the cluster's credentials, so add \
                 --with-registry-auth if the image is private"
            ))
        }
        error => image_status(image, error),
    }
}

/// Converts the reason why a registry has not described `image`.
fn describe_status(image: &str, error: ResolveError) -> Status {
    let registry = Registry::of_image(image);
    match error {
        ResolveError::Missing(reason) => Status::not_found(format!(
            "{registry} has no image {image} ({reason}); check the name, or push the image"
        )),
        ResolveError::Denied(reason) => Status::permission_denied(format!(
            "{registry} denies access to {image} ({reason}); log in there, and check the name"
        )),
        ResolveError::Unreachable(reason) | ResolveError::Unknown(reason) => {
            Status::unavailable(format!("{registry} does not describe {image}: {reason}"))
        }
    }
}

/// Converts an image to its message.
pub(crate) fn shown(image: ImageSummary) -> v1::Image {
    v1::Image {
        id: image.id,
        tags: image.tags,
        digests: image.digests,
        size_bytes: image.size_bytes,
        created_at: image.created_ms,
        used: image.is_used,
    }
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
type RpcResult<T> = Result<Response<T>, Status>;

/// Runs `work` to completion, or until the caller disconnects. `work` gets the sender for its progress messages, and
/// its result is the last response.
fn response_stream<T, W>(
    work: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> W,
) -> ResponseStream<T>
where
    T: Send + 'static,
    W: Future<Output = Result<T, Status>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(PROGRESS_MESSAGES_MAX);
    let work = work(sender.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            result = work => drop(sender.send(result).await),
        }
    });
    Box::pin(ReceiverStream::new(receiver))
}

#[tonic::async_trait]
impl Images for Service {
    type LoadStream = ResponseStream<v1::LoadImagesResponse>;
    type PullStream = ResponseStream<v1::PullImageResponse>;
    type PruneStream = ResponseStream<v1::PruneImagesResponse>;

    async fn list(&self, _: Request<v1::ListImagesRequest>) -> RpcResult<v1::ListImagesResponse> {
        let engine = self.engine().await?;
        let images = engine.images()?.images().await;
        let images = images.map_err(|error| image_status("", error))?;
        Ok(Response::new(v1::ListImagesResponse {
            images: images.into_iter().map(shown).collect(),
        }))
    }

    async fn load(
        &self,
        request: Request<Streaming<v1::LoadImagesRequest>>,
    ) -> RpcResult<Self::LoadStream> {
        use v1::load_images_response::Message;
        let response = |message| v1::LoadImagesResponse {
            message: Some(message),
        };
        let engine = self.engine().await?;
        let dir = self.host.settings().data_dir.clone();
        let messages = request.into_inner();
        Ok(Response::new(response_stream(move |sender| async move {
            let archive = archive::receive(messages, Path::new(&dir), engine.kind).await?;
            let progress = |text| drop(sender.try_send(Ok(response(Message::Progress(text)))));
            let names = engine.images()?.load(archive, &progress).await;
            let names = names.map_err(|error| image_status("", error))?;
            Ok(response(Message::Loaded(v1::LoadedImages { names })))
        })))
    }

    async fn pull(&self, request: Request<v1::PullImageRequest>) -> RpcResult<Self::PullStream> {
        use v1::pull_image_response::Message;
        let response = |message| v1::PullImageResponse {
            message: Some(message),
        };
        let request = request.into_inner();
        parse::image(&request.image).map_err(invalid_argument)?;
        let engine = self.engine().await?;
        let credentials = self.credentials(&request.image, request.login.clone())?;
        let lacks_credentials = credentials.is_none() && self.host.is_worker();
        Ok(Response::new(response_stream(move |sender| async move {
            let progress = |text| drop(sender.try_send(Ok(response(Message::Progress(text)))));
            let id = engine
                .images()?
                .pull(&request.image, credentials.as_ref(), &progress)
                .await;
            let id = id.map_err(|error| pull_status(&request.image, error, lacks_credentials))?;
            Ok(response(Message::Id(id)))
        })))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> RpcResult<v1::RemoveImageResponse> {
        let v1::RemoveImageRequest { image } = request.into_inner();
        let engine = self.engine().await?;
        let name = name::resolve(engine.images()?, &image).await?;
        let removed = engine.images()?.remove(&name).await;
        let removed = removed.map_err(|error| image_status(&image, error))?;
        Ok(Response::new(v1::RemoveImageResponse { removed }))
    }

    async fn prune(
        &self,
        request: Request<v1::PruneImagesRequest>,
    ) -> RpcResult<Self::PruneStream> {
        let v1::PruneImagesRequest { all } = request.into_inner();
        let engine = self.engine().await?;
        Ok(Response::new(response_stream(move |_sender| async move {
            let pruned = engine.images()?.prune(all).await;
            let pruned = pruned.map_err(|error| image_status("", error))?;
            Ok(v1::PruneImagesResponse {
                images: pruned.images,
                bytes: pruned.bytes,
            })
        })))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeImageRequest>,
    ) -> RpcResult<v1::DescribeImageResponse> {
        let v1::DescribeImageRequest {
            image,
            login: credentials,
        } = request.into_inner();
        parse::image(&image).map_err(invalid_argument)?;
        let engine = self.engine().await?;
        let credentials = self.credentials(&image, credentials)?;
        let description = engine
            .images()?
            .describe(&image, credentials.as_ref())
            .await;
        let description = description.map_err(|error| describe_status(&image, error))?;
        let platforms = description.platforms.into_iter();
        let platforms = platforms.map(|platform| v1::ImagePlatform {
            os: platform.os,
            architecture: platform.architecture,
            variant: platform.variant,
        });
        Ok(Response::new(v1::DescribeImageResponse {
            digest: description.digest,
            media_type: description.media_type,
            size_bytes: description.size_bytes,
            platforms: platforms.collect(),
        }))
    }

    async fn check_login(
        &self,
        request: Request<v1::CheckLoginRequest>,
    ) -> RpcResult<v1::CheckLoginResponse> {
        let Some(login) = request.into_inner().login else {
            return Err(invalid_argument(
                "the request has no credentials; send them",
            ));
        };
        let credentials = RegistryCredentials::try_from(login).map_err(invalid_argument)?;
        validate::credentials(&credentials).map_err(invalid_argument)?;
        // This needs no images, so it does not use `Self::engine`.
        let view = self.host.engine().await.map_err(engine_status)?;
        let executor = view.executor.map_err(engine_status)?;
        match executor.check_login(&credentials).await {
            Ok(issued) => {
                let issued = issued.map(RegistrySecret::IdentityToken);
                Ok(Response::new(v1::CheckLoginResponse {
                    issued: issued.as_ref().map(Into::into),
                }))
            }
            Err(CredentialsError::Rejected(reason)) => Err(Status::unauthenticated(reason)),
            Err(CredentialsError::Unknown(reason)) => Err(Status::unavailable(format!(
                "{} cannot be queried about the credentials: {reason}",
                credentials.registry
            ))),
        }
    }
}
