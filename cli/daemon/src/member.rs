//! The parts that run while this host is in a cluster: the manager (only on managers), the port for
//! other nodes, and the agent.
//!
//! They start in this order and stop in the order agent, manager, port. The manager starts and
//! stops with the node's role, while the port and the agent keep running. If a part exits by itself,
//! the daemon exits so that the host never runs only half of its parts.

mod agent;
pub(crate) mod component;
pub(crate) mod containers;
mod environment;
mod image_peers;
mod manager;
pub(crate) mod preflight;
pub(crate) mod probe;
pub(crate) mod recover;
pub(crate) mod router;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use muster_agent::NodeImageStore;
use muster_ca::{Alpn, DIAL_MAX, DialError, ExpectedPeer, IdentityKeeper};
use muster_manager::{Manager, Start as Beginning, api::authorization::AccessDenied};
use muster_proto::rejection::RejectionReason;
use muster_raft::{
    consensus::peer_authorization::Dismissal,
    group::HandOverError,
    recovery::{self, RecoveredCluster},
};
use tokio::{net::TcpListener, sync::watch};
use tower::util::BoxCloneSyncService;

pub(super) use self::environment::{MemberEnvironment, hostname};
use self::manager::{heal, open, run_until_shutdown, services};
use crate::{
    identity::record::{Lock, Record},
    member::{
        component::Component, containers::Containers, image_peers::TlsImagePeers,
        preflight::LocalHost, router::Router,
    },
    storage::data_dir::{DataDir, remove},
    transport::{
        access::AccessGateway,
        advertise,
        manager_addresses::ManagerAddresses,
        managers::Managers,
        port::{self, Port, RelayTarget},
        proxy::ManagerProxy,
    },
};

/// Maximum time that a stopping leader spends on transferring its leadership.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct ManagerPart {
    handle: muster_manager::Handle,
    part: Component,
}

#[derive(Debug)]
pub(super) struct Member {
    environment: MemberEnvironment,
    record: Record,
    keeper: IdentityKeeper,
    preflight: Arc<LocalHost>,
    agent: muster_agent::Handle,
    containers: Containers,
    manager: Option<ManagerPart>,
    /// In start order.
    parts: Vec<Component>,
}

