//! A fake daemon on a real socket. It returns the responses that a test prescribes, and records the
//! requests. Each gRPC service has a module, and all of them share one [`DaemonState`].

mod containers;
mod control;
mod doctor;
mod empty;
mod events;
mod images;
mod local;
mod overlap;
mod stacks;
mod volumes;

use std::{
    collections::VecDeque,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use muster_proto::{
    unlock_key::UnlockKey,
    v1::{
        self, access_server::AccessServer, cluster_images_server::ClusterImagesServer,
        containers_server::ContainersServer, control_server::ControlServer,
        doctor_server::DoctorServer, events_server::EventsServer, images_server::ImagesServer,
        local_server::LocalServer, routes_server::RoutesServer, stacks_server::StacksServer,
        volumes_server::VolumesServer,
    },
};
use muster_types::lock::MutexExt;
use tokio::net::UnixListener;
use tokio_stream::{Stream, wrappers::UnixListenerStream};
use tonic::{Response, Status, transport::Server};

use self::{empty::EmptyResponses, overlap::OverlapLayer};
use super::FakeEnvironment;
use crate::out::Out;

type RpcResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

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
    /// Sorted, because removals are sent together.
    pub(crate) networks_removed: Vec<String>,
    /// Number of removals of networks that are still rejected because tasks have not stopped yet.
    pub(crate) networks_busy: u32,
    /// Secrets and configs. Those that are created are not added.
    pub(crate) files: Vec<v1::File>,
    /// Content of every config.
    pub(crate) content: Vec<u8>,
    pub(crate) files_created: Vec<v1::CreateFileRequest>,
    pub(crate) files_updated: Vec<v1::UpdateFileRequest>,
    /// Sorted, because removals are sent together.
    pub(crate) files_removed: Vec<String>,
    /// The lists of volumes, for each request in turn. The last one stays.
    pub(crate) volumes: VecDeque<Vec<v1::Volume>>,
    pub(crate) promotions: Vec<v1::PromoteVolumeRequest>,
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
    /// Methods whose calls get no response until this many of them are in flight.
    pub(crate) overlapping: Vec<(&'static str, usize)>,
}

/// Response of managers that have no leader.
const NO_LEADER: &str = "the managers have no leader; try again in a moment";

impl DaemonState {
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
        args.iter().map(Into::into),
        &mut out,
        environment,
        &crate::testing::NoStandaloneCommands,
    );

    drop(stop);
    server.join().expect("the fake daemon exits");
    let foreign = crate::app::advice::foreign_flags_in_errors(&args[1..], &stderr.text());
    assert!(
        foreign.is_empty(),
        "`{line}` has no {foreign:?}: {}",
        stderr.text()
    );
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
        let overlap = OverlapLayer::new(&fake.world().overlapping);
        let server = Server::builder()
            .layer(overlap)
            .add_service(ControlServer::new(fake.clone()))
            .add_service(ContainersServer::new(fake.clone()))
            .add_service(EventsServer::new(fake.clone()))
            .add_service(ImagesServer::new(fake.clone()))
            .add_service(StacksServer::new(fake.clone()))
            .add_service(VolumesServer::new(fake.clone()))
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
