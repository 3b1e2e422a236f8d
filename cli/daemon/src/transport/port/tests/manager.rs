//! The services of a real manager behind the port. A session belongs to the node in the
//! certificate, no worker speaks for another, and messages have a size limit.

use std::{
    convert::Infallible,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use hyper::body::{Body as HttpBody, Bytes, Frame};
use muster_ca::{Authority, ClusterKey, NodeKey};
use muster_core::{command::Command, formats::LOG_FORMAT};
use muster_manager::{Config, Handle, Manager, Platform, Start, bootstrap, preflight::Preflight};
use muster_proto::v1::{
    self,
    agent_message::{Hello, Message, Reports},
    dispatcher_client::DispatcherClient,
    manager_message,
    membership_client::MembershipClient,
};
use muster_raft::{
    consensus::{Peer, alone::SingleNodeTransport},
    platform::{
        clock::{Clock, WallClock},
        connect::{Connect, Stream as Duplex},
        random::HostRandom,
    },
};
use muster_types::{
    assignment::{AGENT_MESSAGE_BYTES_MAX, SESSION_PROTOCOL},
    cluster::ClusterSpec,
    election_timeout::ElectionTimeout,
    endpoint::Protocol,
    id::{NodeId, ServiceId, TaskId},
    node::{Availability, NodeSpec, Role},
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
    service::ServiceSpec,
    task_state::TaskState,
};
use tempfile::TempDir;
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Request, Status, Streaming, body::Body, metadata::MetadataValue, service::Routes,
};
use tower::{Service, ServiceExt, util::BoxCloneSyncService};

use super::site::{
    ANOTHER_WORKER, CLUSTER, MYSELF, NEW, ORIGIN, PASSED_ON, TestPort, WORKER, name_of, soon,
};

#[derive(Debug)]
struct NoHost;

#[async_trait]
impl Preflight for NoHost {
    async fn resolve_image(
        &self,
        _image: &str,
        _login: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        Err(ResolveError::Missing("no registry has it".to_owned()))
    }

    async fn check_login(
        &self,
        _login: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        Ok(None)
    }

    async fn check_ingress_port(
        &self,
        _protocol: Protocol,
        _port: u16,
        _ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        Ok(())
    }
}

/// The only manager forwards nothing.
#[derive(Debug)]
struct NoForwarding;

impl Connect for NoForwarding {
    fn connect(&self, _peer: &Peer) -> BoxFuture<'static, io::Result<Duplex>> {
        Box::pin(async { Err(io::ErrorKind::HostUnreachable.into()) })
    }
}

/// A body that sends these bytes and never completes.
struct EndlessBody(Option<Bytes>);

impl HttpBody for EndlessBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.0.take() {
            Some(bytes) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
            None => Poll::Pending,
        }
    }
}

struct RunningManager {
    site: TestPort,
    handle: Handle,
    stop: CancellationToken,
    manager: JoinHandle<()>,
    _dir: TempDir,
}

impl RunningManager {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cluster_key = ClusterKey::generate().expect("random");
        let key = NodeKey::generate().expect("random");
        let spec = ClusterSpec::default();
        let now = WallClock.now();
        let begun = bootstrap::begin(
            CLUSTER,
            MYSELF,
            &key.public_der(),
            (&cluster_key, None),
            spec,
            now,
            &HostRandom,
        )
        .expect("a CA");
        let config = Config {
            data_dir: dir.path().to_owned(),
            cluster_id: CLUSTER,
            node_id: MYSELF,
            raft_id: 1,
            advertise_addr: "127.0.0.1:7377".to_owned(),
            cluster_key,
            preflight: Arc::new(NoHost),
            election_timeout: ElectionTimeout::DEFAULT,
        };
        let begin = Start::Cluster(begun.bootstrap);
        let outside = Platform::of_host(Arc::new(SingleNodeTransport));
        let manager = soon("opening", Manager::open(config, outside, begin))
            .await
            .expect("opens");
        let handle = manager.handle();
        let membership = handle.forward(Arc::new(NoForwarding), handle.membership());
        let routes = Routes::new(handle.dispatcher())
            .add_service(membership)
            .prepare();
        let stop = CancellationToken::new();
        let shutdown = stop.clone();
        let manager = tokio::spawn(async move { manager.run(shutdown).await.expect("runs") });
        let authority = Authority::create(CLUSTER, now).expect("a CA");
        let site = TestPort::start_with(authority, BoxCloneSyncService::new(routes)).await;
        Self {
            site,
            handle,
            stop,
            manager,
            _dir: dir,
        }
    }

    async fn propose(&self, command: Command) {
        soon("the command", self.handle.replica().propose(command))
            .await
            .expect("is carried out");
    }

    async fn admit(&self, node: NodeId, availability: Availability) {
        let spec = NodeSpec {
            role: Role::Worker,
            availability,
            ..NodeSpec::default()
        };
        let address = format!("10.0.0.{}:7377", node.bits());
        let join = self
            .handle
            .replica()
            .read(|state| muster_fixtures::admission(state, node, spec, &address));
        self.propose(join).await;
    }

    fn state_of(&self, task: TaskId) -> TaskState {
        self.handle
            .replica()
            .read(|state| state.task(task).expect("it has a row").status.state)
    }

    fn knows(&self, node: NodeId) -> bool {
        self.handle
            .replica()
            .read(|state| state.node(node).is_some())
    }

    fn membership(&self, node: NodeId) -> MembershipClient<tonic::transport::Channel> {
        MembershipClient::new(self.site.channel(&self.site.keeper(node, Role::Worker)))
    }

    /// Opens a session with the certificate of `node` and sends `first`.
    async fn session(&self, node: NodeId, role: Role, first: Message) -> Result<Session, Status> {
        let (say, said) = mpsc::channel(4);
        say.send(v1::AgentMessage {
            message: Some(first),
        })
        .await
        .expect("room");
        let mut client = DispatcherClient::new(self.site.channel(&self.site.keeper(node, role)));
        let opened = soon("the session", client.session(ReceiverStream::new(said))).await?;
        Ok(Session {
            say,
            received: opened.into_inner(),
        })
    }

    async fn stop(self) {
        self.stop.cancel();
        soon("the manager's exit", self.manager)
            .await
            .expect("no panic");
        self.site.stop().await;
    }
}

