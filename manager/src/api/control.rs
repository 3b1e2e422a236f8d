//! The Control service, which has the calls about services, nodes, networks, files and the cluster. It only
//! dispatches: each call goes to the type for its subject.

use std::sync::Arc;

use muster_core::command::RolloutControl;
use muster_proto::v1::{self, control_server};
use tonic::{Request, Response};

use crate::{
    api::{
        RpcResult, Streamed, cluster::ClusterApi, files::FilesApi, host_loss::LossChecks,
        networks::NetworksApi, nodes::NodesApi, preview::PreviewApi, problems::ProblemsApi,
        registry_credentials::RegistryCredentialsApi, services::ServicesApi, watch::WatchApi,
    },
    handle::Handle,
};

/// Passes each call of the Control service to the type for its subject.
#[derive(Debug)]
pub struct Control {
    handle: Arc<Handle>,
    cluster: ClusterApi,
    files: FilesApi,
    loss_checks: LossChecks,
    networks: NetworksApi,
    nodes: NodesApi,
    previews: PreviewApi,
    problems: ProblemsApi,
    registry_credentials: RegistryCredentialsApi,
    services: ServicesApi,
    watches: WatchApi,
}

impl Control {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            cluster: ClusterApi::new(handle),
            files: FilesApi::new(handle),
            loss_checks: LossChecks::new(handle),
            networks: NetworksApi::new(handle),
            nodes: NodesApi::new(handle),
            previews: PreviewApi::new(handle),
            problems: ProblemsApi::new(handle),
            registry_credentials: RegistryCredentialsApi::new(handle),
            services: ServicesApi::new(handle),
            watches: WatchApi::new(handle),
        }
    }
}

