//! Accepts the clients of published ports and the hops of other nodes, as the latest order says.
//!
//! The proxy opens no listening socket itself, and does not know in which process it runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::OwnedFd,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use muster_types::{
    cluster::ClusterSpec,
    endpoint::Protocol,
    id::{NodeId, TaskId},
    lock::MutexExt,
};
use nix::sys::resource::{Resource, getrlimit};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use super::{
    accept,
    clients::ClientAddressDialer,
    listener,
    port::Port,
    rotation::Rotation,
    router::Router,
    shared::ProxyState,
    traffic::Traffic,
    udp::{self, limits::Limits},
    view::{ProxyOrder, SocketName, Sockets, Status, View},
};
use crate::nodes::{DialNode, IdleGrace, Stream};

/// Maximum number of concurrent client connections over all ports. Connections from clients of
/// other nodes to tasks of this node have a separate limit of the same size. Each connection uses
/// two file descriptors and, while it transfers bytes, some KiB of memory. Clients that wait for a
/// backend may use at most half of the permits. Services that are down thus leave the other half to
/// the ports of services that are up.
const CONNECTIONS_MAX: usize = 16_384;
const DESCRIPTORS_EACH: u64 = 2;
/// Clients of routes have a higher limit of their own. Most are idle, and use one file descriptor.
const ROUTE_CLIENTS_PER_PERMIT: usize = 3;
/// File descriptors that are reserved for listening sockets and the rest of the process.
const DESCRIPTORS_RESERVED: u64 = 2_048;

/// Maximum age of the traffic counters in the status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Time that active connections have to finish after a shutdown request.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    pub(super) shared: Arc<ProxyState>,
}

/// Returns the number of permits for clients, given the limit of file descriptors. Clients of other
/// nodes get the same number of permits.
pub(super) fn permit_count(descriptors: u64) -> usize {
    let reserved = DESCRIPTORS_RESERVED.min(descriptors / 2);
    let permits = (descriptors - reserved) / (2 * DESCRIPTORS_EACH);
    usize::try_from(permits).map_or(CONNECTIONS_MAX, |permits| permits.min(CONNECTIONS_MAX))
}

impl Proxy {
    /// `shows_clients` is true if tasks run in containers, which can see the addresses of their clients.
    pub(super) fn new(node: NodeId, dial: Arc<dyn DialNode>, shows_clients: bool) -> Self {
        // If the limit cannot be read, the maximum applies, and connections beyond the actual limit
        // are rejected individually.
        let permits = getrlimit(Resource::RLIMIT_NOFILE)
            .map_or(CONNECTIONS_MAX, |(soft, _hard)| permit_count(soft));
        Self {
            shared: Arc::new(ProxyState {
                dial,
                hops: Arc::default(),
                has_sockets: AtomicBool::new(false),
                clients: ClientAddressDialer::new(node, shows_clients),
                begun: Instant::now(),
                rotation: Mutex::new(Rotation::new(node)),
                changed: watch::Sender::new(0),
                connections: TaskTracker::new(),
                permits: Arc::new(Semaphore::new(permits)),
                waiting_permits: Semaphore::new((permits / 2).max(1)),
                relayed_permits: Arc::new(Semaphore::new(permits)),
                route_permits: Arc::new(Semaphore::new(permits * ROUTE_CLIENTS_PER_PERMIT)),
                datagrams: Limits::new(permits),
                traffic: Traffic::default(),
                router: Router::default(),
                outage_max: Mutex::new(ClusterSpec::default().outage_max()),
                closing: Mutex::default(),
                stopping: CancellationToken::new(),
                abort: CancellationToken::new(),
            }),
        }
    }

    /// Accepts a connection that another node's ingress forwards. The connection is served in the
    /// background until it closes or the proxy stops.
    pub fn accept_relay(&self, peer: NodeId, stream: Stream, grace: &IdleGrace) {
        let shared = self.shared.clone();
        let grace = grace.clone();
        if shared.stopping.is_cancelled() {
            return;
        }
        let tracker = shared.connections.clone();
        let permit = shared.relayed_permits.clone().try_acquire_owned();
        tracker.spawn(async move {
            tokio::select! {
                () = shared.abort.cancelled() => {}
                () = async {
                    match permit {
                        Ok(_permit) => accept::serve(peer, stream, &grace, &shared).await,
                        Err(_full) => accept::reject(stream).await,
                    }
                } => {}
            }
        });
    }

