//! The fake daemon's service for its own host and its membership in a cluster.

use muster_proto::{
    unlock_key::UnlockKey,
    v1::{self, local_server::Local},
};
use tonic::{Request, Response, Status, Streaming};

use super::{DaemonState, FakeDaemon, RpcResult};
use crate::testing::objects;

#[tonic::async_trait]
impl Local for FakeDaemon {
    async fn init(&self, request: Request<v1::InitRequest>) -> RpcResult<v1::InitResponse> {
        Ok(Response::new(v1::InitResponse {
            cluster_id: objects::id("c1"),
            node_id: objects::id("d1"),
            unlock_key: request
                .get_ref()
                .lock_managers
                .then(|| UnlockKey::from_bytes([1; 32]).to_string()),
            advertise_addr: format!("{}:7377", request.into_inner().advertise_addr),
        }))
    }

    async fn unlock(&self, request: Request<v1::UnlockRequest>) -> RpcResult<v1::UnlockResponse> {
        let key = request.into_inner().key.parse().ok();
        if key.is_none() || key != self.world().unlock_key {
            return Err(Status::unauthenticated(
                "this key does not unlock this manager",
            ));
        }
        Ok(Response::new(v1::UnlockResponse {
            cluster_id: objects::id("c1"),
            node_id: objects::id("d1"),
        }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> RpcResult<v1::JoinClusterResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        let managers = u32::try_from(world.managers.len()).expect("a few");
        let role = if managers == 0 {
            v1::Role::Worker
        } else {
            v1::Role::Manager
        };
        let response = v1::JoinClusterResponse {
            cluster_id: objects::id("c1"),
            node_id: objects::id("d2"),
            role: role.into(),
            advertise_addr: "10.0.0.2:7377".to_owned(),
            voter: false,
            managers,
        };
        world.joined.push(request);
        Ok(Response::new(response))
    }

    async fn restore(
        &self,
        request: Request<Streaming<v1::RestoreRequest>>,
    ) -> RpcResult<v1::RestoreResponse> {
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            if message.check_only {
                return self
                    .world()
                    .may_begin()
                    .map(|()| Response::new(v1::RestoreResponse::default()));
            }
            self.world().restored.push(message);
        }
        Ok(Response::new(v1::RestoreResponse {
            backup: None,
            revoke_tokens: false,
            cluster_id: objects::id("c1"),
            node_id: objects::id("d9"),
            advertise_addr: "10.0.0.9:7377".to_owned(),
            services: 2,
            nodes: 3,
            awaits_nodes: false,
            pinned_volumes: 0,
        }))
    }

    async fn recover(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> RpcResult<v1::RecoverResponse> {
        let request = request.into_inner();
        let mut world = self.world();
        world.recovered.push(request);
        Ok(Response::new(v1::RecoverResponse {
            cluster_id: objects::id("c1"),
            incarnation: 2,
            former_managers: vec!["host2".to_owned(), "host3".to_owned()],
            services: 1,
            awaits_nodes: false,
            pinned_volumes: 0,
        }))
    }

    async fn connect_container(
        &self,
        request: Request<v1::ConnectContainerRequest>,
    ) -> RpcResult<v1::ConnectContainerResponse> {
        self.world().connected.push(request.into_inner());
        let address = "10.64.0.9".to_owned();
        Ok(Response::new(v1::ConnectContainerResponse { address }))
    }

    async fn prepare_shutdown(
        &self,
        _: Request<v1::PrepareShutdownRequest>,
    ) -> RpcResult<v1::PrepareShutdownResponse> {
        Err(Status::unimplemented("the command line does not call it"))
    }

    async fn disconnect_container(
        &self,
        request: Request<v1::DisconnectContainerRequest>,
    ) -> RpcResult<v1::DisconnectContainerResponse> {
        self.world().disconnected.push(request.into_inner());
        Ok(Response::new(v1::DisconnectContainerResponse {}))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> RpcResult<v1::LeaveResponse> {
        if request.into_inner().force {
            let warnings = self.world().warnings.clone();
            Ok(Response::new(v1::LeaveResponse {
                containers_removed: 3,
                warnings,
            }))
        } else {
            Err(Status::failed_precondition(
                "this node is the last manager; leave with --force",
            ))
        }
    }

    async fn info(&self, _: Request<v1::InfoRequest>) -> RpcResult<v1::InfoResponse> {
        let world = self.world();
        Ok(Response::new(v1::InfoResponse {
            version: "0.1.0".to_owned(),
            commit: Some("e5a6e3031b2c".to_owned()),
            hostname: "host1".to_owned(),
            data_dir: "/var/lib/muster".to_owned(),
            listen_addr: "0.0.0.0:7377".to_owned(),
            engine: "docker".to_owned(),
            engine_version: "20.10.24".to_owned(),
            engine_unavailable: world.engine_unavailable.map(str::to_owned),
            engine_problems: world
                .engine_problems
                .iter()
                .map(|&problem| problem.to_owned())
                .collect(),
            membership: world.membership.clone(),
            engine_reason: world.engine_reason.into(),
            pid: 4711,
            state: None,
        }))
    }
}

impl DaemonState {
    fn may_begin(&self) -> Result<(), Status> {
        self.no_beginning
            .map_or(Ok(()), |why| Err(Status::failed_precondition(why)))
    }
}