#[tonic::async_trait]
impl control_server::Control for Control {
    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .create(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .update(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rollback_service(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .rollback(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn preview_services(
        &self,
        request: Request<v1::PreviewServicesRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        self.previews
            .simulate_services(request.into_inner().requests)
            .await
    }

    async fn preview_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        self.previews.simulate_node(request.into_inner()).await
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .steer(context, request.into_inner(), RolloutControl::Pause)
            .await
            .map(Response::new)
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .steer(context, request.into_inner(), RolloutControl::Resume)
            .await
            .map(Response::new)
    }

    async fn promote_service(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .steer(context, request.into_inner(), RolloutControl::Promote)
            .await
            .map(Response::new)
    }

    async fn remove_service(
        &self,
        request: Request<v1::RemoveServiceRequest>,
    ) -> RpcResult<v1::RemoveServiceResponse> {
        let context = self.handle.context(&request)?;
        self.services
            .remove(context, &request.into_inner().id)
            .await
            .map(Response::new)
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        self.services.get(request).await
    }

    async fn list_services(
        &self,
        _request: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        self.services.list().await
    }

    type WatchServiceStream = Streamed<v1::WatchServiceResponse>;

    async fn watch_service(
        &self,
        request: Request<v1::WatchServiceRequest>,
    ) -> RpcResult<Self::WatchServiceStream> {
        Ok(Response::new(
            self.watches.follow_service(request.into_inner()).await?,
        ))
    }

    type WatchNodeStream = Streamed<v1::WatchNodeResponse>;

    async fn watch_node(
        &self,
        request: Request<v1::WatchNodeRequest>,
    ) -> RpcResult<Self::WatchNodeStream> {
        Ok(Response::new(
            self.watches.follow_node(request.into_inner()).await?,
        ))
    }

    type WatchMovesStream = Streamed<v1::WatchMovesResponse>;

    async fn watch_moves(
        &self,
        request: Request<v1::WatchMovesRequest>,
    ) -> RpcResult<Self::WatchMovesStream> {
        Ok(Response::new(
            self.watches.follow_moves(request.into_inner()).await?,
        ))
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        self.services.list_tasks(request).await
    }

    type ServiceLogsStream = Streamed<v1::LogLine>;

    async fn service_logs(
        &self,
        request: Request<v1::ServiceLogsRequest>,
    ) -> RpcResult<Self::ServiceLogsStream> {
        self.services.logs(request).await
    }

    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> RpcResult<v1::CreateNetworkResponse> {
        let context = self.handle.context(&request)?;
        self.networks
            .create(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn remove_network(
        &self,
        request: Request<v1::RemoveNetworkRequest>,
    ) -> RpcResult<v1::RemoveNetworkResponse> {
        let context = self.handle.context(&request)?;
        self.networks
            .remove(context, &request.into_inner().network)
            .await
            .map(Response::new)
    }

    async fn get_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> RpcResult<v1::GetNetworkResponse> {
        self.networks.get(&request.into_inner().network).await
    }

    async fn list_networks(
        &self,
        _request: Request<v1::ListNetworksRequest>,
    ) -> RpcResult<v1::ListNetworksResponse> {
        self.networks.list().await
    }

    async fn create_file(
        &self,
        request: Request<v1::CreateFileRequest>,
    ) -> RpcResult<v1::CreateFileResponse> {
        self.files.create(request).await
    }

    async fn update_file(
        &self,
        request: Request<v1::UpdateFileRequest>,
    ) -> RpcResult<v1::UpdateFileResponse> {
        self.files.update(request).await
    }

    async fn remove_file(
        &self,
        request: Request<v1::RemoveFileRequest>,
    ) -> RpcResult<v1::RemoveFileResponse> {
        self.files.remove(request).await
    }

    async fn get_file(
        &self,
        request: Request<v1::GetFileRequest>,
    ) -> RpcResult<v1::GetFileResponse> {
        self.files.get(request.into_inner()).await
    }

    async fn list_files(
        &self,
        request: Request<v1::ListFilesRequest>,
    ) -> RpcResult<v1::ListFilesResponse> {
        self.files.list(request.into_inner()).await
    }

    async fn store_login(
        &self,
        request: Request<v1::StoreLoginRequest>,
    ) -> RpcResult<v1::StoreLoginResponse> {
        self.registry_credentials.store(request).await
    }

    async fn remove_login(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> RpcResult<v1::RemoveLoginResponse> {
        self.registry_credentials.remove(request).await
    }

    async fn list_logins(
        &self,
        _request: Request<v1::ListLoginsRequest>,
    ) -> RpcResult<v1::ListLoginsResponse> {
        self.registry_credentials.list().await
    }

    async fn check_cluster(
        &self,
        request: Request<v1::CheckClusterRequest>,
    ) -> RpcResult<v1::CheckClusterResponse> {
        self.loss_checks
            .host_losses(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_problems(
        &self,
        _request: Request<v1::ListProblemsRequest>,
    ) -> RpcResult<v1::ListProblemsResponse> {
        self.problems.list().await
    }

    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> RpcResult<v1::GetNodeResponse> {
        self.nodes.get(&request.into_inner().node).await
    }

    async fn update_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::UpdateNodeResponse> {
        let context = self.handle.context(&request)?;
        self.nodes
            .update(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_nodes(
        &self,
        _request: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        self.nodes.list().await
    }

    async fn get_cluster(
        &self,
        _request: Request<v1::GetClusterRequest>,
    ) -> RpcResult<v1::GetClusterResponse> {
        self.cluster.get().await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let context = self.handle.context(&request)?;
        self.nodes
            .remove(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        let context = self.handle.context(&request)?;
        self.cluster
            .update(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> RpcResult<v1::RebalanceResponse> {
        let context = self.handle.context(&request)?;
        self.cluster
            .rebalance(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_join_token(
        &self,
        request: Request<v1::GetJoinTokenRequest>,
    ) -> RpcResult<v1::GetJoinTokenResponse> {
        let context = self.handle.context(&request)?;
        self.cluster
            .join_token(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> RpcResult<v1::RotateCaResponse> {
        let context = self.handle.context(&request)?;
        self.cluster
            .rotate_ca(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_unlock_key(
        &self,
        request: Request<v1::GetUnlockKeyRequest>,
    ) -> RpcResult<v1::GetUnlockKeyResponse> {
        self.cluster.change_lock(request).await
    }

    type BackupStream = Streamed<v1::BackupChunk>;

    async fn backup(&self, _request: Request<v1::BackupRequest>) -> RpcResult<Self::BackupStream> {
        self.cluster.stream_backup().await.map(Response::new)
    }
}
