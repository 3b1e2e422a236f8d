//! Several managers in one process, each in a directory of its own, over plain TCP on loopback.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use muster_ca::{ClusterKey, PeerIdentity};
use muster_core::{
    command::Command,
    state::{CommandOutcome, State, snapshot::Snapshot},
};
use muster_manager::{
    Bootstrap, Config, Handle, Manager, Platform, RunError, Start, api::authorization::Caller,
    preflight::Preflight,
};
use muster_proto::v1::{
    self, control_client::ControlClient, dispatcher_client::DispatcherClient,
    membership_client::MembershipClient,
};
use muster_raft::platform::{SnapshotEvery, connect::Connect};
use muster_types::{
    as_written::AsWritten,
    cluster::ClusterSpec,
    container::ContainerSpec,
    election_timeout::ElectionTimeout,
    endpoint::{EndpointSpec, Protocol},
    id::{ClusterId, NodeId, ServiceId},
    isolation::OnIsolation,
    node::{NodeSpec, Role},
    pin::{ImagePin, Resolution, ResolveError},
    placement::Placement,
    registry::{CredentialsError, RegistryCredentials},
    resources::ResourceRequirements,
    restart::RestartPolicy,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
    time::Timestamp,
};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    task::{JoinHandle, JoinSet},
    time::timeout,
};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Status,
    service::interceptor::InterceptedService,
    transport::{Channel, Server, server::TcpConnectInfo},
};

use crate::{
    disk::{DiskFaults, FaultyDisk},
    network::TestNetwork,
};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bits(1);
/// Generous so that a machine under load does not fail a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, happens)
        .await
        .unwrap_or_else(|_| panic!("{what} did not happen in {TIMEOUT:?}"))
}

#[derive(Debug)]
struct NoHost;

#[async_trait]
impl Preflight for NoHost {
    async fn resolve_image(
        &self,
        _image: &str,
        _credentials: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        Ok(ImagePin::Digest(format!("sha256:{}", "1".repeat(64))).into())
    }

    async fn check_login(
        &self,
        _credentials: &RegistryCredentials,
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

/// A manager that may be running or stopped. Its Raft id and its node id are the same number.
pub(crate) struct TestManager {
    pub(crate) id: u64,
    pub(crate) dir: TempDir,
    pub(crate) address: String,
    pub(crate) faults: Arc<DiskFaults>,
    snapshot_every: SnapshotEvery,
    wires: TestNetwork,
    running: Option<RunningManager>,
}

struct RunningManager {
    handle: Handle,
    stop: CancellationToken,
    run: JoinHandle<Result<(), RunError>>,
    /// Dropping this breaks the connections of the server, as a SIGKILL does.
    server: JoinSet<()>,
}

impl TestManager {
    async fn new(id: u64, wires: &TestNetwork, snapshot_every: SnapshotEvery) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = muster_lab::reserve_address().to_string();
        Self {
            id,
            dir,
            address,
            faults: Arc::default(),
            snapshot_every,
            wires: wires.clone(),
            running: None,
        }
    }

    pub(crate) fn connect(&self) -> Arc<dyn Connect> {
        self.wires.connector(self.id)
    }

    pub(crate) async fn start(&mut self, begin: Start) {
        let config = Config {
            data_dir: self.dir.path().to_owned(),
            cluster_id: CLUSTER,
            node_id: node(self.id),
            raft_id: self.id,
            advertise_addr: self.address.clone(),
            cluster_key: ClusterKey::generate().unwrap(),
            preflight: Arc::new(NoHost),
            // The sandbox sets it, unless the test needs the timers of production.
            election_timeout: env::var("MUSTER_ELECTION_TIMEOUT")
                .map_or(ElectionTimeout::DEFAULT, |text| text.parse().unwrap()),
        };
        let mut platform = Platform::of_host(self.wires.transport(self.id));
        platform.disk = Arc::new(FaultyDisk {
            disk: platform.disk,
            faults: self.faults.clone(),
            snapshot_every: self.snapshot_every,
        });
        let manager = soon("opening", Manager::open(config, platform, begin))
            .await
            .unwrap();
        let handle = manager.handle();
        let listener = soon("listening", listen(&self.address)).await;
        let mut server = JoinSet::new();
        let control = handle.forward(self.connect(), handle.control());
        let membership = handle.forward(self.connect(), handle.membership());
        let membership = InterceptedService::new(membership, identify);
        let dispatcher = InterceptedService::new(handle.dispatcher(), identify);
        let router = Server::builder()
            .add_service(handle.raft())
            .add_service(handle.events(self.connect()))
            .add_service(control)
            .add_service(membership)
            .add_service(dispatcher);
        server.spawn(async move {
            router
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .unwrap()
        });
        let stop = CancellationToken::new();
        let run = tokio::spawn({
            let stop = stop.clone();
            async move { manager.run(stop).await }
        });
        self.running = Some(RunningManager {
            handle,
            stop,
            run,
            server,
        });
    }

    /// Returns a client for the calls of users on the manager's host.
    pub(crate) async fn control(&self) -> ControlClient<Channel> {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).unwrap();
        ControlClient::new(soon("connecting", endpoint.connect()).await.unwrap())
    }

