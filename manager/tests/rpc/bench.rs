//! A cluster of one manager in a temporary directory, served on loopback.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use muster_ca::{ClusterKey, NodeKey, PeerIdentity};
use muster_core::{formats::LOG_FORMAT, state::CommandOutcome};
use muster_manager::{Config, Handle, Manager, Platform, Start, bootstrap, preflight::Preflight};
use muster_proto::v1::{
    self, control_client::ControlClient, dispatcher_client::DispatcherClient,
    membership_client::MembershipClient, stacks_client::StacksClient,
    volumes_client::VolumesClient,
};
use muster_raft::{
    consensus::alone::SingleNodeTransport,
    platform::{
        clock::{Clock, WallClock},
        random::HostRandom,
    },
};
use muster_types::{
    as_written::AsWritten,
    cluster::ClusterSpec,
    container::ContainerSpec,
    election_timeout::ElectionTimeout,
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    id::{ClusterId, NodeId},
    isolation::OnIsolation,
    node::{NodeSpec, Role},
    pin::{ImagePin, Resolution, ResolveError},
    placement::Placement,
    registry::{CredentialsError, RegistryCredentials, RegistrySecret},
    resources::ResourceRequirements,
    restart::RestartPolicy,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
    time::Timestamp,
};
use tempfile::TempDir;
use tokio::{sync::Barrier, task::JoinSet};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Status,
    service::interceptor::InterceptedService,
    transport::{Channel, Server},
};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bits(1);
pub(crate) const NODE: NodeId = NodeId::from_bits(2);
/// Outlasts a test, because the agents of these tests send no heartbeats by themselves.
pub(crate) const LEASE: Duration = Duration::from_secs(60);
/// Initial digests of `app:1` and `app:2`.
pub(crate) const ONE: &str =
    "sha256:1111111111111111111111111111111111111111111111111111111111111111";
pub(crate) const TWO: &str =
    "sha256:2222222222222222222222222222222222222222222222222222222222222222";
/// Password that `private.example` accepts from every user.
pub(crate) const REGISTRYS_PASSWORD: &str = "hunter2";
/// Maximum wait for any event. It is far above the time that events take, so only a hang
/// reaches it.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

pub(crate) async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, happens)
        .await
        .unwrap_or_else(|_| panic!("{what} did not happen in {DEADLINE:?}"))
}

/// Responses of this host: the images in a registry, and the ports that are held. Tests change them.
#[derive(Debug, Default)]
pub(crate) struct StubHost(
    Mutex<(BTreeMap<String, String>, BTreeSet<u16>)>,
    Mutex<Option<Arc<Barrier>>>,
);

impl StubHost {
    pub(crate) fn push(&self, image: &str, digest: &str) {
        self.0
            .lock()
            .expect("no test panics with it")
            .0
            .insert(image.to_owned(), digest.to_owned());
    }

    /// The next query to the registry waits at the barrier twice: when it arrives, and before its response.
    pub(crate) fn delay_query(&self) -> Arc<Barrier> {
        Arc::clone(
            self.1
                .lock()
                .expect("no test panics with it")
                .insert(Arc::new(Barrier::new(2))),
        )
    }

    /// Marks a port as held by "another process".
    pub(crate) fn hold(&self, port: u16) {
        self.0
            .lock()
            .expect("no test panics with it")
            .1
            .insert(port);
    }
}

#[async_trait]
impl Preflight for StubHost {
    async fn resolve_image(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        let delay = self.1.lock().expect("no test panics with it").take();
        if let Some(barrier) = delay {
            barrier.wait().await;
            barrier.wait().await;
        }
        if image.starts_with("private.example/") && !login.is_some_and(is_right) {
            return Err(ResolveError::Denied("unauthorized".to_owned()));
        }
        let (images, _) = &*self.0.lock().expect("no test panics with it");
        images
            .get(image)
            .cloned()
            .map(|digest| ImagePin::Digest(digest).into())
            .ok_or_else(|| ResolveError::Missing("manifest unknown".to_owned()))
    }

    async fn check_login(
        &self,
        login: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        match login.registry.as_str() {
            "private.example" if is_right(login) => Ok(None),
            "private.example" => Err(CredentialsError::Rejected("unauthorized".to_owned())),
            _ => Err(CredentialsError::Unknown("connection refused".to_owned())),
        }
    }

    async fn check_ingress_port(
        &self,
        _protocol: Protocol,
        port: u16,
        _ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        let (_, held) = &*self.0.lock().expect("no test panics with it");
        if held.contains(&port) {
            Err(format!(
                "port {port} is in use on this host by another process; stop it or take another"
            ))
        } else {
            Ok(())
        }
    }
}

fn is_right(login: &RegistryCredentials) -> bool {
    login.secret == RegistrySecret::Password(REGISTRYS_PASSWORD.to_owned())
}

