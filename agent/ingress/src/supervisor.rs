//! Keeps a proxy running while this node needs one, and gives each proxy its order.
//!
//! The proxy of this version gets all listening sockets. A proxy of another version keeps them until the
//! current one accepts clients, and then only serves the connections that it has. All proxies follow the
//! same view, so a drain waits for the connections of all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    os::fd::OwnedFd,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{
    endpoint::{ClosedPort, ClosedReason, Protocol},
    id::NodeId,
    lock::MutexExt,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    handle::{Handle, Inner, ProxyLocation, State},
    ports::{self, Endpoint, Ports},
    process::{self, Connection, Link, SLOTS, Slot},
    proxy::Proxy,
    view::{self, ProxyOrder, SocketName, Sockets, View},
};
use crate::nodes::DialNode;

/// Delay between two attempts to open a port or to start a process.
const RETRY: Duration = Duration::from_secs(1);
/// Maximum time for the agent to adopt its containers. The previous daemon's offers expire after it.
const ADOPTION_MAX: Duration = Duration::from_secs(60);
/// Maximum number of hops that wait to be passed to the ingress process.
const HOPS_MAX: usize = 1_024;

#[derive(Debug)]
pub struct Config {
    /// Id of this node.
    pub node: NodeId,
    /// Connects a proxy in the daemon to other nodes.
    pub dial: Arc<dyn DialNode>,
    /// Addresses of the published ports that name none. `::` stands for all of both families.
    pub ips: Vec<IpAddr>,
    pub removed_nodes: watch::Receiver<BTreeSet<NodeId>>,
    /// `None` runs the proxy in the daemon.
    pub process: Option<process::Config>,
}

/// The daemon's half of the ingress.
#[derive(Debug)]
pub struct Ingress {
    handle: Handle,
    removed_nodes: watch::Receiver<BTreeSet<NodeId>>,
    process: Option<process::Config>,
    ports: Ports,
    /// Processes of an earlier daemon, oldest first.
    found: Vec<Connection>,
    proxies: BTreeMap<Slot, ProxyInput>,
    links: JoinSet<(Slot, io::Result<()>)>,
    next_start: Instant,
    /// The error of the last process, until the next one accepts clients.
    failure: Option<String>,
    clients_problem: Option<String>,
}

#[derive(Debug)]
struct ProxyInput {
    orders: watch::Sender<ProxyOrder>,
    hops: mpsc::Sender<OwnedFd>,
}