    /// Returns a client for the calls of the manager's node.
    pub(crate) async fn membership(&self) -> MembershipClient<Channel> {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).unwrap();
        MembershipClient::new(soon("connecting", endpoint.connect()).await.unwrap())
    }

    /// Returns a client for the calls of the manager's agent.
    pub(crate) async fn dispatcher(&self) -> DispatcherClient<Channel> {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).unwrap();
        DispatcherClient::new(soon("connecting", endpoint.connect()).await.unwrap())
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.running.as_ref().expect("it runs").handle
    }

    /// Cuts the manager off from everyone at once, without its knowledge.
    pub(crate) async fn cut_off(&mut self) {
        let running = self.running.as_mut().expect("it runs");
        self.wires.isolate(self.id, 0..20);
        running.server.shutdown().await;
    }

    pub(crate) async fn kill(&mut self) {
        self.cut_off().await;
        let RunningManager { stop, run, .. } = self.running.take().expect("it runs");
        stop.cancel();
        soon("stopping", run).await.unwrap().unwrap();
        self.wires.mend();
    }

    /// Waits until the manager stops by itself.
    pub(crate) async fn stopped(&mut self) -> RunError {
        let RunningManager { run, .. } = self.running.take().expect("it runs");
        soon("stopping by itself", run)
            .await
            .unwrap()
            .expect_err("a reason")
    }

    pub(crate) async fn propose(&self, command: Command) -> CommandOutcome {
        soon("a proposal", self.handle().replica().propose(command))
            .await
            .unwrap()
    }

    /// Creates services from number `first` on, until this leader has purged the creation of that one.
    /// Returns the last number. Snapshot files do not show a purge: Raft postpones it while an attempt to
    /// send the entries is under way, also to a manager that is down.
    pub(crate) async fn create_until_purged(&self, first: u64, bytes: usize) -> u64 {
        self.propose(service_of(first, bytes)).await;
        let members = self.handle().members();
        let created = members.now().last;
        let mut number = first;
        while members.now().purged < Some(created) {
            number += 1;
            assert!(number < first + 10_000, "the log is never purged");
            self.propose(service_of(number, bytes)).await;
        }
        number
    }

    pub(crate) async fn until(&self, what: &str, holds: impl Fn(&State) -> bool) {
        let replica = self.handle().replica();
        let mut changes = replica.changes();
        soon(what, async {
            while !replica.read(&holds) {
                changes.changed().await.unwrap();
            }
        })
        .await;
    }

    pub(crate) async fn voters(&self, voters: impl IntoIterator<Item = u64>) {
        let wanted = voters.into_iter().collect::<BTreeSet<_>>();
        let group = self
            .handle()
            .members()
            .until(|group| group.voters == wanted && !group.changing);
        soon(&format!("voters {wanted:?}"), group).await;
    }

    pub(crate) fn has(&self, service: u64) -> bool {
        self.handle()
            .replica()
            .read(|state| state.service(service_id(service)).is_some())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.handle.replica().leading().is_some())
    }
}

/// Metadata with the caller of the membership service, which a certificate would name otherwise.
pub(crate) const CALLER: &str = "test-caller";

/// Metadata with the address of a host without a certificate, which the port would report
/// otherwise.
pub(crate) const STRANGER: &str = "test-stranger";

fn identify(mut request: Request<()>) -> Result<Request<()>, Status> {
    if let Some(address) = request.metadata_mut().remove(STRANGER) {
        let remote_addr = Some((address.to_str().unwrap().parse::<IpAddr>().unwrap(), 7377).into());
        request.extensions_mut().insert(TcpConnectInfo {
            local_addr: None,
            remote_addr,
        });
        request.extensions_mut().insert(Caller::Nobody);
    }
    if let Some(id) = request.metadata().get(CALLER) {
        let node_id = id.to_str().unwrap().parse().unwrap();
        let role = Role::Manager;
        let identity = PeerIdentity {
            cluster_id: CLUSTER,
            node_id,
            role,
            raft_id: None,
            root: None,
            key: None,
            expires_at: Timestamp::MAX,
        };
        request.extensions_mut().insert(identity);
    }
    Ok(request)
}

/// Repeats the attempt, because the port was in use a moment ago.
async fn listen(address: &str) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(_) => tokio::task::yield_now().await,
        }
    }
}

pub(crate) struct Bench {
    pub(crate) wires: TestNetwork,
    pub(crate) all: BTreeMap<u64, TestManager>,
    snapshot_every: SnapshotEvery,
}

impl Bench {
    /// Starts managers 1 to `count`. The first one creates the cluster, and the others are
    /// admitted.
    pub(crate) async fn of(count: u64) -> Self {
        Self::that_saves(SnapshotEvery::default(), count).await
    }

