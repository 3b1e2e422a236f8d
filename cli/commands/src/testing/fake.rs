//! A fake daemon on a real socket. It returns the responses that a test prescribes, and records the
//! requests.

mod empty;
mod stacks;

use std::{
    collections::VecDeque,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_proto::{
    metadata::{NEXT_MANAGER_METADATA, UNTOUCHED_METADATA},
    rejection::RejectionReason,
    unlock_key::UnlockKey,
    v1::{
        self,
        access_server::AccessServer,
        cluster_images_server::ClusterImagesServer,
        containers_server::{Containers, ContainersServer},
        control_server::{Control, ControlServer},
        doctor_server::{Doctor, DoctorServer},
        events_server::{Events, EventsServer},
        images_server::{Images, ImagesServer},
        local_server::{Local, LocalServer},
        routes_server::RoutesServer,
        stacks_server::StacksServer,
    },
};
use muster_types::{cluster::ClusterSpec, lock::MutexExt};
use tokio::net::UnixListener;
use tokio_stream::{Stream, StreamExt, wrappers::UnixListenerStream};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue, transport::Server};

use self::empty::EmptyResponses;
use super::{FakeEnvironment, judged::TestJudge};
use crate::out::Out;

/// State of the fake daemon.
#[derive(Clone, Debug, Default)]
pub(crate) struct DaemonState {
    pub(crate) services: Vec<v1::Service>,
    pub(crate) tasks: Vec<v1::Task>,
    pub(crate) nodes: Vec<v1::Node>,
    pub(crate) logs: Vec<v1::LogLine>,
    pub(crate) membership: Option<v1::Member>,
    /// Returned with every service.
    pub(crate) closed_ports: Vec<v1::ClosedPortOnNode>,
    /// The limits in force, returned with every service.
    pub(crate) limits: Option<v1::Limits>,
    /// Snapshots that a watch returns, in order. The stream stays open after the last one.
    pub(crate) watched: Vec<v1::WatchServiceResponse>,
    /// Number of updates that are still rejected because the service or node has changed.
    pub(crate) aborts_left: u32,
    pub(crate) created: Vec<v1::ServiceSpec>,
    pub(crate) updated: Vec<v1::UpdateServiceRequest>,
    pub(crate) nodes_updated: Vec<v1::UpdateNodeRequest>,
    pub(crate) removed: Vec<String>,
    pub(crate) logs_request: Option<v1::ServiceLogsRequest>,
    pub(crate) nodes_removed: Vec<v1::RemoveNodeRequest>,
    /// Rejections of forced removals of nodes, in order. The next removal succeeds.
    pub(crate) removals_rejected: VecDeque<Status>,
    pub(crate) warnings: Vec<String>,
    pub(crate) token_requests: Vec<v1::GetJoinTokenRequest>,
    pub(crate) managers: Vec<String>,
    /// Nodes that a rotation of the CA still waits for. Each request removes one.
    pub(crate) ca_waiting_for: Vec<String>,
    pub(crate) ca_requests: Vec<bool>,
    pub(crate) backup: Vec<u8>,
    pub(crate) backup_requests: u32,
    pub(crate) joined: Vec<v1::JoinClusterRequest>,
    pub(crate) restored: Vec<v1::RestoreRequest>,
    /// Reason why no cluster can start on this host.
    pub(crate) no_beginning: Option<&'static str>,
    pub(crate) engine_unavailable: Option<&'static str>,
    pub(crate) engine_problems: Vec<&'static str>,
    pub(crate) engine_reason: v1::EngineReason,
    pub(crate) recovered: Vec<v1::RecoverRequest>,
    pub(crate) connected: Vec<v1::ConnectContainerRequest>,
    pub(crate) disconnected: Vec<v1::DisconnectContainerRequest>,
    /// Number of streams of a watch, of logs or of a backup that still close after their first
    /// message, because there is no leader.
    pub(crate) breaks_left: u32,
    /// Response to dry runs.
    pub(crate) preview: v1::PreviewResponse,
    pub(crate) services_previewed: Vec<v1::PreviewServicesRequest>,
    pub(crate) nodes_previewed: Vec<v1::UpdateNodeRequest>,
    pub(crate) rebalance: v1::RebalanceResponse,
    pub(crate) rebalances: Vec<v1::RebalanceRequest>,
    /// `None` stands for the settings of a new cluster.
    pub(crate) settings: Option<v1::ClusterSpec>,
    pub(crate) commands: Vec<v1::exec_input::Begin>,
    /// What a command in a container prints, and its exit code.
    pub(crate) output: Vec<v1::exec_output::Message>,
    /// Use of each task, for each question in turn.
    pub(crate) usage: VecDeque<v1::StatsResponse>,
    /// Each node's response to a clean-up.
    pub(crate) cleanups: Vec<v1::NodeCleanup>,
    /// Responses of a stream of events that come after the position in the request.
    pub(crate) events: Vec<v1::WatchEventsResponse>,
    pub(crate) event_requests: Vec<v1::WatchEventsRequest>,
    pub(crate) images: Vec<v1::Image>,
    pub(crate) images_removed: Vec<String>,
    /// Archives that were loaded.
    pub(crate) images_loaded: Vec<Vec<u8>>,
    pub(crate) images_pulled: Vec<v1::PullImageRequest>,
    pub(crate) networks: Vec<v1::Network>,
    /// Services and their addresses, returned with every network.
    pub(crate) network_services: Vec<v1::NetworkService>,
    pub(crate) networks_created: Vec<v1::NetworkSpec>,
    pub(crate) networks_removed: Vec<String>,
    /// Number of removals of networks that are still rejected because tasks have not stopped yet.
    pub(crate) networks_busy: u32,
    /// Secrets and configs. Those that are created are not added.
    pub(crate) files: Vec<v1::File>,
    /// Content of every config.
    pub(crate) content: Vec<u8>,
    pub(crate) files_created: Vec<v1::CreateFileRequest>,
    pub(crate) files_updated: Vec<v1::UpdateFileRequest>,
    pub(crate) files_removed: Vec<String>,
    pub(crate) logins: Vec<v1::StoredLogin>,
    pub(crate) problems: v1::ListProblemsResponse,
    pub(crate) losses: Vec<v1::HostLoss>,
    pub(crate) credentials_stored: Vec<v1::Login>,
    /// Credentials that came with the creation or the update of a service.
    pub(crate) service_credentials: Vec<v1::Login>,
    pub(crate) deployed: Vec<v1::DeployStackRequest>,
    pub(crate) credentials_removed: Vec<String>,
    /// Registries reject all credentials.
    pub(crate) rejects_credentials: bool,
    /// Progress of a drain and of moves, in order. The streams stay open after the last response.
    pub(crate) drained: Vec<v1::WatchNodeResponse>,
    pub(crate) moved: Vec<v1::WatchMovesResponse>,
    /// This host's node was demoted or removed, so its updates are rejected.
    pub(crate) denies_updates: bool,
    /// Somebody else demotes this host's node as soon as a node was updated.
    pub(crate) demotes_own: bool,
    /// Key that unlocks managers. Each change makes the next one.
    pub(crate) unlock_key: Option<UnlockKey>,
    /// Number of calls about the cluster that are still rejected because there is no leader.
    pub(crate) unavailable_left: u32,
    /// Added to `unavailable_left` when a service has been created.
    pub(crate) unavailable_after_create: u32,
    /// Number of calls about the cluster that still arrive while one manager of this host replaces
    /// another.
    pub(crate) replaced_left: u32,
}

