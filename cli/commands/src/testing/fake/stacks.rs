//! The fake daemon's service for stacks. It records deployments, and responds that nothing changes.

use futures_util::stream::BoxStream;
use muster_proto::v1::{self, stacks_server::Stacks};
use tonic::{Request, Response, Status};

use super::{FakeDaemon, RpcResult};

#[tonic::async_trait]
impl Stacks for FakeDaemon {
    async fn plan_stack(
        &self,
        _request: Request<v1::DeployStackRequest>,
    ) -> RpcResult<v1::StackPlan> {
        Ok(Response::new(v1::StackPlan::default()))
    }

    async fn deploy_stack(
        &self,
        request: Request<v1::DeployStackRequest>,
    ) -> RpcResult<v1::DeployStackResponse> {
        self.world().deployed.push(request.into_inner());
        Ok(Response::new(v1::DeployStackResponse {
            run: None,
            plan: None,
            revision: 1,
            unchanged: true,
        }))
    }

    async fn list_stacks(
        &self,
        _request: Request<v1::ListStacksRequest>,
    ) -> RpcResult<v1::ListStacksResponse> {
        Ok(Response::new(v1::ListStacksResponse::default()))
    }

    type WatchStackStream = BoxStream<'static, Result<v1::WatchStackResponse, Status>>;

    async fn watch_stack(
        &self,
        _request: Request<v1::WatchStackRequest>,
    ) -> RpcResult<Self::WatchStackStream> {
        Err(Status::not_found("no deployment is in progress"))
    }

    async fn find_project(
        &self,
        _request: Request<v1::FindProjectRequest>,
    ) -> RpcResult<v1::FindProjectResponse> {
        Ok(Response::new(v1::FindProjectResponse::default()))
    }

    async fn move_stack(
        &self,
        _request: Request<v1::MoveStackRequest>,
    ) -> RpcResult<v1::MoveStackResponse> {
        Ok(Response::new(v1::MoveStackResponse { id: 1 }))
    }

    async fn forget_stack(
        &self,
        _request: Request<v1::ForgetStackRequest>,
    ) -> RpcResult<v1::ForgetStackResponse> {
        Ok(Response::new(v1::ForgetStackResponse::default()))
    }
}