    /// Like [`Bench::of`], with snapshots at this interval.
    pub(crate) async fn that_saves(snapshot_every: SnapshotEvery, count: u64) -> Self {
        let wires = TestNetwork::default();
        let mut first = TestManager::new(1, &wires, snapshot_every).await;
        first
            .start(Start::Cluster(Bootstrap {
                spec: ClusterSpec::default(),
                trust: muster_fixtures::initial_trust(),
            }))
            .await;
        let mut bench = Self {
            wires,
            all: BTreeMap::from([(1, first)]),
            snapshot_every,
        };
        for _ in 1..count {
            bench.add().await;
        }
        let all = bench.all.keys().copied().collect::<Vec<_>>();
        bench.all[&1].voters(all).await;
        bench
    }

    /// Adds a manager. Its row is in the state before it starts, as after a join.
    pub(crate) async fn add(&mut self) -> u64 {
        let id = self.all.keys().max().unwrap() + 1;
        let mut one = TestManager::new(id, &self.wires, self.snapshot_every).await;
        let spec = NodeSpec {
            role: Role::Manager,
            ..NodeSpec::default()
        };
        let leader = self.leader().await;
        let join = leader
            .handle()
            .replica()
            .read(|state| muster_fixtures::admission(state, node(id), spec, &one.address));
        leader.propose(join).await;
        one.start(Start::Member).await;
        self.all.insert(id, one);
        id
    }

    pub(crate) fn one(&self, id: u64) -> &TestManager {
        &self.all[&id]
    }

    pub(crate) fn one_mut(&mut self, id: u64) -> &mut TestManager {
        self.all.get_mut(&id).expect("there is one")
    }

    /// Waits until another manager considers itself the leader.
    pub(crate) async fn until_another_leads(&self, than: u64) {
        soon("another leader", async {
            while !self
                .all
                .values()
                .any(|one| one.id != than && one.is_leader())
            {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    /// Makes the leader hand over, and returns its id. A leader gives up a hand-over that takes too long.
    pub(crate) async fn hand_over(&self) -> u64 {
        soon("a hand-over", async {
            loop {
                let leader = self.leader().await;
                if leader.handle().hand_over().await.is_ok() {
                    return leader.id;
                }
            }
        })
        .await
    }

    /// Waits for a leader that a majority confirms.
    pub(crate) async fn leader(&self) -> &TestManager {
        soon("a leader", async {
            loop {
                for one in self.all.values().filter(|one| one.is_leader()) {
                    if timeout(Duration::from_secs(2), one.handle().replica().barrier())
                        .await
                        .is_ok_and(|done| done.is_ok())
                    {
                        return one;
                    }
                }
                tokio::task::yield_now().await;
            }
        })
        .await
    }

    /// Waits until all running managers have applied the same entries, and checks that their states
    /// are equal then. The leader may still plan and so commit more.
    pub(crate) async fn agreed(&self) {
        let applied = self.leader().await.handle().replica().read(State::applied);
        let running = || self.all.values().filter(|one| one.running.is_some());
        for one in running() {
            one.until("the leader's entries", |state| state.applied() >= applied)
                .await;
        }
        soon("copies of the same entries", async {
            loop {
                let copy = |state: &State| (state.applied(), Snapshot::of(state));
                let copies: Vec<_> = running()
                    .map(|one| one.handle().replica().read(copy))
                    .collect();
                if copies.windows(2).all(|pair| pair[0].0 == pair[1].0) {
                    assert!(
                        copies.windows(2).all(|pair| pair[0].1 == pair[1].1),
                        "copies differ"
                    );
                    return;
                }
                tokio::task::yield_now().await;
            }
        })
        .await;
    }
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::from_bits(id.into())
}

pub(crate) fn service_id(number: u64) -> ServiceId {
    ServiceId::from_bits(number.into())
}

/// Renews a manager's certificate. The renewal also reports the log format that the manager reads.
pub(crate) fn certify(id: u64, log_format: u16) -> Command {
    Command::CertifyNode {
        id: node(id),
        certificate: muster_fixtures::certificate(node(id), Role::Manager),
        log_format,
    }
}

pub(crate) fn service(number: u64) -> Command {
    service_of(number, 0)
}

/// A service with a label of this length.
pub(crate) fn service_of(number: u64, bytes: usize) -> Command {
    Command::CreateService {
        id: service_id(number),
        spec: Box::new(spec(number, bytes)),
    }
}

pub(crate) fn create(number: u64) -> v1::CreateServiceRequest {
    v1::CreateServiceRequest {
        spec: Some((&spec(number, 0)).into()),
        login: None,
    }
}

fn spec(number: u64, bytes: usize) -> ServiceSpec {
    let task = TaskSpec {
        has_compose_semantics: false,
        container: ContainerSpec::new("myapp:1.0.0"),
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        placement: Placement::default(),
        force_update: 0,
        on_isolation: OnIsolation::default(),
        networks: Vec::new(),
    };
    ServiceSpec {
        name: format!("s{number}"),
        labels: BTreeMap::from([("filler".to_owned(), "x".repeat(bytes))]),
        task,
        mode: Mode::Replicated { replicas: 0 },
        update: UpdateConfig::default(),
        rollback: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
}