pub(crate) struct Bench {
    pub(crate) cluster_key: ClusterKey,
    pub(crate) handle: Handle,
    pub(crate) host: Arc<StubHost>,
    pub(crate) control: ControlClient<Channel>,
    channel: Channel,
    stop_manager: CancellationToken,
    stop_server: CancellationToken,
    tasks: JoinSet<()>,
    _dir: TempDir,
}

impl Bench {
    pub(crate) async fn start() -> Self {
        let myself = PeerIdentity {
            cluster_id: CLUSTER,
            node_id: NODE,
            role: Role::Manager,
            raft_id: None,
            root: None,
            key: None,
            expires_at: Timestamp::MAX,
        };
        Self::start_as(myself).await
    }

    /// Starts a cluster that was created by a version with this log format.
    pub(crate) async fn start_older(log_format: u16) -> Self {
        let myself = PeerIdentity {
            cluster_id: CLUSTER,
            node_id: NODE,
            role: Role::Manager,
            raft_id: None,
            root: None,
            key: None,
            expires_at: Timestamp::MAX,
        };
        Self::start_with(myself, log_format).await
    }

    /// A caller of the dispatcher counts as this node, unless it sends [`CALLER`].
    pub(crate) async fn start_as(peer: PeerIdentity) -> Self {
        Self::start_with(peer, LOG_FORMAT).await
    }

    async fn start_with(peer: PeerIdentity, log_format: u16) -> Self {
        let key = ClusterKey::generate().expect("random");
        let node_key = NodeKey::generate().expect("random");
        let spec = ClusterSpec {
            no_new_privileges: true,
            lease: LEASE,
            ..ClusterSpec::default()
        };
        let now = WallClock.now();
        let mut begun = bootstrap::begin(
            CLUSTER,
            NODE,
            &node_key.public_der(),
            (&key, None),
            spec,
            now,
            &HostRandom,
        )
        .expect("a CA");
        begun.bootstrap.trust.log_format = log_format;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let host = Arc::new(StubHost::default());
        host.push("app:1", ONE);
        host.push("app:2", TWO);
        let config = Config {
            data_dir: dir.path().to_owned(),
            cluster_id: CLUSTER,
            node_id: NODE,
            raft_id: 1,
            advertise_addr: "127.0.0.1:7377".to_owned(),
            cluster_key: key.clone(),
            preflight: host.clone(),
            election_timeout: ElectionTimeout::DEFAULT,
        };
        let platform = Platform::of_host(Arc::new(SingleNodeTransport));
        let begin = Start::Cluster(begun.bootstrap);
        let manager = soon("opening", Manager::open(config, platform, begin))
            .await
            .expect("opens");
        let handle = manager.handle();
        let stop_manager = CancellationToken::new();
        let stop_server = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let stop = stop_manager.clone();
        tasks.spawn(async move { manager.run(stop).await.expect("runs") });

        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0))
            .await
            .expect("loopback");
        let address = listener.local_addr().expect("bound");
        let identified =
            InterceptedService::new(handle.dispatcher(), move |mut request: Request<()>| {
                let caller = request.metadata().get(CALLER);
                let caller = caller.and_then(|id| id.to_str().ok()?.parse().ok());
                let node_id = caller.unwrap_or(peer.node_id);
                request
                    .extensions_mut()
                    .insert(PeerIdentity { node_id, ..peer });
                Ok::<_, Status>(request)
            });
        let members = InterceptedService::new(handle.membership(), identify);
        let router = Server::builder()
            .add_service(handle.control())
            .add_service(handle.stacks())
            .add_service(handle.volumes())
            .add_service(identified)
            .add_service(members);
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
        let stop = stop_server.clone();
        tasks.spawn(async move {
            let incoming = TcpListenerStream::new(listener);
            router
                .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
                .await
                .expect("serves");
        });
        let channel = soon("connecting", endpoint.connect())
            .await
            .expect("connects");
        let control = ControlClient::new(channel.clone());
        Self {
            cluster_key: key,
            handle,
            host,
            control,
            channel,
            stop_manager,
            stop_server,
            tasks,
            _dir: dir,
        }
    }

    /// Adds a worker.
    pub(crate) async fn join(&self, id: NodeId, address: &str) {
        let replica = self.handle.replica();
        let join = replica
            .read(|state| muster_fixtures::admission(state, id, NodeSpec::default(), address));
        let outcome = soon("the join", replica.propose(join)).await;
        assert!(
            matches!(outcome, Ok(CommandOutcome::Done { .. })),
            "{outcome:?}"
        );
    }

    pub(crate) fn stacks(&self) -> StacksClient<Channel> {
        StacksClient::new(self.channel.clone())
    }

    pub(crate) fn volumes(&self) -> VolumesClient<Channel> {
        VolumesClient::new(self.channel.clone())
    }

    pub(crate) fn membership(&self) -> MembershipClient<Channel> {
        MembershipClient::new(self.channel.clone())
    }

    pub(crate) fn dispatcher(&self) -> DispatcherClient<Channel> {
        DispatcherClient::new(self.channel.clone())
    }

    /// Stops in the same order as the daemon: the manager closes its streams, and only then does the
    /// server stop.
    pub(crate) async fn stop(mut self) {
        self.stop_manager.cancel();
        self.stop_server.cancel();
        soon("stopping", async {
            while self
                .tasks
                .join_next()
                .await
                .transpose()
                .expect("no panic")
                .is_some()
            {}
        })
        .await;
    }

    pub(crate) async fn create(
        &mut self,
        spec: &ServiceSpec,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let request = v1::CreateServiceRequest {
            spec: Some(spec.into()),
            login: None,
        };
        soon("create", self.control.create_service(request))
            .await
            .map(tonic::Response::into_inner)
    }

    pub(crate) async fn service(&mut self, wanted: &str) -> Result<v1::Service, Status> {
        let request = v1::GetServiceRequest {
            service: wanted.to_owned(),
        };
        let response = soon("get", self.control.get_service(request)).await?;
        Ok(response.into_inner().service.expect("a service"))
    }

    pub(crate) async fn update(
        &mut self,
        spec: &ServiceSpec,
        resolve_image: bool,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let current = self.service(&spec.name).await?;
        let request = v1::UpdateServiceRequest {
            id: current.id,
            version: current.version,
            spec: Some(spec.into()),
            resolve_image,
            names_files: true,
            settings: muster_proto::SETTINGS_GENERATION,
            login: None,
        };
        soon("update", self.control.update_service(request))
            .await
            .map(tonic::Response::into_inner)
    }

    pub(crate) async fn remove(&mut self, wanted: &str) -> Result<(), Status> {
        let request = v1::RemoveServiceRequest {
            id: wanted.to_owned(),
        };
        soon("remove", self.control.remove_service(request))
            .await
            .map(|_| ())
    }

    pub(crate) async fn tasks(&mut self, wanted: &str) -> Vec<v1::Task> {
        let request = v1::ListTasksRequest {
            service_id: wanted.to_owned(),
            node_id: String::new(),
        };
        soon("list", self.control.list_tasks(request))
            .await
            .expect("listed")
            .into_inner()
            .tasks
    }

    /// Returns the first response of a watch for which `holds` is true.
    pub(crate) async fn watch_until(
        &mut self,
        wanted: &str,
        what: &str,
        holds: impl Fn(&v1::WatchServiceResponse) -> bool,
    ) -> v1::WatchServiceResponse {
        soon(what, async {
            let request = v1::WatchServiceRequest {
                service: wanted.to_owned(),
                change: None,
            };
            let mut responses = self
                .control
                .watch_service(request)
                .await
                .expect("watched")
                .into_inner();
            loop {
                let response = responses
                    .message()
                    .await
                    .expect("no error")
                    .expect("the service is there");
                if holds(&response) {
                    return response;
                }
            }
        })
        .await
    }
}