impl Member {
    /// Starts the parts. `listener` was bound before anything was written to disk so that a port
    /// that is in use leaves nothing behind.
    pub(super) async fn start(
        environment: MemberEnvironment,
        record: Record,
        beginning: Beginning,
        listener: TcpListener,
    ) -> anyhow::Result<Self> {
        let keeper = IdentityKeeper::new(record.credentials()?).context(
            "the node's certificate cannot be used; restore the directory `member` from a copy",
        )?;
        let executor = Arc::clone(&environment.executor);
        let preflight = Arc::new(LocalHost::new(Arc::clone(&executor)));
        let mut record = record;
        let manager = match record.raft_id {
            Some(raft_id) => Some(
                open(
                    &environment,
                    &mut record,
                    raft_id,
                    &keeper,
                    &preflight,
                    beginning,
                )
                .await?,
            ),
            None => None,
        };
        let record = match &manager {
            Some(manager) => heal(&environment, record, &keeper, &manager.handle()).await?,
            None => record,
        };
        let (agent, containers) =
            agent::open(&environment, &record, &keeper, executor, &listener).await?;
        let handle = agent.handle();
        preflight.attach(handle.ingress());
        environment.proxy.heed(handle.removed(), handle.orders());

        // Everything that can fail comes before the first part runs, because a running part would
        // survive the failure.
        let usage = Arc::new(muster_agent::UsageRecorder::new(
            handle.clone(),
            record.node_id,
        ));
        let peers = TlsImagePeers {
            keeper: keeper.clone(),
            managers: ManagerAddresses::of(&handle, &record),
        };
        let images = NodeImageStore::new(&handle, Arc::new(peers), hostname());
        handle.provide(Arc::new(images.clone()), environment.settings.idle_program);
        preflight.attach_images(images.clone());
        let port = Port::new(
            port_options(&keeper, &environment.proxy, &handle, &usage, images),
            listener,
        );
        let failures = environment.failures.clone();
        let mut member = Self {
            environment,
            record,
            keeper,
            preflight,
            agent: handle,
            containers: containers.clone(),
            manager: None,
            parts: Vec::new(),
        };
        match manager {
            Some(manager) => member.run_manager(manager),
            None => member.point_to_managers(),
        }
        member
            .parts
            .push(Component::run("port", &failures, |shutdown| {
                port.run(shutdown)
            }));
        member.parts.push(Component::run(
            "usage history",
            &failures,
            |shutdown| async move {
                shutdown.run_until_cancelled(usage.run()).await;
                Ok(())
            },
        ));
        member.parts.push(Component::run(
            "connector of containers",
            &failures,
            |shutdown| containers.run(shutdown),
        ));
        member
            .parts
            .push(Component::run("agent", &failures, |shutdown| async move {
                Ok(agent.run(shutdown).await?)
            }));
        tracing::info!(
            cluster = %member.record.cluster_id,
            node = %member.record.node_id,
            role = %member.record.role,
            "in the cluster"
        );
        Ok(member)
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    pub(super) fn keeper(&self) -> &IdentityKeeper {
        &self.keeper
    }

    pub(super) fn agent(&self) -> &muster_agent::Handle {
        &self.agent
    }

    pub(super) fn containers(&self) -> &Containers {
        &self.containers
    }

    pub(super) fn manager(&self) -> Option<&muster_manager::Handle> {
        self.manager.as_ref().map(|manager| &manager.handle)
    }

    /// Returns the manager that runs here, unless the other managers have removed it and it knows.
    pub(super) fn serving(&self) -> Option<&muster_manager::Handle> {
        self.manager()
            .filter(|manager| manager.dismissed().borrow().is_none())
    }

    /// Notifies when the other managers remove this node's manager.
    pub(super) fn dismissed(&self) -> Option<watch::Receiver<Option<Dismissal>>> {
        self.manager().map(muster_manager::Handle::dismissed)
    }

    /// Returns the managers to call. This node's own manager comes first if it has one.
    pub(super) fn managers(&self) -> Managers {
        let here = &self.record.advertise_addr;
        // A removed manager serves no calls, even if the list names this node again.
        let own = self.serving().map(|_| here.clone());
        let others = self
            .manager_addresses()
            .all()
            .into_iter()
            .filter(|address| address != here);
        Managers {
            keeper: self.keeper.clone(),
            addresses: own.iter().cloned().chain(others).collect(),
        }
    }

    /// Rejects an address that does not lead to this node's port.
    pub(super) async fn check_address(&self, address: &str) -> anyhow::Result<()> {
        let why = match self
            .keeper
            .dial(address, ExpectedPeer::Node(self.record.node_id), Alpn::Grpc)
            .await
        {
            // This node has responded. The validity of its certificate does not matter here.
            Ok(_) | Err(DialError::Expired { .. } | DialError::NotYetValid { .. }) => return Ok(()),
            Err(DialError::Unreachable { source, .. } | DialError::Closed { source, .. }) => {
                source.to_string()
            }
            Err(DialError::TimedOut { .. }) => format!("no response in {} s", DIAL_MAX.as_secs()),
            Err(error @ DialError::OwnCertificate(_)) => return Err(error.into()),
            Err(_) => "another host responds there".to_owned(),
        };
        Err(advertise::elsewhere(address, &why))
    }

    /// Adopts `record`. The record is on disk before anything acts on it.
    pub(super) async fn take_on(&mut self, record: Record) -> anyhow::Result<()> {
        let credentials = record.credentials()?;
        // A node that was demoted and promoted again has a new manager with another Raft id.
        if self
            .manager()
            .is_some_and(|manager| Some(manager.raft_id()) != record.raft_id)
        {
            self.stop_manager().await;
        }
        record.write(&self.environment.data_dir.member())?;
        self.keeper.replace(credentials)?;
        self.record = record;
        match (self.record.raft_id, &self.manager) {
            (Some(raft_id), None) => {
                let environment = &self.environment;
                let preflight = &self.preflight;
                let again = Beginning::Again;
                let manager = open(
                    environment,
                    &mut self.record,
                    raft_id,
                    &self.keeper,
                    preflight,
                    again,
                )
                .await?;
                self.run_manager(manager);
            }
            (None, _) => {
                remove(&self.environment.data_dir.manager())?;
                self.point_to_managers();
            }
            (Some(_), Some(manager)) => manager
                .handle
                .config()
                .cluster_key
                .merge(&self.record.cluster_key()?),
        }
        Ok(())
    }

    /// Protects the keys on the disk with `lock`. Returns false if they already are.
    pub(super) fn set_lock(&mut self, lock: Lock) -> anyhow::Result<bool> {
        if self.record.identity.lock == lock {
            return Ok(false);
        }
        let mut record = self.record.clone();
        record.identity.lock = lock;
        record.write(&self.environment.data_dir.member())?;
        self.record = record;
        Ok(true)
    }

    /// Has this node's manager sign its own next certificate if the present one cannot be used any
    /// more.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        let Some(manager) = self.serving().cloned() else {
            return Ok(());
        };
        self.record = heal(
            &self.environment,
            self.record.clone(),
            &self.keeper,
            &manager,
        )
        .await?;
        Ok(())
    }

    /// Continues as a cluster of this manager alone. If the preparation fails, the manager
    /// continues as before.
    pub(super) async fn recover(&mut self, address: String) -> anyhow::Result<RecoveredCluster> {
        let data_dir = Arc::clone(&self.environment.data_dir);
        self.shut_down_manager().await;
        let prepared = recover::prepare(&data_dir, &self.record, address).await;
        let outcome = match prepared {
            Ok((record, recovered)) => {
                self.record = recover::finish(&data_dir, record)?;
                Ok(recovered)
            }
            Err(error) => Err(error),
        };
        if let Some(raft_id) = self.record.raft_id {
            let environment = &self.environment;
            let preflight = &self.preflight;
            let again = Beginning::Again;
            let manager = open(
                environment,
                &mut self.record,
                raft_id,
                &self.keeper,
                preflight,
                again,
            )
            .await?;
            self.record = heal(
                environment,
                self.record.clone(),
                &self.keeper,
                &manager.handle(),
            )
            .await?;
            self.run_manager(manager);
        }
        outcome
    }

    /// Makes the proxy report that this node was removed. A manager that has not learned of the
    /// removal keeps running until it does.
    pub(super) fn say_removed(&self) {
        if self.serving().is_none() {
            let own = self.record.node_id;
            self.environment.proxy.reject(
                &AccessDenied::Removed(own).to_string(),
                Some(RejectionReason::NodeRemoved(own)),
            );
        }
    }

    fn run_manager(&mut self, manager: Manager) {
        let handle = manager.handle();
        let proxy = self.environment.proxy.clone();
        let services = services(&handle, &self.keeper);
        let gateway = AccessGateway::new(
            &handle,
            &self.keeper,
            services.clone(),
            &self.environment.settings,
            self.environment.listen_addr.ip(),
        );
        let part = Component::run("manager", &self.environment.failures, |shutdown| {
            let gateway = Arc::clone(&gateway);
            let dialer = Arc::new(crate::transport::dial::TlsDialer::new(self.keeper.clone()));
            let images = handle.images(dialer.clone());
            let copies = handle.clone().copy_nodes(dialer);
            async move {
                tokio::select! {
                    exited = run_until_shutdown(manager, proxy, shutdown) => exited,
                    never = gateway.run() => match never {},
                    never = images.keep_copies() => match never {},
                    never = copies => match never {},
                }
            }
        });
        self.environment
            .proxy
            .open(services, Arc::new(handle.clone()));
        self.environment.proxy.share(gateway);
        self.manager = Some(ManagerPart { handle, part });
    }

    /// Transfers the leadership so that the cluster does not have to detect the loss of its
    /// leader.
    async fn hand_over(&self) {
        let Some(ManagerPart { handle, .. }) = &self.manager else {
            return;
        };
        match tokio::time::timeout(HAND_OVER_MAX, handle.hand_over()).await {
            Ok(Ok(()) | Err(HandOverError::NotLeader)) => {}
            Ok(Err(error)) => tracing::info!("the leadership was not handed over: {error}"),
            Err(_elapsed) => tracing::info!("the leadership was not handed over in time"),
        }
    }

    async fn stop_manager(&mut self) {
        self.hand_over().await;
        self.shut_down_manager().await;
    }

    pub(super) async fn shut_down_manager(&mut self) {
        let Some(ManagerPart { part, .. }) = self.manager.take() else {
            return;
        };
        self.environment.proxy.pause();
        part.stop().await;
    }

    fn manager_addresses(&self) -> ManagerAddresses {
        ManagerAddresses::of(&self.agent, &self.record)
    }

    fn point_to_managers(&self) {
        self.environment.proxy.point_to(self.manager_addresses());
    }

    /// Stops all parts. Containers keep running. The caller sets the proxy's response from then
    /// on.
    pub(super) async fn stop(mut self) {
        self.hand_over().await;
        // The agent sends its last reports while its manager still accepts them, and the manager
        // sends its last responses through the port.
        if let Some(agent) = self.parts.pop() {
            agent.stop().await;
        }
        self.stop_manager().await;
        while let Some(part) = self.parts.pop() {
            part.stop().await;
        }
    }
}