/// Response of managers that have no leader.
const NO_LEADER: &str = "the managers have no leader; try again in a moment";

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

    fn may_begin(&self) -> Result<(), Status> {
        self.no_beginning
            .map_or(Ok(()), |why| Err(Status::failed_precondition(why)))
    }

    /// Returns the messages of a stream, which breaks if `breaks_left` says so.
    fn streamed<T>(&mut self, messages: Vec<T>) -> Vec<Result<T, Status>> {
        let mut messages: Vec<Result<T, Status>> = messages.into_iter().map(Ok).collect();
        if let Some(left) = self.breaks_left.checked_sub(1) {
            self.breaks_left = left;
            messages.truncate(1);
            messages.push(Err(Status::unavailable(NO_LEADER)));
        }
        messages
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

#[derive(Clone, Debug, Default)]
struct FakeDaemon(Arc<Mutex<DaemonState>>);

impl FakeDaemon {
    fn world(&self) -> MutexGuard<'_, DaemonState> {
        self.0.locked()
    }
}

/// Output and exit code of a command, and the state of the daemon after it.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: u8,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) world: DaemonState,
}

/// Runs one command line against a daemon with this state.
pub(crate) fn run(world: DaemonState, line: &str) -> CommandResult {
    run_within(&FakeEnvironment::default(), world, line)
}

/// Runs a command line with a short timeout. Returns the first run that showed its progress in time.
pub(crate) fn run_until_timeout(world: &DaemonState, line: &str, progress: &str) -> CommandResult {
    let mut runs = (0..100).map(|_| run(world.clone(), line));
    runs.find(|ran| ran.stderr.contains(progress))
        .unwrap_or_else(|| panic!("`{line}` never shows \"{progress}\""))
}