/// Metadata with the caller of the membership service or the dispatcher, which a certificate would name otherwise.
pub(crate) const CALLER: &str = "test-caller";
/// Metadata with the root of that certificate.
pub(crate) const CALLERS_ROOT: &str = "test-callers-root";

fn identify(mut request: Request<()>) -> Result<Request<()>, Status> {
    let said = |name| {
        request
            .metadata()
            .get(name)
            .map(|text| text.to_str().expect("ASCII").to_owned())
    };
    let root = said(CALLERS_ROOT).map(|root| root.parse().expect("a digest"));
    if let Some(node_id) = said(CALLER).map(|id| id.parse().expect("an id")) {
        let role = Role::Worker;
        request.extensions_mut().insert(PeerIdentity {
            cluster_id: CLUSTER,
            node_id,
            role,
            raft_id: None,
            root,
            key: None,
            expires_at: Timestamp::MAX,
        });
    }
    Ok(request)
}

pub(crate) fn replicated(name: &str, image: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec {
        name: name.to_owned(),
        labels: BTreeMap::new(),
        task: TaskSpec {
            has_compose_semantics: false,
            container: ContainerSpec::new(image),
            resources: ResourceRequirements::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            force_update: 0,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
        },
        mode: Mode::Replicated { replicas },
        update: UpdateConfig::default(),
        rollback: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
}

pub(crate) fn publish(mut spec: ServiceSpec, published: u16) -> ServiceSpec {
    let port = PortConfig {
        protocol: Protocol::Tcp,
        target: 8_000,
        published,
        mode: PublishMode::Ingress,
        host_ip: None,
    };
    spec.endpoint.ports.push(port);
    spec
}

pub(crate) fn is_running(task: &v1::Task) -> bool {
    task.status
        .as_ref()
        .is_some_and(|status| status.state() == v1::TaskState::Running)
}
