//! The fake daemon's service for events. It replays those after the requested position.

use muster_proto::v1::{self, events_server::Events};
use tonic::{Request, Response, Status};

use super::{FakeDaemon, ResponseStream, RpcResult};

#[tonic::async_trait]
impl Events for FakeDaemon {
    type WatchStream = ResponseStream<v1::WatchEventsResponse>;

    async fn watch(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> RpcResult<Self::WatchStream> {
        let mut world = self.world();
        let request = request.into_inner();
        world.event_requests.push(request);
        let after = request.after.map_or(0, |after| after.command);
        let is_later = |response: &v1::WatchEventsResponse| {
            response
                .position
                .is_some_and(|position| position.command > after)
        };
        let responses = world.events.clone().into_iter().filter(is_later).collect();
        let responses = world.streamed(responses);
        Ok(Response::new(Box::pin(tokio_stream::iter(responses))))
    }

    async fn note_exec(&self, _: Request<v1::NoteExecRequest>) -> RpcResult<v1::NoteExecResponse> {
        Err(Status::permission_denied("this is for managers"))
    }
}