impl Ingress {
    /// Creates an ingress that does not know the processes of an earlier daemon.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let location = match &config.process {
            Some(process) => ProxyLocation::Processes(process.directory.clone()),
            None => ProxyLocation::Daemon(Proxy::new(config.node, config.dial, false)),
        };
        Self {
            handle: Handle(Arc::new(Inner {
                node: config.node,
                ips: config.ips,
                location,
                state: watch::Sender::default(),
                closed_ports: watch::Sender::default(),
                new_listeners: watch::Sender::default(),
                open_ports: Mutex::default(),
                hops: Mutex::default(),
            })),
            removed_nodes: config.removed_nodes,
            process: config.process,
            ports: Ports::new(&Sockets::new()),
            found: Vec::new(),
            proxies: BTreeMap::new(),
            links: JoinSet::new(),
            next_start: Instant::now(),
            failure: None,
            clients_problem: None,
        }
    }

    /// Creates an ingress that continues with the processes of an earlier daemon.
    pub async fn open(config: Config) -> Self {
        let mut ingress = Self::new(config);
        let Some(directory) = ingress.process.as_ref().map(|it| it.directory.clone()) else {
            return ingress;
        };
        let found = tokio::task::spawn_blocking(move || process::find_all(&directory));
        ingress.found = found.await.unwrap_or_default();
        let mut inherited = Sockets::new();
        for connection in &mut ingress.found {
            inherited.append(&mut connection.sockets);
            ingress.handle.update(|state| {
                state.inherited_offers = connection.greeting.offers.clone();
                state.statuses.insert(connection.slot, None);
                if connection.is_current() {
                    state.current = Some(connection.slot);
                }
            });
        }
        ingress.ports = Ports::new(&inherited);
        *ingress.handle.0.open_ports.locked() = ingress.ports.open();
        ingress
    }

    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs until `shutdown`. Ingress processes keep running with their last order.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut state = self.handle.0.state.subscribe();
        let mut adoption = std::pin::pin!(sleep(ADOPTION_MAX));
        let mut is_adopting = true;
        loop {
            state.mark_unchanged();
            let must_retry = self.reconcile(&shutdown);
            tokio::select! {
                () = shutdown.cancelled() => break,
                _ = state.changed() => {}
                Ok(()) = self.removed_nodes.changed() => {}
                Some(exited) = self.links.join_next() => match exited {
                    Ok((slot, result)) => self.exited(slot, result),
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
                () = sleep(RETRY), if must_retry => {}
                () = &mut adoption, if is_adopting => {
                    is_adopting = false;
                    self.handle.update(|state| state.inherited_offers.clear());
                }
            }
        }
        self.handle.0.hops.locked().take();
        self.handle.0.open_ports.locked().clear();
        let Self {
            mut links, ports, ..
        } = self;
        drop(ports);
        while links.join_next().await.is_some() {}
    }

    /// Returns whether something has failed that should be tried again.
    fn reconcile(&mut self, shutdown: &CancellationToken) -> bool {
        let handle = self.handle.clone();
        let state = handle.0.state.borrow();
        let mut view = state.view.clone();
        view.removed_nodes = self.removed_nodes.borrow().clone();
        for (task, offer) in &state.inherited_offers {
            view.offers.entry(*task).or_insert(*offer);
        }
        let wanted = published(&view, &handle.0.ips);
        let statuses = state.statuses.values().flatten();
        let in_use = statuses.flat_map(|it| it.ports.iter().copied()).collect();
        let (mut sockets, mut closed) = self.ports.update(&wanted, &in_use);
        sockets.extend(self.daemon_sockets(&state, !wanted.is_empty()));
        let mut current = state.current;
        let status = current.and_then(|slot| state.statuses.get(&slot)?.as_ref());
        let is_ready = status.is_some();
        if let Some(status) = status {
            self.failure = None;
            self.log_clients_problem(status.clients_problem.as_deref());
        }
        drop(state);

        let order = ProxyOrder {
            view: Arc::new(view),
            sockets: Arc::new(sockets),
        };
        for connection in std::mem::take(&mut self.found) {
            self.link(connection.slot, Some(connection), &order, shutdown);
        }
        let is_needed = !order.sockets.is_empty() || self.process.is_none();
        if current.is_none() && is_needed && Instant::now() >= self.next_start {
            current = self.start(&order, shutdown);
        }
        self.send(&order, current, is_ready);

        let has_earlier = self.proxies.keys().any(|slot| Some(*slot) != current);
        if let Some(failure) = self.failure.as_ref().filter(|_| !has_earlier) {
            let unserved = |&((protocol, port), _): &Endpoint| ClosedPort {
                protocol,
                port,
                reason: ClosedReason::Other(failure.clone()),
            };
            closed = wanted.iter().map(unserved).collect();
            closed.dedup();
        }
        let must_retry = !closed.is_empty() || is_needed && current.is_none();
        *handle.0.open_ports.locked() = self.ports.open();
        handle.0.closed_ports.send_if_modified(|known| {
            ports::log_closed(known, &closed);
            std::mem::replace(known, closed) != *known
        });
        must_retry
    }

    /// Returns the daemon's own sockets that have to outlive it.
    fn daemon_sockets(&self, state: &State, has_ports: bool) -> Sockets {
        let is_needed = |name: &SocketName| match name {
            SocketName::Unix(path) => state
                .mounts
                .values()
                .flatten()
                .any(|source| source == path || Some(source.as_path()) == path.parent()),
            SocketName::NodePort(_) | SocketName::Published(..) => has_ports,
        };
        (self.process.iter().flat_map(|process| &process.sockets))
            .filter(|(name, _)| is_needed(name))
            .map(|(name, socket)| (name.clone(), socket.clone()))
            .collect()
    }

    fn send(&self, order: &ProxyOrder, current: Option<Slot>, is_ready: bool) {
        for (slot, proxy) in &self.proxies {
            let is_replaced = is_ready && Some(*slot) != current;
            let sockets = if is_replaced {
                Arc::default()
            } else {
                order.sockets.clone()
            };
            proxy.orders.send_if_modified(|last| {
                let has_same_sockets = view::are_same(&last.sockets, &sockets);
                if !has_same_sockets {
                    last.sockets = sockets;
                }
                let view = std::mem::replace(&mut last.view, order.view.clone());
                !has_same_sockets || view != order.view
            });
        }
        let serving =
            (self.proxies.iter()).max_by_key(|(slot, _)| (Some(**slot) == current) == is_ready);
        *self.handle.0.hops.locked() = serving.map(|(_, proxy)| proxy.hops.clone());
    }

    /// Starts a proxy in a free slot. [`process::find_all`] has left one.
    fn start(&mut self, order: &ProxyOrder, shutdown: &CancellationToken) -> Option<Slot> {
        let slot = (0..SLOTS).find(|slot| !self.proxies.contains_key(slot))?;
        if !self.proxies.is_empty() {
            info!("starting a new ingress process; the previous one keeps its open connections");
        }
        self.next_start = Instant::now() + RETRY;
        self.handle.update(|state| {
            state.statuses.insert(slot, None);
            state.current = Some(slot);
        });
        self.link(slot, None, order, shutdown);
        Some(slot)
    }

    fn link(
        &mut self,
        slot: Slot,
        found: Option<Connection>,
        order: &ProxyOrder,
        shutdown: &CancellationToken,
    ) {
        let (orders, orders_in) = watch::channel(order.clone());
        let (hops, hops_in) = mpsc::channel(HOPS_MAX);
        self.proxies.insert(slot, ProxyInput { orders, hops });
        let handle = self.handle.clone();
        let shutdown = shutdown.clone();
        let launcher = self.process.as_ref().map(process::Config::launcher);
        self.links.spawn(async move {
            let report =
                |status| handle.update(|state| drop(state.statuses.insert(slot, Some(status))));
            if let Some(proxy) = handle.proxy() {
                proxy.run(orders_in, report, &shutdown).await;
                return (slot, Ok(()));
            }
            let link = Link {
                orders: orders_in,
                hops: hops_in,
            };
            let follow = async {
                match (found, launcher) {
                    (Some(connection), _) => link.run(connection, report).await,
                    (None, Some(launcher)) => link.run(launcher.start(slot).await?, report).await,
                    (None, None) => Ok(()),
                }
            };
            let result = shutdown.run_until_cancelled(follow).await;
            (slot, result.unwrap_or(Ok(())))
        });
    }

    fn exited(&mut self, slot: Slot, result: io::Result<()>) {
        let proxy = self.proxies.remove(&slot);
        let had_sockets = proxy.is_some_and(|proxy| !proxy.orders.borrow().sockets.is_empty());
        let mut was_ready = false;
        self.handle.update(|state| {
            was_ready = state.statuses.remove(&slot).flatten().is_some();
            state.current.take_if(|current| *current == slot);
        });
        match result {
            Err(error) if !was_ready && had_sockets => {
                self.failure = Some(format!("the ingress process does not start: {error}"));
            }
            Err(error) if had_sockets => {
                warn!(%error, "the ingress process has exited; starting it again");
            }
            // An idle process exits in order, and the next one may start at once.
            Ok(()) | Err(_) => self.next_start = Instant::now(),
        }
    }

    fn log_clients_problem(&mut self, problem: Option<&str>) {
        if problem == self.clients_problem.as_deref() {
            return;
        }
        match problem {
            Some(why) => {
                warn!("applications on this host do not see the addresses of their clients: {why}")
            }
            None => info!("applications on this host see the addresses of their clients again"),
        }
        self.clients_problem = problem.map(str::to_owned);
    }
}

/// `ips` are the addresses of the ports that name none.
fn published(view: &View, ips: &[IpAddr]) -> BTreeSet<Endpoint> {
    let ports = view.services.iter().flat_map(|service| &service.ports);
    let of_routes = view
        .routes
        .ports()
        .map(|port| ((Protocol::Tcp, port), None));
    ports
        .map(|port| ((port.protocol, port.published), port.host_ip))
        .chain(of_routes)
        .flat_map(|(port, named)| ports::endpoints(port, named, ips))
        .filter(|_| !view.is_closing)
        .collect()
}
