//! The fake daemon's service for containers. It records commands, and replays their output and usage.

use muster_proto::v1::{self, containers_server::Containers};
use tonic::{Request, Response, Streaming};

use super::{FakeDaemon, ResponseStream, RpcResult};

#[tonic::async_trait]
impl Containers for FakeDaemon {
    type ExecStream = ResponseStream<v1::ExecOutput>;
    type CleanUpStream = ResponseStream<v1::NodeCleanup>;

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> RpcResult<Self::ExecStream> {
        let first = request.into_inner().message().await?;
        let Some(v1::exec_input::Message::Begin(begin)) = first.and_then(|first| first.message)
        else {
            panic!("the client begins with the command");
        };
        let mut world = self.world();
        world.commands.push(begin);
        let output = world.output.clone().into_iter().map(|message| {
            Ok(v1::ExecOutput {
                message: Some(message),
            })
        });
        Ok(Response::new(Box::pin(tokio_stream::iter(
            output.collect::<Vec<_>>(),
        ))))
    }

    async fn stats(&self, _: Request<v1::StatsRequest>) -> RpcResult<v1::StatsResponse> {
        let next = self.world().usage.pop_front();
        Ok(Response::new(next.unwrap_or_default()))
    }

    async fn list_mounts(
        &self,
        _: Request<v1::ListMountsRequest>,
    ) -> RpcResult<v1::ListMountsResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn clean_up(&self, _: Request<v1::CleanUpRequest>) -> RpcResult<Self::CleanUpStream> {
        let nodes = std::mem::take(&mut self.world().cleanups).into_iter();
        Ok(Response::new(Box::pin(tokio_stream::iter(nodes.map(Ok)))))
    }
}