    /// Applies the current order and each later one, and reports the status. After `shutdown`, it gives
    /// connections a moment to finish, and returns when none is left.
    pub(super) async fn run(
        &self,
        mut orders: watch::Receiver<ProxyOrder>,
        report: impl Fn(Status),
        shutdown: &CancellationToken,
    ) {
        let shared = &self.shared;
        let mut acceptors = Acceptors::default();
        let mut keep_router = pin!(shared.router.maintain());
        let mut keep_clients = pin!(shared.clients.keep(|| shared.rotation().has_ports()));
        let mut draining = BTreeMap::new();
        let mut has_order = false;
        let mut has_sockets = false;
        orders.mark_changed();
        loop {
            shared.hops.expire();
            let mut drained: FuturesUnordered<_> = (draining.values())
                .filter(|connections: &&TaskTracker| !connections.is_empty())
                .cloned()
                .map(|connections| async move { connections.wait().await })
                .collect();
            if has_order {
                let counts =
                    (draining.iter()).map(|(task, connections)| (*task, connections.len()));
                report(Status {
                    ports: acceptors.ports(),
                    draining: counts.collect(),
                    traffic: shared.traffic.read(),
                    routes: shared.router.report(),
                    clients_problem: shared.clients.problem(),
                    is_idle: !has_sockets
                        && acceptors.tasks.is_empty()
                        && shared.connections.is_empty(),
                });
            }
            tokio::select! {
                () = shutdown.cancelled() => break,
                Ok(()) = orders.changed() => {
                    let ProxyOrder { view, sockets } = orders.borrow_and_update().clone();
                    draining = self.follow(&view);
                    (has_order, has_sockets) = (true, !sockets.is_empty());
                    shared.has_sockets.store(has_sockets, Relaxed);
                    if acceptors.open.is_empty() && !view.services.is_empty() && has_sockets {
                        // The first clients wait in the kernel's queue meanwhile.
                        shared.clients.set_up().await;
                    }
                    acceptors.follow(&sockets, shared);
                }
                Some(_) = acceptors.tasks.join_next() => {}
                Some(()) = drained.next() => {}
                () = sleep(STATUS_INTERVAL) => {}
                () = &mut keep_clients => {}
                () = &mut keep_router => {}
            }
        }
        acceptors.open.clear();
        while acceptors.tasks.join_next().await.is_some() {}
        shared.stopping.cancel();
        shared.connections.close();
        let closed = timeout(SHUTDOWN_GRACE, shared.connections.wait());
        if closed.await.is_err() {
            shared.abort.cancel();
            shared.connections.wait().await;
        }
    }

    /// Updates the rotation. Returns the connections of each draining task.
    fn follow(&self, view: &View) -> BTreeMap<TaskId, TaskTracker> {
        *self.shared.router.obstacle.locked() = view.obstacle();
        if let Some(span) = view.outage_max {
            *self.shared.outage_max.locked() = span;
        }
        let mut closing = self.shared.closing.locked();
        if view.is_closing {
            closing.cancel();
        } else if closing.is_cancelled() {
            *closing = CancellationToken::new();
        }
        self.shared.clients.set_offers(&view.offers);
        let routes = self.shared.router.compile(&view.routes);
        let mut rotation = self.shared.rotation();
        if let Some(routes) = routes {
            rotation.set_routed(routes.targets(), Instant::now());
            self.shared.router.install(routes);
        }
        // The next daemon may adopt a task that the last one had begun to drain.
        let offered = view.offers.keys();
        (offered.filter(|task| !view.draining.contains(task)))
            .for_each(|task| rotation.cancel_drain(*task));
        rotation.set(view.services.to_vec());
        let drain = |task: &TaskId| (*task, rotation.drain(*task));
        let draining = view.draining.iter().map(drain).collect();
        rotation.set_offers(&view.offers);
        rotation.set_unhealthy(&view.unhealthy);
        drop(rotation);
        self.shared.wake();
        draining
    }
}

/// The tasks that accept clients, one for each published port.
#[derive(Default)]
struct Acceptors {
    /// A task exits when its guard is dropped.
    open: BTreeMap<SocketName, DropGuard>,
    /// Has an entry for each task, including those that are about to exit.
    running: Vec<(Port, AbortHandle)>,
    tasks: JoinSet<()>,
}

impl Acceptors {
    fn ports(&mut self) -> BTreeSet<Port> {
        self.running.retain(|(_, task)| !task.is_finished());
        self.running.iter().map(|(port, _)| *port).collect()
    }

    fn follow(&mut self, sockets: &Sockets, shared: &Arc<ProxyState>) {
        self.open.retain(|name, _| sockets.contains_key(name));
        for (name, socket) in sockets {
            if let SocketName::Published(protocol, address) = name
                && !self.open.contains_key(name)
            {
                let port = (*protocol, address.port());
                match self.start(port, socket, shared.clone()) {
                    Ok(closing) => drop(self.open.insert(name.clone(), closing)),
                    Err(error) => tracing::warn!(%address, %error, "cannot accept clients"),
                }
            }
        }
    }

    fn start(
        &mut self,
        (protocol, port): Port,
        socket: &OwnedFd,
        shared: Arc<ProxyState>,
    ) -> io::Result<DropGuard> {
        let socket = socket.try_clone()?;
        let closing = CancellationToken::new();
        let task = match protocol {
            Protocol::Tcp => {
                let socket = TcpListener::from_std(socket.into())?;
                (self.tasks).spawn(listener::serve(socket, port, shared, closing.clone()))
            }
            Protocol::Udp => {
                let socket = udp::Published::new(socket)?;
                (self.tasks).spawn(udp::serve(socket, port, shared, closing.clone()))
            }
        };
        self.running.push(((protocol, port), task));
        Ok(closing.drop_guard())
    }
}