struct Session {
    say: mpsc::Sender<v1::AgentMessage>,
    received: Streaming<v1::ManagerMessage>,
}

impl Session {
    /// Waits for the first message that `find` recognizes.
    async fn receive<T>(
        &mut self,
        what: &str,
        find: impl Fn(manager_message::Message) -> Option<T>,
    ) -> T {
        let received = async {
            loop {
                let message = self
                    .received
                    .message()
                    .await
                    .expect("the session goes on")
                    .expect("the session goes on");
                if let Some(found) = message.message.and_then(&find) {
                    return found;
                }
            }
        };
        soon(what, received).await
    }

    /// Returns the tasks of the next message about tasks for which `holds` is true.
    async fn tasks(
        &mut self,
        what: &str,
        holds: impl Fn(&[v1::Assignment]) -> bool,
    ) -> Vec<v1::Assignment> {
        self.receive(what, |message| match message {
            manager_message::Message::Assignments(tasks) => {
                Some(tasks.assign).filter(|tasks| holds(tasks))
            }
            _ => None,
        })
        .await
    }

    /// Returns once the reports are acknowledged.
    async fn report(&mut self, reports: Vec<v1::TaskReport>) {
        let report = Message::Reports(Reports {
            sequence: 1,
            reports,
        });
        self.say
            .send(v1::AgentMessage {
                message: Some(report),
            })
            .await
            .expect("the session goes on");
        self.receive("the acknowledgement", |message| match message {
            manager_message::Message::ReportsAck(ack) => Some(ack),
            _ => None,
        })
        .await;
    }
}

/// Builds a request as a manager would forward it for [`WORKER`].
fn in_the_workers_name<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(PASSED_ON.0, MetadataValue::from_static(PASSED_ON.1));
    request
        .metadata_mut()
        .insert(ORIGIN, name_of(WORKER).parse().expect("ASCII"));
    request
}

fn runs(task: &v1::Assignment) -> v1::TaskReport {
    let status = v1::TaskStatus {
        state: v1::TaskState::Running.into(),
        at: 1_000,
        ..v1::TaskStatus::default()
    };
    v1::TaskReport {
        task_id: task.task_id.clone(),
        fence: task.fence,
        status: Some(status),
    }
}

fn described() -> Option<v1::NodeDescription> {
    Some(v1::NodeDescription {
        hostname: "b".to_owned(),
        os: "linux".to_owned(),
        arch: "x86_64".to_owned(),
        resources: Some(v1::Resources {
            nano_cpus: 1_000_000_000,
            memory_bytes: 1 << 30,
        }),
        engine: "sim".to_owned(),
        settings: muster_proto::SETTINGS_GENERATION,
        ..v1::NodeDescription::default()
    })
}

fn hello(node: NodeId) -> Message {
    Message::Hello(Hello {
        cluster_id: CLUSTER.to_string(),
        node_id: node.to_string(),
        protocol: SESSION_PROTOCOL,
        description: described(),
        ..Hello::default()
    })
}

