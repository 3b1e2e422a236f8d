//! The Images service: images of this host's engine. It also works on a host that is in no cluster.
//!
//! Work stops when its caller disconnects.

mod archive;
mod name;

use std::{path::Path, pin::Pin, sync::Arc};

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
const PROGRESS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Service {
    host: Arc<Host>,
}

/// The engine, which is known to have images.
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
        let view = self.host.engine().await;
        let engine = view.and_then(|view| {
            Ok(Engine {
                kind: view.kind,
                executor: view.executor?,
            })
        });
        let engine = engine.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        engine.images()?;
        Ok(engine)
    }

    /// Returns the credentials for an image: those of the request, or else the cluster's.
    fn credentials(
        &self,
        image: &str,
        given: Option<v1::Login>,
    ) -> Result<Option<RegistryCredentials>, Status> {
        match given {
            Some(credentials) => {
                let credentials = RegistryCredentials::try_from(credentials);
                credentials
                    .map(Some)
                    .map_err(|error| Status::invalid_argument(error.to_string()))
            }
            None => {
                let credentials = self.host.credentials_for(image);
                credentials.map_err(|error| Status::internal(format!("{error:#}")))
            }
        }
    }
}

/// Converts an error about the image `name`.
fn rejected(name: &str, error: ExecutorError) -> Status {
    match error {
        ExecutorError::Gone => Status::not_found(format!(
            "this host has no image {name}; `muster image ls` lists them"
        )),
        ExecutorError::Rejected(_) | ExecutorError::Unavailable(_) | ExecutorError::Failed(_) => {
            Status::failed_precondition(error.to_string())
        }
    }
}

/// Converts the rejection of a registry to describe `image`.
fn undescribed(image: &str, why: ResolveError) -> Status {
    let registry = Registry::of_image(image);
    match why {
        ResolveError::Missing(said) => Status::not_found(format!(
            "{registry} has no image {image} ({said}); check the name, or push the image"
        )),
        ResolveError::Denied(said) => Status::permission_denied(format!(
            "{registry} denies access to {image} ({said}); log in there, and check the name"
        )),
        ResolveError::Unreachable(said) | ResolveError::Unknown(said) => {
            Status::unavailable(format!("{registry} does not describe {image}: {said}"))
        }
    }
}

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

/// Runs `work` to completion, or until the caller disconnects. Its result is the last response.
fn response_stream<T, W>(
    work: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> W,
) -> ResponseStream<T>
where
    T: Send + 'static,
    W: Future<Output = Result<T, Status>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
    let work = work(sender.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            done = work => drop(sender.send(done).await),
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
        let images = images.map_err(|error| rejected("", error))?;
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
            let names = names.map_err(|error| rejected("", error))?;
            Ok(response(Message::Loaded(v1::LoadedImages { names })))
        })))
    }

    async fn pull(&self, request: Request<v1::PullImageRequest>) -> RpcResult<Self::PullStream> {
        use v1::pull_image_response::Message;
        let response = |message| v1::PullImageResponse {
            message: Some(message),
        };
        let request = request.into_inner();
        parse::image(&request.image)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let engine = self.engine().await?;
        let credentials = self.credentials(&request.image, request.login.clone())?;
        let lacks_credentials = credentials.is_none() && self.host.is_worker();
        Ok(Response::new(response_stream(move |sender| async move {
            let progress = |text| drop(sender.try_send(Ok(response(Message::Progress(text)))));
            let id = engine
                .images()?
                .pull(&request.image, credentials.as_ref(), &progress)
                .await;
            let id = id.map_err(|error| match error {
                ExecutorError::Rejected(why) if lacks_credentials => {
                    Status::failed_precondition(format!(
                        "{why}; this node is a worker and pulls here without the cluster's \
                         credentials, so add --with-registry-auth if the image is private"
                    ))
                }
                error => rejected(&request.image, error),
            })?;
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
        let removed = removed.map_err(|error| rejected(&image, error))?;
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
            let pruned = pruned.map_err(|error| rejected("", error))?;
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
        parse::image(&image).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let engine = self.engine().await?;
        let credentials = self.credentials(&image, credentials)?;
        let found = engine
            .images()?
            .describe(&image, credentials.as_ref())
            .await;
        let found = found.map_err(|why| undescribed(&image, why))?;
        let platforms = found.platforms.into_iter();
        let platforms = platforms.map(|platform| v1::ImagePlatform {
            os: platform.os,
            architecture: platform.architecture,
            variant: platform.variant,
        });
        Ok(Response::new(v1::DescribeImageResponse {
            digest: found.digest,
            media_type: found.media_type,
            size_bytes: found.size_bytes,
            platforms: platforms.collect(),
        }))
    }

    async fn check_login(
        &self,
        request: Request<v1::CheckLoginRequest>,
    ) -> RpcResult<v1::CheckLoginResponse> {
        let invalid = |error: &dyn std::fmt::Display| Status::invalid_argument(error.to_string());
        let credentials = request.into_inner().login;
        let credentials =
            credentials.ok_or_else(|| invalid(&"the request has no credentials; send them"))?;
        let credentials =
            RegistryCredentials::try_from(credentials).map_err(|error| invalid(&error))?;
        validate::credentials(&credentials).map_err(|error| invalid(&error))?;
        let view = self.host.engine().await;
        let executor = view.and_then(|view| view.executor);
        let executor =
            executor.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        match executor.check_login(&credentials).await {
            Ok(issued) => {
                let issued = issued.map(RegistrySecret::IdentityToken);
                Ok(Response::new(v1::CheckLoginResponse {
                    issued: issued.as_ref().map(Into::into),
                }))
            }
            Err(CredentialsError::Rejected(said)) => Err(Status::unauthenticated(said)),
            Err(CredentialsError::Unknown(said)) => Err(Status::unavailable(format!(
                "{} cannot be queried about the credentials: {said}",
                credentials.registry
            ))),
        }
    }
}
