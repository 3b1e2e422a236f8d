//! The fake daemon's service for the objects of the cluster: services, nodes, networks, files and settings.

use std::time::Duration;

use muster_proto::{
    metadata::{NEXT_MANAGER_METADATA, UNTOUCHED_METADATA},
    rejection::RejectionReason,
    unlock_key::UnlockKey,
    v1::{self, control_server::Control},
};
use muster_types::cluster::ClusterSpec;
use tokio_stream::StreamExt;
use tonic::{Request, Response, Status, metadata::MetadataValue};

use super::{DaemonState, FakeDaemon, NO_LEADER, ResponseStream, RpcResult};
use crate::testing::{NOW, judged::TestJudge, objects};

#[tonic::async_trait]
impl Control for FakeDaemon {
    type BackupStream = ResponseStream<v1::BackupChunk>;
    type WatchServiceStream = ResponseStream<v1::WatchServiceResponse>;
    type WatchNodeStream = ResponseStream<v1::WatchNodeResponse>;
    type WatchMovesStream = ResponseStream<v1::WatchMovesResponse>;
    type ServiceLogsStream = ResponseStream<v1::LogLine>;

    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        let request = request.into_inner();
        self.world().service_credentials.extend(request.login);
        let spec = request.spec.expect("the client sends one");
        let id = objects::id(&format!("s{}", spec.name));
        let mut world = self.world();
        world.created.push(spec);
        world.unavailable_left += world.unavailable_after_create;
        Ok(Response::new(v1::CreateServiceResponse {
            id,
            warnings: vec!["the image has no tag".to_owned()],
        }))
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        let mut world = self.world();
        if world.aborts_left > 0 {
            world.aborts_left -= 1;
            return Err(Status::aborted(
                "the service has changed since it was read; read it again",
            ));
        }
        let request = request.into_inner();
        world.service_credentials.extend(request.login.clone());
        world.updated.push(request);
        Ok(Response::new(v1::UpdateServiceResponse {
            version: 20,
            warnings: Vec::new(),
        }))
    }

    async fn rollback_service(
        &self,
        _: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        Err(Status::failed_precondition(
            "service web has no previous spec to roll back to: it was never updated; change it \
             with `muster service update web`",
        ))
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        self.steer(request)
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        self.steer(request)
    }

    async fn promote_service(
        &self,
        _: Request<v1::SteerRolloutRequest>,
    ) -> RpcResult<v1::UpdateServiceResponse> {
        Err(Status::failed_precondition(
            "service web has no canary to promote; begin an update with one",
        ))
    }

    async fn remove_service(
        &self,
        request: Request<v1::RemoveServiceRequest>,
    ) -> RpcResult<v1::RemoveServiceResponse> {
        self.world().removed.push(request.into_inner().id);
        Ok(Response::new(v1::RemoveServiceResponse {}))
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        let name = request.into_inner().service;
        let world = self.world();
        let is_named = |service: &&v1::Service| {
            service.id == name || service.spec.as_ref().unwrap().name == name
        };
        match world.services.iter().find(is_named) {
            Some(service) => Ok(Response::new(v1::GetServiceResponse {
                service: Some(service.clone()),
                limits: world.limits,
                closed_ports: world.closed_ports.clone(),
                lacks_listener: false,
            })),
            None => Err(Status::not_found(format!(
                "no service {name}; `muster service ls` lists them"
            ))),
        }
    }

    async fn list_services(
        &self,
        _: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        let world = self.world();
        let services = world.services.iter().map(|service| v1::ServiceSummary {
            service: Some(service.clone()),
            running: 2,
            desired: 3,
            closed_ports: world.closed_ports.clone(),
        });
        Ok(Response::new(v1::ListServicesResponse {
            services: services.collect(),
        }))
    }

    async fn watch_service(
        &self,
        request: Request<v1::WatchServiceRequest>,
    ) -> RpcResult<Self::WatchServiceStream> {
        let mut world = self.world();
        world.is_led()?;
        let change = request
            .into_inner()
            .change
            .expect("every wait names its change");
        let mut judged = TestJudge::new(change.try_into().expect("a change"));
        let watched = world.watched.iter();
        let watched = watched
            .map(|seen| judged.response(seen, Duration::ZERO))
            .collect();
        let watched = world.streamed(watched);
        let stream = tokio_stream::iter(watched).chain(tokio_stream::pending());
        Ok(Response::new(Box::pin(stream)))
    }

    async fn watch_node(
        &self,
        request: Request<v1::WatchNodeRequest>,
    ) -> RpcResult<Self::WatchNodeStream> {
        let request = request.into_inner();
        let mut world = self.world();
        world.is_led()?;
        world.serves_managers()?;
        let node = world.nodes.iter_mut().find(|node| node.id == request.node);
        let Some(node) = node else {
            return Err(Status::not_found("no such node"));
        };
        let wanted = match request.goal() {
            v1::NodeGoal::Manager => Some(v1::Role::Manager),
            v1::NodeGoal::Worker => Some(v1::Role::Worker),
            v1::NodeGoal::Drained | v1::NodeGoal::Unspecified => None,
        };
        let responses = match wanted {
            None => {
                let node = node.clone();
                let drained = world.drained.iter().cloned();
                let response = |response| v1::WatchNodeResponse {
                    node: Some(node.clone()),
                    ..response
                };
                drained.map(response).collect()
            }
            Some(role) => {
                let state = if node.role() == role {
                    v1::ProgressState::Converged
                } else {
                    v1::ProgressState::Stuck
                };
                let response = |state: v1::ProgressState| v1::WatchNodeResponse {
                    state: state.into(),
                    node: Some(node.clone()),
                    tasks: Vec::new(),
                };
                vec![response(v1::ProgressState::Underway), response(state)]
            }
        };
        let stream = tokio_stream::iter(world.streamed(responses)).chain(tokio_stream::pending());
        Ok(Response::new(Box::pin(stream)))
    }

    async fn watch_moves(
        &self,
        request: Request<v1::WatchMovesRequest>,
    ) -> RpcResult<Self::WatchMovesStream> {
        let mut world = self.world();
        let count = request.into_inner().moves.len();
        let responses = world.moved.iter().cloned().map(|mut response| {
            response.tasks.truncate(count);
            response
        });
        let responses = responses.collect();
        let stream = tokio_stream::iter(world.streamed(responses)).chain(tokio_stream::pending());
        Ok(Response::new(Box::pin(stream)))
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        let v1::ListTasksRequest {
            service_id,
            node_id,
        } = request.into_inner();
        let world = self.world();
        let is_requested = |task: &&v1::Task| {
            (service_id.is_empty() || task.service_id == service_id)
                && (node_id.is_empty() || task.node_id.as_ref() == Some(&node_id))
        };
        Ok(Response::new(v1::ListTasksResponse {
            tasks: world.tasks.iter().filter(is_requested).cloned().collect(),
        }))
    }

    async fn service_logs(
        &self,
        request: Request<v1::ServiceLogsRequest>,
    ) -> RpcResult<Self::ServiceLogsStream> {
        let mut world = self.world();
        world.logs_request = Some(request.into_inner());
        world.is_led()?;
        let lines = world.logs.clone();
        let lines = world.streamed(lines);
        Ok(Response::new(Box::pin(tokio_stream::iter(lines))))
    }

    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> RpcResult<v1::CreateNetworkResponse> {
        let spec = request.into_inner().spec.expect("the client sends one");
        let mut world = self.world();
        let id = objects::id(&format!("b{}", spec.name));
        world.networks_created.push(spec);
        Ok(Response::new(v1::CreateNetworkResponse {
            id,
            warnings: world.warnings.clone(),
        }))
    }

    async fn remove_network(
        &self,
        request: Request<v1::RemoveNetworkRequest>,
    ) -> RpcResult<v1::RemoveNetworkResponse> {
        let name = request.into_inner().network;
        let mut world = self.world();
        let id = world.network(&name)?.id;
        if let Some(left) = world.networks_busy.checked_sub(1) {
            world.networks_busy = left;
            let mut rejection = Status::failed_precondition("2 tasks have not stopped yet");
            RejectionReason::TasksStopping.mark(&mut rejection);
            return Err(rejection);
        }
        world.networks.retain(|network| network.id != id);
        world.networks_removed.push(name);
        world.networks_removed.sort();
        Ok(Response::new(v1::RemoveNetworkResponse {}))
    }

    async fn get_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> RpcResult<v1::GetNetworkResponse> {
        let world = self.world();
        Ok(Response::new(v1::GetNetworkResponse {
            network: Some(world.network(&request.into_inner().network)?),
            services: world.network_services.clone(),
        }))
    }

    async fn list_networks(
        &self,
        _: Request<v1::ListNetworksRequest>,
    ) -> RpcResult<v1::ListNetworksResponse> {
        Ok(Response::new(v1::ListNetworksResponse {
            networks: self.world().networks.clone(),
        }))
    }

    async fn create_file(
        &self,
        request: Request<v1::CreateFileRequest>,
    ) -> RpcResult<v1::CreateFileResponse> {
        let request = request.into_inner();
        let name = &request.spec.as_ref().expect("the client sends one").name;
        let id = objects::id(&format!("f{name}"));
        self.world().files_created.push(request);
        Ok(Response::new(v1::CreateFileResponse { id }))
    }

    async fn update_file(
        &self,
        request: Request<v1::UpdateFileRequest>,
    ) -> RpcResult<v1::UpdateFileResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        let file = world.file(request.kind, &request.file)?;
        let services = world.users(&file).map(|service| service.id.clone());
        let response = v1::UpdateFileResponse {
            version: 20,
            revision: file.revision + 1,
            services: services.collect(),
            warnings: Vec::new(),
        };
        world.files_updated.push(request);
        Ok(Response::new(response))
    }

    async fn remove_file(
        &self,
        request: Request<v1::RemoveFileRequest>,
    ) -> RpcResult<v1::RemoveFileResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        world.file(request.kind, &request.file)?;
        world.files_removed.push(request.file);
        world.files_removed.sort();
        Ok(Response::new(v1::RemoveFileResponse {}))
    }

    async fn get_file(
        &self,
        request: Request<v1::GetFileRequest>,
    ) -> RpcResult<v1::GetFileResponse> {
        let world = self.world();
        let request = request.into_inner();
        let file = world.file(request.kind, &request.file)?;
        let uses = world.users(&file).map(|service| v1::FileUse {
            service_name: service.spec.as_ref().expect("a spec").name.clone(),
            revision: file.revision,
        });
        let is_config = request.kind() == v1::FileKind::Config;
        Ok(Response::new(v1::GetFileResponse {
            uses: uses.collect(),
            content: is_config.then(|| v1::FileContent {
                bytes: world.content.clone(),
            }),
            file: Some(file),
        }))
    }

    async fn list_files(
        &self,
        request: Request<v1::ListFilesRequest>,
    ) -> RpcResult<v1::ListFilesResponse> {
        let kind = request.into_inner().kind;
        let is_of_kind =
            |file: &&v1::File| file.spec.as_ref().is_some_and(|spec| spec.kind == kind);
        let files = self
            .world()
            .files
            .iter()
            .filter(is_of_kind)
            .cloned()
            .collect();
        Ok(Response::new(v1::ListFilesResponse { files }))
    }

    async fn store_login(
        &self,
        request: Request<v1::StoreLoginRequest>,
    ) -> RpcResult<v1::StoreLoginResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        let login = request.login.expect("the client sends one");
        if world.rejects_credentials {
            return Err(Status::permission_denied(format!(
                "{} rejects the login (401 Unauthorized); check the user name and the password",
                login.registry
            )));
        }
        world.credentials_stored.push(login);
        Ok(Response::new(v1::StoreLoginResponse::default()))
    }

    async fn remove_login(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> RpcResult<v1::RemoveLoginResponse> {
        let registry = request.into_inner().registry;
        self.world().credentials_removed.push(registry);
        Ok(Response::new(v1::RemoveLoginResponse {}))
    }

    async fn list_logins(
        &self,
        _: Request<v1::ListLoginsRequest>,
    ) -> RpcResult<v1::ListLoginsResponse> {
        let logins = self.world().logins.clone();
        Ok(Response::new(v1::ListLoginsResponse { logins }))
    }

    async fn check_cluster(
        &self,
        _: Request<v1::CheckClusterRequest>,
    ) -> RpcResult<v1::CheckClusterResponse> {
        let losses = self.world().losses.clone();
        Ok(Response::new(v1::CheckClusterResponse { losses }))
    }

    async fn list_problems(
        &self,
        _: Request<v1::ListProblemsRequest>,
    ) -> RpcResult<v1::ListProblemsResponse> {
        let mut world = self.world();
        world.is_led()?;
        world.serves_managers()?;
        Ok(Response::new(world.problems.clone()))
    }

    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> RpcResult<v1::GetNodeResponse> {
        let name = request.into_inner().node;
        let mut world = self.world();
        world.is_led()?;
        world.serves_managers()?;
        let is_named = |node: &&mut v1::Node| {
            node.id == name
                || node
                    .description
                    .as_ref()
                    .is_some_and(|description| description.hostname == name)
        };
        match world.nodes.iter_mut().find(is_named) {
            Some(node) => Ok(Response::new(v1::GetNodeResponse {
                node: Some(node.clone()),
            })),
            None => Err(Status::not_found(format!(
                "no node {name}; `muster node ls` lists them"
            ))),
        }
    }

    async fn update_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::UpdateNodeResponse> {
        let mut world = self.world();
        if world.aborts_left > 0 {
            world.aborts_left -= 1;
            return Err(Status::aborted(
                "the node has changed since it was read; read it again",
            ));
        }
        if world.denies_updates {
            return Err(Status::permission_denied(
                "only managers may ask for that; run the command on one",
            ));
        }
        let request = request.into_inner();
        if let Some(node) = world.nodes.iter_mut().find(|node| node.id == request.node) {
            node.availability = request.availability;
            match request.role() {
                v1::Role::Unspecified => {}
                // A new manager catches up before it votes: see `get_node`.
                v1::Role::Manager => {
                    node.role = request.role;
                    node.manager = Some(v1::ManagerStatus {
                        raft_id: 7,
                        voter: false,
                        reachable: true,
                        lag: 2,
                    });
                }
                v1::Role::Worker => node.role = request.role,
            }
        }
        if world.demotes_own {
            let own = world.membership.as_ref().map(|own| own.node_id.clone());
            let own = world
                .nodes
                .iter_mut()
                .filter(|node| Some(&node.id) == own.as_ref());
            own.for_each(|node| node.role = v1::Role::Worker.into());
        }
        world.nodes_updated.push(request);
        Ok(Response::new(v1::UpdateNodeResponse {
            version: 20,
            warnings: world.warnings.clone(),
        }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        if !request.force {
            return Err(Status::failed_precondition(
                "node host2 is up; run `muster leave` on it, or repeat with --force",
            ));
        }
        if let Some(rejection) = world.removals_rejected.pop_front() {
            return Err(rejection);
        }
        world.is_led()?;
        world.nodes_removed.push(request);
        Ok(Response::new(v1::RemoveNodeResponse {
            warnings: world.warnings.clone(),
        }))
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        let mut world = self.world();
        if world.aborts_left > 0 {
            world.aborts_left -= 1;
            return Err(Status::aborted(
                "the cluster has settings of a newer version; read them again",
            ));
        }
        world.settings = request.into_inner().spec;
        Ok(Response::new(v1::UpdateClusterResponse { version: 2 }))
    }

    async fn preview_services(
        &self,
        request: Request<v1::PreviewServicesRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        let mut world = self.world();
        world.services_previewed.push(request.into_inner());
        Ok(Response::new(world.preview.clone()))
    }

    async fn preview_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        let mut world = self.world();
        world.nodes_previewed.push(request.into_inner());
        Ok(Response::new(world.preview.clone()))
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> RpcResult<v1::RebalanceResponse> {
        let mut world = self.world();
        let request = request.into_inner();
        let mut plan = world.rebalance.clone();
        plan.moves.truncate(request.max_moves as usize);
        world.rebalances.push(request);
        Ok(Response::new(plan))
    }

    async fn get_unlock_key(
        &self,
        request: Request<v1::GetUnlockKeyRequest>,
    ) -> RpcResult<v1::GetUnlockKeyResponse> {
        let key = &mut self.world().unlock_key;
        let former = key.clone();
        let number = key.as_ref().map_or(0, |key| key.bytes()[0]);
        let change = request.into_inner().change();
        let is_changed = change != v1::LockChange::Unspecified;
        match change {
            v1::LockChange::Unspecified => {}
            v1::LockChange::On | v1::LockChange::Rotate => {
                *key = Some(UnlockKey::from_bytes([number + 1; 32]));
            }
            v1::LockChange::Off => *key = None,
        }
        Ok(Response::new(v1::GetUnlockKeyResponse {
            key: key.as_ref().map(ToString::to_string),
            former_key: former.filter(|_| is_changed).map(|key| key.to_string()),
        }))
    }

    async fn get_join_token(
        &self,
        request: Request<v1::GetJoinTokenRequest>,
    ) -> RpcResult<v1::GetJoinTokenResponse> {
        let mut world = self.world();
        world.is_led()?;
        let request = request.into_inner();
        let response = v1::GetJoinTokenResponse {
            token: format!("MST-1-{}", request.role().as_str_name().to_lowercase()),
            expires_at: request.ttl_ms.map(|ttl| NOW.millis() + ttl),
            uses_left: request.uses,
            managers: world.managers.clone(),
        };
        world.token_requests.push(request);
        Ok(Response::new(response))
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> RpcResult<v1::RotateCaResponse> {
        let mut world = self.world();
        let is_begin = request.into_inner().begin;
        if !is_begin && world.ca_requests.contains(&true) {
            world.is_led()?;
            world.ca_waiting_for.pop();
        }
        world.ca_requests.push(is_begin);
        Ok(Response::new(world.ca()))
    }

    async fn backup(&self, _: Request<v1::BackupRequest>) -> RpcResult<Self::BackupStream> {
        let mut world = self.world();
        world.backup_requests += 1;
        let chunks = world
            .backup
            .chunks(1_000)
            .map(|bytes| v1::BackupChunk {
                bytes: bytes.to_vec(),
            })
            .collect();
        let chunks = world.streamed(chunks);
        Ok(Response::new(Box::pin(tokio_stream::iter(chunks))))
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        Ok(Response::new(v1::ListNodesResponse {
            nodes: self.world().nodes.clone(),
        }))
    }

    async fn get_cluster(
        &self,
        _: Request<v1::GetClusterRequest>,
    ) -> RpcResult<v1::GetClusterResponse> {
        let mut world = self.world();
        world.is_led()?;
        Ok(Response::new(v1::GetClusterResponse {
            id: objects::id("c1"),
            created_at: NOW.millis(),
            task_history_limit: 5,
            heartbeat_ms: 1_000,
            lease_ms: 3_000,
            default_memory_limit_bytes: 1 << 30,
            default_pids_limit: 4_096,
            managers: 1,
            nodes: 1,
            services: 2,
            tasks_running: 7,
            term: 1,
            applied_index: 42,
            version: 1,
            spec: Some(
                world
                    .settings
                    .clone()
                    .unwrap_or_else(|| (&ClusterSpec::default()).into()),
            ),
            incarnation: 1,
            settings: muster_proto::SETTINGS_GENERATION,
            locks_managers: world.unlock_key.is_some(),
        }))
    }
}

impl FakeDaemon {
    fn steer(&self, _: Request<v1::SteerRolloutRequest>) -> RpcResult<v1::UpdateServiceResponse> {
        let mut world = self.world();
        if world.aborts_left > 0 {
            world.aborts_left -= 1;
            return Err(Status::aborted(
                "the service has changed since it was read; read it again",
            ));
        }
        Ok(Response::new(v1::UpdateServiceResponse {
            version: 20,
            warnings: Vec::new(),
        }))
    }
}

impl DaemonState {
    fn is_led(&mut self) -> Result<(), Status> {
        if let Some(left) = self.replaced_left.checked_sub(1) {
            self.replaced_left = left;
            let mut rejection = Status::failed_precondition("this node's manager is stopping");
            for mark in [UNTOUCHED_METADATA, NEXT_MANAGER_METADATA] {
                rejection
                    .metadata_mut()
                    .insert(mark, MetadataValue::from_static("1"));
            }
            return Err(rejection);
        }
        match self.unavailable_left.checked_sub(1) {
            Some(left) => {
                self.unavailable_left = left;
                Err(Status::unavailable(NO_LEADER))
            }
            None => Ok(()),
        }
    }

    /// Rejects calls for managers if this host's node is a worker.
    fn serves_managers(&self) -> Result<(), Status> {
        let own = self.membership.as_ref().map(|own| &own.node_id);
        let is_worker = |node: &v1::Node| Some(&node.id) == own && node.role() == v1::Role::Worker;
        if self.nodes.iter().any(is_worker) {
            Err(Status::failed_precondition(
                "this node is a worker and this is for managers",
            ))
        } else {
            Ok(())
        }
    }

    fn network(&self, name: &str) -> Result<v1::Network, Status> {
        let is_named = |network: &&v1::Network| {
            network.id == name || network.spec.as_ref().is_some_and(|spec| spec.name == name)
        };
        let found = self.networks.iter().find(is_named).cloned();
        found.ok_or_else(|| {
            Status::not_found(format!("no network {name}; `muster network ls` lists them"))
        })
    }

    fn file(&self, kind: i32, name: &str) -> Result<v1::File, Status> {
        let is_named = |file: &&v1::File| {
            let spec = file.spec.as_ref().expect("every file has one");
            spec.kind == kind && (file.id == name || spec.name == name)
        };
        let found = self.files.iter().find(is_named).cloned();
        found.ok_or_else(|| Status::not_found(format!("no secret {name}")))
    }

    /// Returns the services that use the file.
    fn users(&self, file: &v1::File) -> impl Iterator<Item = &v1::Service> {
        let name = file.spec.as_ref().expect("every file has one").name.clone();
        self.services.iter().filter(move |service| {
            let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
            let container = task.and_then(|task| task.container.as_ref());
            container.is_some_and(|container| container.files.iter().any(|file| file.name == name))
        })
    }

    fn ca(&self) -> v1::RotateCaResponse {
        let is_begun = self.ca_requests.contains(&true);
        let new = "2".repeat(64);
        let old = "1".repeat(64);
        let rotating = is_begun && !self.ca_waiting_for.is_empty();
        v1::RotateCaResponse {
            rotating,
            root_digest: if is_begun { new } else { old.clone() },
            previous_digest: rotating.then_some(old),
            waiting_for: self.ca_waiting_for.clone(),
            nodes: 3,
            roots_pem: vec![
                "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".to_owned(),
            ],
        }
    }
}