#[tokio::test]
async fn a_session_is_that_of_the_certificates_node() {
    let running = RunningManager::start().await;
    running.admit(ANOTHER_WORKER, Availability::Active).await;
    let mut own = running
        .session(MYSELF, Role::Manager, hello(MYSELF))
        .await
        .expect("its own");
    assert!(
        soon("the welcome", own.received.message())
            .await
            .expect("no error")
            .is_some()
    );

    for (node, role) in [(NEW, Role::Manager), (ANOTHER_WORKER, Role::Worker)] {
        let Err(rejected) = running.session(node, role, hello(MYSELF)).await else {
            panic!("another's")
        };
        assert_eq!(rejected.code(), Code::PermissionDenied);
        assert!(
            rejected
                .message()
                .contains("its certificate is that of node"),
            "{rejected}"
        );
    }
    let Err(rejected) = running.session(NEW, Role::Manager, hello(NEW)).await else {
        panic!("no member")
    };
    assert_eq!(rejected.code(), Code::PermissionDenied);
    assert!(
        rejected
            .message()
            .contains("is not a member of this cluster"),
        "{rejected}"
    );
    running.stop().await;
}

#[tokio::test]
async fn a_worker_reports_on_no_task_of_another() {
    let running = RunningManager::start().await;
    running.admit(WORKER, Availability::Active).await;
    running.admit(ANOTHER_WORKER, Availability::Drain).await;
    let spec = ServiceSpec::new("web", "app:1");
    running
        .propose(Command::CreateService {
            id: ServiceId::from_bits(1),
            spec: Box::new(spec),
        })
        .await;
    let mut own = running
        .session(WORKER, Role::Worker, hello(WORKER))
        .await
        .expect("a session");
    let tasks = own.tasks("a task", |tasks| !tasks.is_empty()).await;
    let task: TaskId = tasks[0].task_id.parse().expect("an id");

    let mut another = running
        .session(ANOTHER_WORKER, Role::Worker, hello(ANOTHER_WORKER))
        .await
        .expect("a session");
    assert_eq!(
        another.tasks("the whole set", |_| true).await,
        [],
        "nor does it receive it"
    );
    another.report(vec![runs(&tasks[0])]).await;
    assert!(
        running.state_of(task) < TaskState::Running,
        "settled, and not taken"
    );
    own.report(vec![runs(&tasks[0])]).await;
    assert_eq!(running.state_of(task), TaskState::Running);
    running.stop().await;
}

#[tokio::test]
async fn a_worker_cannot_renew_or_leave_for_another() {
    let running = RunningManager::start().await;
    running.admit(WORKER, Availability::Active).await;
    running.admit(ANOTHER_WORKER, Availability::Active).await;
    let mut another = running.membership(ANOTHER_WORKER);
    let public_key = NodeKey::generate().expect("random").public_der();
    let request = v1::RenewRequest {
        cluster_keys: Vec::new(),
        public_key,
        log_format: LOG_FORMAT.into(),
    };
    let granted = soon("the renewal", another.renew(in_the_workers_name(request)))
        .await
        .expect("its own");
    assert_eq!(granted.into_inner().node_id, ANOTHER_WORKER.to_string());
    let is_renewed = |node| {
        let joined_with = Some(muster_fixtures::certificate(node, Role::Worker));
        running
            .handle
            .replica()
            .read(|state| state.node(node).expect("a node").certificate != joined_with)
    };
    assert!(is_renewed(ANOTHER_WORKER) && !is_renewed(WORKER));

    let request = in_the_workers_name(v1::DepartRequest::default());
    soon("leaving", another.depart(request))
        .await
        .expect("lets itself go");
    assert!(running.knows(WORKER) && !running.knows(ANOTHER_WORKER));
    running.stop().await;
}

/// The manager holds a message in memory before it checks anything in it.
#[tokio::test]
async fn a_request_of_a_stranger_is_limited_to_the_size_of_a_join() {
    let running = RunningManager::start().await;
    let mut stranger = running.site.nobody().await;
    let request = http::Request::post("/muster.v1.Membership/Join")
        .header("content-type", "application/grpc");
    let request = request
        .body(Body::new(EndlessBody(Some(vec![0; 64 << 10].into()))))
        .expect("a request");
    let responded = async { stranger.ready().await?.call(request).await };
    let response = soon("a response before the body is complete", responded)
        .await
        .expect("a response");
    let reply = Status::from_header_map(response.headers()).expect("a status");
    assert_eq!(reply.code(), Code::OutOfRange, "{reply}");
    running.stop().await;
}

#[tokio::test]
async fn a_message_beyond_the_limit_closes_only_its_session() {
    let running = RunningManager::start().await;
    let mut other = running
        .session(MYSELF, Role::Manager, hello(MYSELF))
        .await
        .expect("a session");
    soon("the welcome", other.received.message())
        .await
        .expect("no error");

    let mut huge = hello(MYSELF);
    if let Message::Hello(hello) = &mut huge {
        hello.cluster_id = "x".repeat(AGENT_MESSAGE_BYTES_MAX + 1);
    }
    let Err(rejected) = running.session(MYSELF, Role::Manager, huge).await else {
        panic!("too large")
    };
    assert_eq!(rejected.code(), Code::OutOfRange, "{rejected}");
    other.report(Vec::new()).await;
    running.stop().await;
}