fn port_options(
    keeper: &IdentityKeeper,
    proxy: &ManagerProxy,
    agent: &muster_agent::Handle,
    usage: &Arc<muster_agent::UsageRecorder>,
    images: NodeImageStore,
) -> port::Options {
    let ingress = agent.ingress();
    let carrier = agent.clone();
    let hops = match ingress.proxy().cloned() {
        Some(proxy) => RelayTarget::Serve(Arc::new(move |node, stream, grace| {
            proxy.accept_relay(node, stream, &grace)
        })),
        None => RelayTarget::Pass(Arc::new(move |stream| ingress.pass_hop(stream))),
    };
    port::Options {
        keeper: keeper.clone(),
        roll: Arc::new(proxy.clone()),
        services: Some(BoxCloneSyncService::new(Router::new(
            proxy.clone(),
            agent.clone(),
            keeper.clone(),
            Arc::clone(usage),
            images,
        ))),
        access: Some(proxy.clone()),
        hops,
        volumes: Some(agent.containers().volume_data()),
        network: Arc::new(move |stream| carrier.accept_network(&stream)),
    }
}

/// Removes everything on disk that belongs to a membership.
pub(super) fn erase(data_dir: &DataDir) -> anyhow::Result<()> {
    muster_agent::ingress::process::stop_all(&data_dir.agent());
    recovery::erase(data_dir.path())?;
    // The record is removed last. As long as it exists, the next start detects an interrupted
    // removal and finishes it.
    [data_dir.manager(), data_dir.agent(), data_dir.member()]
        .iter()
        .try_for_each(|dir| remove(dir))
}
