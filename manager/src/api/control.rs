//! The Control service for users: handlers that convert a request, call the replica and convert the
//! respond.
//!
//! Served on the daemon's local socket. Reads wait for a read index, so they see everything
//! that was acknowledged before. The read that prepares a change at a given version may skip it,
//! because `apply` checks the version again. This module makes no decisions.
//! [`muster_types::validate`] checks a spec, [`admission`] checks it where this host must be queried,
//! [`muster_core::admission`] judges each change, and [`muster_core::apply`] has the final word.

use muster_core::command::RolloutControl;
use muster_proto::v1::{self, control_server};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult, Streamed,
        common::{listing, lookup},
        logs,
    },
    handle::Handle,
};

#[derive(Clone, Debug)]
pub struct Control {
    pub(super) handle: Handle,
}

#[tonic::async_trait]
impl control_server::Control for Control {
    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        let context = self.context(&request)?;
        self.create(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.context(&request)?;
        self.update(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rollback_service(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.context(&request)?;
        self.rollback(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn preview_services(
        &self,
        request: Request<v1::PreviewServicesRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        self.simulate_services(request.into_inner().requests).await
    }

    async fn preview_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        self.simulate_node(request.into_inner()).await
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.context(&request)?;
        self.steer(context, request.into_inner(), RolloutControl::Pause)
            .await
            .map(Response::new)
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.context(&request)?;
        self.steer(context, request.into_inner(), RolloutControl::Resume)
            .await
            .map(Response::new)
    }

    async fn promote_service(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.context(&request)?;
        self.steer(context, request.into_inner(), RolloutControl::Promote)
            .await
            .map(Response::new)
    }

    async fn remove_service(
        &self,
        request: Request<v1::RemoveServiceRequest>,
    ) -> RpcResult<v1::RemoveServiceResponse> {
        let context = self.context(&request)?;
        self.remove(context, &request.into_inner().id)
            .await
            .map(Response::new)
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        self.up_to_date().await?;
        let closed = self.handle.closed_ports();
        let down = self.handle.leases.down_now();
        let wanted = request.into_inner().service;
        let service = self
            .handle
            .replica
            .read(|state| listing::service(state, &closed, &down, &wanted))?;
        Ok(Response::new(service))
    }

    async fn list_services(
        &self,
        _request: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        self.up_to_date().await?;
        let closed = self.handle.closed_ports();
        let down = self.handle.leases.down_now();
        let services = self
            .handle
            .replica
            .read(|state| listing::services(state, &closed, &down));
        Ok(Response::new(v1::ListServicesResponse { services }))
    }

    type WatchServiceStream = Streamed<v1::WatchServiceResponse>;

    async fn watch_service(
        &self,
        request: Request<v1::WatchServiceRequest>,
    ) -> RpcResult<Self::WatchServiceStream> {
        Ok(Response::new(
            self.follow_service(request.into_inner()).await?,
        ))
    }

    type WatchNodeStream = Streamed<v1::WatchNodeResponse>;

    async fn watch_node(
        &self,
        request: Request<v1::WatchNodeRequest>,
    ) -> RpcResult<Self::WatchNodeStream> {
        Ok(Response::new(self.follow_node(request.into_inner()).await?))
    }

    type WatchMovesStream = Streamed<v1::WatchMovesResponse>;

    async fn watch_moves(
        &self,
        request: Request<v1::WatchMovesRequest>,
    ) -> RpcResult<Self::WatchMovesStream> {
        Ok(Response::new(
            self.follow_moves(request.into_inner()).await?,
        ))
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        self.up_to_date().await?;
        let wanted = request.into_inner();
        let down = self.handle.leases.down_now();
        let tasks = self
            .handle
            .replica
            .read(|state| listing::tasks(state, &down, &wanted))?;
        Ok(Response::new(v1::ListTasksResponse { tasks }))
    }

    type ServiceLogsStream = Streamed<v1::LogLine>;

    async fn service_logs(
        &self,
        request: Request<v1::ServiceLogsRequest>,
    ) -> RpcResult<Self::ServiceLogsStream> {
        self.up_to_date().await?;
        let wanted = request.into_inner();
        let scope = self
            .handle
            .replica
            .read(|state| lookup::log_scope(state, &wanted))?;
        let place = self.handle.streams.admit()?;
        let relay = logs::LogRelay::new(&self.handle, scope, &wanted, place);
        Ok(Response::new(Box::pin(relay.stream())))
    }

    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> RpcResult<v1::CreateNetworkResponse> {
        let context = self.context(&request)?;
        self.make_network(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn remove_network(
        &self,
        request: Request<v1::RemoveNetworkRequest>,
    ) -> RpcResult<v1::RemoveNetworkResponse> {
        let context = self.context(&request)?;
        self.delete_network(context, &request.into_inner().network)
            .await
            .map(Response::new)
    }

    async fn get_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> RpcResult<v1::GetNetworkResponse> {
        self.show_network(&request.into_inner().network).await
    }

    async fn list_networks(
        &self,
        _request: Request<v1::ListNetworksRequest>,
    ) -> RpcResult<v1::ListNetworksResponse> {
        self.all_networks().await
    }

    async fn create_file(
        &self,
        request: Request<v1::CreateFileRequest>,
    ) -> RpcResult<v1::CreateFileResponse> {
        self.make_file(request).await
    }

    async fn update_file(
        &self,
        request: Request<v1::UpdateFileRequest>,
    ) -> RpcResult<v1::UpdateFileResponse> {
        self.change_file(request).await
    }

    async fn remove_file(
        &self,
        request: Request<v1::RemoveFileRequest>,
    ) -> RpcResult<v1::RemoveFileResponse> {
        self.delete_file(request).await
    }

    async fn get_file(
        &self,
        request: Request<v1::GetFileRequest>,
    ) -> RpcResult<v1::GetFileResponse> {
        self.show_file(request.into_inner()).await
    }

    async fn list_files(
        &self,
        request: Request<v1::ListFilesRequest>,
    ) -> RpcResult<v1::ListFilesResponse> {
        self.all_files(request.into_inner()).await
    }

    async fn store_login(
        &self,
        request: Request<v1::StoreLoginRequest>,
    ) -> RpcResult<v1::StoreLoginResponse> {
        self.put_credentials(request).await
    }

    async fn remove_login(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> RpcResult<v1::RemoveLoginResponse> {
        self.delete_credentials(request).await
    }

    async fn list_logins(
        &self,
        _request: Request<v1::ListLoginsRequest>,
    ) -> RpcResult<v1::ListLoginsResponse> {
        self.all_credentials().await
    }

    async fn check_cluster(
        &self,
        request: Request<v1::CheckClusterRequest>,
    ) -> RpcResult<v1::CheckClusterResponse> {
        self.host_losses(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_problems(
        &self,
        _request: Request<v1::ListProblemsRequest>,
    ) -> RpcResult<v1::ListProblemsResponse> {
        self.all_problems().await
    }

    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> RpcResult<v1::GetNodeResponse> {
        self.show_node(&request.into_inner().node).await
    }

    async fn update_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::UpdateNodeResponse> {
        let context = self.context(&request)?;
        self.change_node(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_nodes(
        &self,
        _request: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        self.all_nodes().await
    }

    async fn get_cluster(
        &self,
        _request: Request<v1::GetClusterRequest>,
    ) -> RpcResult<v1::GetClusterResponse> {
        self.up_to_date().await?;
        let down = self.handle.leases.down_now();
        self.handle
            .replica
            .read(|state| listing::cluster(state, &down))
            .map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let context = self.context(&request)?;
        self.remove_member(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        let context = self.context(&request)?;
        self.change_cluster(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> RpcResult<v1::RebalanceResponse> {
        let context = self.context(&request)?;
        self.even_out(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_join_token(
        &self,
        request: Request<v1::GetJoinTokenRequest>,
    ) -> RpcResult<v1::GetJoinTokenResponse> {
        let context = self.context(&request)?;
        self.join_token(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> RpcResult<v1::RotateCaResponse> {
        let context = self.context(&request)?;
        self.rotate(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_unlock_key(
        &self,
        request: Request<v1::GetUnlockKeyRequest>,
    ) -> RpcResult<v1::GetUnlockKeyResponse> {
        self.change_lock(request).await
    }

    type BackupStream = Streamed<v1::BackupChunk>;

    async fn backup(&self, _request: Request<v1::BackupRequest>) -> RpcResult<Self::BackupStream> {
        self.stream_backup().await.map(Response::new)
    }
}
