//! The fake daemon's service for the images of its host. It records changes without applying them.

use muster_proto::v1::{self, images_server::Images};
use tonic::{Request, Response, Status, Streaming};

use super::{FakeDaemon, ResponseStream, RpcResult};

#[tonic::async_trait]
impl Images for FakeDaemon {
    type LoadStream = ResponseStream<v1::LoadImagesResponse>;
    type PullStream = ResponseStream<v1::PullImageResponse>;
    type PruneStream = ResponseStream<v1::PruneImagesResponse>;

    async fn list(&self, _: Request<v1::ListImagesRequest>) -> RpcResult<v1::ListImagesResponse> {
        let images = self.world().images.clone();
        Ok(Response::new(v1::ListImagesResponse { images }))
    }

    async fn load(
        &self,
        request: Request<Streaming<v1::LoadImagesRequest>>,
    ) -> RpcResult<Self::LoadStream> {
        use v1::load_images_response::Message;
        let mut messages = request.into_inner();
        let mut archive = Vec::new();
        while let Some(message) = messages.message().await? {
            archive.extend(message.bytes);
        }
        if archive.is_empty() {
            return Err(Status::invalid_argument("the archive is empty"));
        }
        self.world().images_loaded.push(archive);
        let names = vec!["web:1.0".to_owned()];
        let responses = [
            Message::Progress("unpacking web:1.0".to_owned()),
            Message::Loaded(v1::LoadedImages { names }),
        ];
        let responses = responses.map(|message| {
            Ok(v1::LoadImagesResponse {
                message: Some(message),
            })
        });
        Ok(Response::new(Box::pin(tokio_stream::iter(responses))))
    }

    async fn pull(&self, request: Request<v1::PullImageRequest>) -> RpcResult<Self::PullStream> {
        use v1::pull_image_response::Message;
        self.world().images_pulled.push(request.into_inner());
        let responses = [
            Message::Progress("pulling (5 %)".to_owned()),
            Message::Progress("pulling (90 %)".to_owned()),
            Message::Id(format!("sha256:{}", "ab".repeat(32))),
        ];
        let responses = responses.map(|message| {
            Ok(v1::PullImageResponse {
                message: Some(message),
            })
        });
        Ok(Response::new(Box::pin(tokio_stream::iter(responses))))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> RpcResult<v1::RemoveImageResponse> {
        let v1::RemoveImageRequest { image } = request.into_inner();
        let mut world = self.world();
        if !world.images.iter().any(|one| one.tags.contains(&image)) {
            return Err(Status::not_found(format!("this host has no image {image}")));
        }
        world.images_removed.push(image.clone());
        let removed = vec![image];
        Ok(Response::new(v1::RemoveImageResponse { removed }))
    }

    async fn prune(
        &self,
        request: Request<v1::PruneImagesRequest>,
    ) -> RpcResult<Self::PruneStream> {
        let v1::PruneImagesRequest { all } = request.into_inner();
        let images = self.world().images.clone();
        let gone = images
            .into_iter()
            .filter(|one| !one.used && (all || one.tags.is_empty()));
        let response = v1::PruneImagesResponse {
            images: gone.map(|one| one.id).collect(),
            bytes: 5 << 20,
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(response)))))
    }

    async fn describe(
        &self,
        _: Request<v1::DescribeImageRequest>,
    ) -> RpcResult<v1::DescribeImageResponse> {
        Err(Status::unimplemented("no command calls this"))
    }

    async fn check_login(
        &self,
        _: Request<v1::CheckLoginRequest>,
    ) -> RpcResult<v1::CheckLoginResponse> {
        Ok(Response::new(v1::CheckLoginResponse::default()))
    }
}