/// Runs one command line in the given environment.
pub(crate) fn run_within(
    environment: &FakeEnvironment,
    world: DaemonState,
    line: &str,
) -> CommandResult {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = dir.path().join("muster.sock");
    let fake = FakeDaemon(Arc::new(Mutex::new(world)));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let (ready, is_ready) = std::sync::mpsc::channel();
    let server = std::thread::spawn({
        let fake = fake.clone();
        let socket = socket.clone();
        move || serve(fake, socket, &ready, stopped)
    });
    is_ready.recv().expect("the fake daemon listens");

    let (mut out, stdout, stderr) = Out::captured();
    let mut args = vec![
        "muster".to_owned(),
        "--host".to_owned(),
        socket.display().to_string(),
    ];
    args.extend(crate::spec::words::split(line).expect("the line can be split"));
    let code = crate::run(
        args.into_iter().map(Into::into),
        &mut out,
        environment,
        &crate::testing::NoStandaloneCommands,
    );

    drop(stop);
    server.join().expect("the fake daemon exits");
    let world = fake.world().clone();
    CommandResult {
        code,
        stdout: stdout.text(),
        stderr: stderr.text(),
        world,
    }
}

fn serve(
    fake: FakeDaemon,
    socket: PathBuf,
    ready: &std::sync::mpsc::Sender<()>,
    stopped: tokio::sync::oneshot::Receiver<()>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let listener = UnixListener::bind(&socket).expect("a socket");
        ready.send(()).expect("the test waits");
        let server = Server::builder()
            .add_service(ControlServer::new(fake.clone()))
            .add_service(ContainersServer::new(fake.clone()))
            .add_service(EventsServer::new(fake.clone()))
            .add_service(ImagesServer::new(fake.clone()))
            .add_service(StacksServer::new(fake.clone()))
            .add_service(DoctorServer::new(fake.clone()))
            .add_service(EmptyResponses::<AccessServer<()>>::to(&["GetAccess"]))
            .add_service(EmptyResponses::<ClusterImagesServer<()>>::to(&[
                "RemoveClusterImages",
            ]))
            .add_service(EmptyResponses::<RoutesServer<()>>::to(&[
                "GetRoutingSettings",
                "ListRoutes",
            ]))
            .add_service(LocalServer::new(fake))
            .serve_with_incoming(UnixListenerStream::new(listener));
        tokio::select! {
            outcome = server => outcome.expect("the fake daemon serves"),
            // The sender is dropped when the command has finished.
            _ = stopped => {}
        }
    });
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

type RpcResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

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
        let id = super::objects::id(&format!("s{}", spec.name));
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
        let id = super::objects::id(&format!("w{}", spec.name));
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
        let id = super::objects::id(&format!("f{name}"));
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
            expires_at: request.ttl_ms.map(|ttl| super::NOW.millis() + ttl),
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
            id: super::objects::id("c1"),
            created_at: super::NOW.millis(),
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

#[tonic::async_trait]
impl Doctor for FakeDaemon {
    /// Only the engine has findings, and only a request for all checks includes it.
    async fn examine(
        &self,
        request: Request<v1::ExamineRequest>,
    ) -> RpcResult<v1::ExamineResponse> {
        let world = self.world();
        let mut messages = Vec::new();
        if request.get_ref().checks.is_empty() {
            if let Some(reason) = world.engine_unavailable {
                messages.push(format!("this node runs no tasks yet: {reason}"));
            }
            messages.extend(
                world
                    .engine_problems
                    .iter()
                    .map(|&problem| problem.to_owned()),
            );
        }
        let findings = messages.into_iter().map(|message| v1::Finding {
            severity: v1::Severity::Warning.into(),
            message,
            ..v1::Finding::default()
        });
        Ok(Response::new(v1::ExamineResponse {
            findings: findings.collect(),
        }))
    }
}

#[tonic::async_trait]
impl Local for FakeDaemon {
    async fn init(&self, request: Request<v1::InitRequest>) -> RpcResult<v1::InitResponse> {
        Ok(Response::new(v1::InitResponse {
            cluster_id: super::objects::id("c1"),
            node_id: super::objects::id("n1"),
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
            cluster_id: super::objects::id("c1"),
            node_id: super::objects::id("n1"),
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
            cluster_id: super::objects::id("c1"),
            node_id: super::objects::id("n2"),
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
            cluster_id: super::objects::id("c1"),
            node_id: super::objects::id("n9"),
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
            cluster_id: super::objects::id("c1"),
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
