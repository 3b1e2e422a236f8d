//! The agent's interface to the ingress. It edits the view, which the supervisor sends to the proxies,
//! and waits for their statuses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{
    assignment::IngressService,
    endpoint::{ClosedPort, Protocol},
    id::{NodeId, ServiceId, TaskId},
    lock::MutexExt,
    route::{
        report::{DeadPort, RouteReport, RoutedPort, TaskListeners},
        table::RouteTable,
    },
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    health::Health,
    port::Port,
    ports,
    process::{self, Slot},
    proxy::Proxy,
    traffic::PortTraffic,
    view::{LocalBackend, Status, View},
};

/// Time for which the listeners of a stopped task are reported. Its successor may start only after it.
const LISTENERS_KEPT: Duration = Duration::from_mins(10);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle(pub(super) Arc<Inner>);

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) node: NodeId,
    pub(super) ips: Vec<IpAddr>,
    pub(super) location: ProxyLocation,
    pub(super) state: watch::Sender<State>,
    pub(super) closed_ports: watch::Sender<Vec<ClosedPort>>,
    /// Changes when a task begins to listen at a published port.
    pub(super) new_listeners: watch::Sender<()>,
    pub(super) open_ports: Mutex<BTreeSet<Port>>,
    /// The queue of the ingress process that accepts new clients.
    pub(super) hops: Mutex<Option<mpsc::Sender<OwnedFd>>>,
}

/// The place where proxies run.
#[derive(Debug)]
pub(super) enum ProxyLocation {
    Daemon(Proxy),
    /// In ingress processes, whose control sockets are in this directory.
    Processes(PathBuf),
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) view: View,
    /// Offers of the previous daemon. They count until this one has adopted its containers.
    pub(super) inherited_offers: BTreeMap<TaskId, LocalBackend>,
    /// Sources of the bind mounts of each task that has not exited.
    pub(super) mounts: BTreeMap<TaskId, Vec<PathBuf>>,
    /// The latest status of each proxy. `None` until it has applied an order.
    pub(super) statuses: BTreeMap<Slot, Option<Status>>,
    /// The open and the dead ones of each task.
    routed_ports: BTreeMap<TaskId, (BTreeSet<RoutedPort>, BTreeSet<DeadPort>)>,
    /// Each entry has the time at which its task has stopped.
    listeners: BTreeMap<TaskId, (TaskListeners, Option<Instant>)>,
    /// The proxy of this version.
    pub(super) current: Option<Slot>,
}

impl State {
    /// Returns the number of connections to a draining task, or `None` if a proxy may still open new ones.
    fn connections_to(&self, task: TaskId) -> Option<usize> {
        let of = |status: &Option<Status>| status.as_ref()?.draining.get(&task).copied();
        self.statuses.values().map(of).sum()
    }
}

fn is_reported(stopped_at: Option<Instant>) -> bool {
    stopped_at.is_none_or(|at| at.elapsed() < LISTENERS_KEPT)
}

impl Handle {
    /// Changes the state, and completes the drains that no longer have a connection.
    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.state.send_modify(|state| {
            change(state);
            let mut draining = std::mem::take(&mut state.view.draining);
            draining.retain(|task| state.connections_to(*task) != Some(0));
            state.view.draining = draining;
        });
    }

    fn until<F: Fn(&State) -> bool + Send>(
        &self,
        condition: F,
    ) -> impl Future<Output = ()> + Send + use<F> {
        let mut state = self.0.state.subscribe();
        async move { drop(state.wait_for(condition).await) }
    }

    /// Applies the managers' complete list. Opens and closes ports accordingly. Tasks that are
    /// missing from the list leave the rotation.
    pub fn set(&self, services: Vec<IngressService>) {
        self.update(|state| state.view.services = Arc::new(services));
    }

    #[must_use]
    pub fn routes(&self) -> Arc<RouteTable> {
        self.0.state.borrow().view.routes.clone()
    }

    /// Replaces the routes. No connection is closed for it.
    pub fn set_routes(&self, routes: Arc<RouteTable>) {
        self.update(|state| state.view.routes = routes);
    }

    /// Returns the counts of all proxies, and the challenges of the one that accepts clients.
    #[must_use]
    pub fn route_report(&self) -> RouteReport {
        let state = self.0.state.borrow();
        let mut sum = RouteReport::default();
        for (slot, status) in &state.statuses {
            let Some(Status { routes: report, .. }) = status else {
                continue;
            };
            for (name, counts) in &report.routes {
                sum.routes.entry(name.clone()).or_default().add(counts);
            }
            sum.splits.extend_from_slice(&report.splits);
            if state.current == Some(*slot) {
                sum.challenges.clone_from(&report.challenges);
            }
        }
        for (task, (open, dead)) in &state.routed_ports {
            sum.open_ports
                .extend(open.iter().map(|port| (*task, *port)));
            sum.dead_ports
                .extend(dead.iter().map(|port| (*task, *port)));
        }
        for (task, (listeners, stopped_at)) in &state.listeners {
            if is_reported(*stopped_at) {
                sum.listeners.insert(*task, listeners.clone());
            }
        }
        sum
    }

    /// Returns the ports in the containers of the service to which its TCP ports in ingress mode lead.
    #[must_use]
    pub fn tcp_targets(&self, service: ServiceId) -> BTreeSet<u16> {
        let state = self.0.state.borrow();
        let own = state
            .view
            .services
            .iter()
            .filter(|one| one.service_id == service);
        own.flat_map(|one| &one.ports)
            .filter(|port| port.protocol == Protocol::Tcp)
            .map(|port| port.target)
            .collect()
    }

    /// Replaces the task's listeners in [`Self::route_report`].
    pub fn set_listeners(&self, task: TaskId, listeners: TaskListeners) {
        let mut is_first = !listeners.open.is_empty();
        self.0.state.send_if_modified(|state| {
            let before = state.listeners.insert(task, (listeners, None));
            is_first &= before.is_none_or(|(before, _)| before.open.is_empty());
            false
        });
        if is_first {
            self.0.new_listeners.send_replace(());
        }
    }

    /// Changes when a task begins to listen at a published port. A deployment waits for that report.
    #[must_use]
    pub fn new_listeners(&self) -> watch::Receiver<()> {
        self.0.new_listeners.subscribe()
    }

    /// The listeners of the task stay in the report for a while.
    pub fn retire_listeners(&self, task: TaskId) {
        self.0.state.send_if_modified(|state| {
            if let Some((_, stopped_at)) = state.listeners.get_mut(&task) {
                *stopped_at = Some(Instant::now());
                state
                    .listeners
                    .retain(|_, (_, stopped_at)| is_reported(*stopped_at));
            }
            false
        });
    }

    #[must_use]
    pub fn has_listeners(&self) -> bool {
        let state = self.0.state.borrow();
        state
            .listeners
            .values()
            .any(|(_, stopped_at)| is_reported(*stopped_at))
    }

    /// Replaces the task's ports in [`Self::route_report`].
    pub fn set_routed_ports(
        &self,
        task: TaskId,
        open: BTreeSet<RoutedPort>,
        dead: BTreeSet<DeadPort>,
    ) {
        self.0.state.send_if_modified(|state| {
            if open.is_empty() && dead.is_empty() {
                state.routed_ports.remove(&task);
            } else {
                state.routed_ports.insert(task, (open, dead));
            }
            false
        });
    }

    /// Fails the health path for good.
    pub fn announce_shutdown(&self) {
        self.update(|state| state.view.is_leaving = true);
    }

    /// `stranded` are the services that need tasks of other nodes, or `None` if this node reaches others.
    pub fn set_cut_off(&self, stranded: Option<BTreeSet<ServiceId>>) {
        self.0.state.send_if_modified(|state| {
            std::mem::replace(&mut state.view.stranded, stranded) != state.view.stranded
        });
    }

    /// Sets the outage that new connections through other nodes outlast while they are idle.
    pub fn set_outage_max(&self, span: Option<Duration>) {
        self.0
            .state
            .send_if_modified(|state| std::mem::replace(&mut state.view.outage_max, span) != span);
    }

    /// Returns the managers' last list.
    #[must_use]
    pub fn services(&self) -> Arc<Vec<IngressService>> {
        self.0.state.borrow().view.services.clone()
    }

    /// Closes the published ports for good. Requests that have arrived are still served.
    pub fn close(&self) {
        self.update(|state| state.view.is_closing = true);
    }

    /// Announces that a task of this node accepts connections at `address`. Clients of other nodes
    /// can reach it from then on, and clients of this node once the managers' list contains it too.
    /// A task that `is_in_project_network` never sees an IPv6 client at the address of its gateway.
    pub fn offer(
        &self,
        task: TaskId,
        service_id: ServiceId,
        address: IpAddr,
        is_in_project_network: bool,
    ) {
        let offer = LocalBackend {
            service_id,
            address,
            is_in_project_network,
        };
        self.update(|state| {
            state.view.offers.insert(task, offer);
        });
    }

    /// Sets the health of a task. Tasks are healthy by default. An unhealthy task gets connections
    /// only if all tasks are unhealthy.
    pub fn set_health(&self, task: TaskId, health: Health) {
        self.0.state.send_if_modified(|state| match health {
            Health::Healthy => state.view.unhealthy.remove(&task),
            Health::Unhealthy => state.view.unhealthy.insert(task),
        });
    }

    /// Takes the task out of rotation, for clients of this node and of other nodes. The future resolves
    /// once no connection to the task remains. The task stays out of rotation if the future is dropped.
    pub fn drain(&self, task: TaskId) -> impl Future<Output = ()> + Send + use<> {
        self.update(|state| {
            state.inherited_offers.remove(&task);
            state.view.offers.remove(&task);
            state.view.unhealthy.remove(&task);
            state.view.draining.insert(task);
        });
        self.until(move |state| !state.view.draining.contains(&task))
    }

    /// Resolves once no proxy opens a new connection to the draining task.
    pub async fn out_of_rotation(&self, task: TaskId) {
        self.until(move |state| {
            !state.view.draining.contains(&task) || state.connections_to(task).is_some()
        })
        .await;
    }

    /// Returns whether the service has a backend other than this task.
    pub fn has_other_backend(&self, task: TaskId, service: ServiceId) -> bool {
        let state = self.0.state.borrow();
        (state.view.services.iter())
            .filter(|listed| listed.service_id == service)
            .flat_map(|listed| &listed.backends)
            .any(|backend| backend.task_id != task)
    }

    /// Records the sources of a task's bind mounts. Those that are sockets of the daemon outlive it.
    pub fn set_mounts(&self, task: TaskId, sources: Vec<PathBuf>) {
        self.0.state.send_if_modified(|state| {
            if sources.is_empty() {
                return state.mounts.remove(&task).is_some();
            }
            state.mounts.insert(task, sources);
            true
        });
    }

    /// Returns the proxy if it runs in the daemon.
    #[must_use]
    pub fn proxy(&self) -> Option<&Proxy> {
        match &self.0.location {
            ProxyLocation::Daemon(proxy) => Some(proxy),
            ProxyLocation::Processes(_) => None,
        }
    }

    /// Passes a hop to the ingress process, before its TLS handshake. Without a process the connection is
    /// closed, and the other node retries.
    pub fn pass_hop(&self, stream: TcpStream) {
        if let Some(hops) = &*self.0.hops.locked()
            && let Ok(stream) = stream.into_std()
        {
            drop(hops.try_send(stream.into()));
        }
    }

    /// Stops the ingress processes and removes their nftables rules. For a node that leaves its cluster.
    pub async fn clean_up(&self) {
        self.update(|state| {
            state.view = View::default();
            state.mounts.clear();
        });
        if let ProxyLocation::Processes(directory) = &self.0.location {
            let directory = directory.clone();
            drop(tokio::task::spawn_blocking(move || process::stop_all(&directory)).await);
            super::clients::remove_rules(self.0.node).await;
        }
    }

    /// Returns the published ports that could not be opened on this host. The ingress tries each of
    /// them again until it succeeds.
    #[must_use]
    pub fn closed_ports(&self) -> watch::Receiver<Vec<ClosedPort>> {
        self.0.closed_ports.subscribe()
    }

    /// Returns the counters of each published port since the current proxy started. Open connections
    /// include those of replaced proxies.
    #[must_use]
    pub fn traffic(&self) -> Vec<PortTraffic> {
        let state = self.0.state.borrow();
        let current = state.current.and_then(|slot| state.statuses.get(&slot));
        let mut ports = (current.into_iter().flatten())
            .flat_map(|status| status.traffic.clone())
            .collect::<Vec<_>>();
        for port in &mut ports {
            let all = state.statuses.values().flatten();
            port.open = (all.flat_map(|status| &status.traffic))
                .filter(|other| (other.port, other.protocol) == (port.port, port.protocol))
                .map(|other| other.open)
                .sum();
        }
        ports
    }

    /// Checks that the port is free or already open in this ingress. The error is a sentence that
    /// names the obstacle.
    #[allow(
        clippy::unused_async,
        reason = "binding is quick today; callers must not come to depend on it"
    )]
    pub async fn check_port(
        &self,
        protocol: Protocol,
        port: u16,
        ip: Option<IpAddr>,
    ) -> Result<(), String> {
        let port = (protocol, port);
        if self.0.open_ports.locked().contains(&port) {
            return Ok(());
        }
        ports::endpoints(port, ip, &self.0.ips)
            .into_iter()
            .try_for_each(|endpoint| ports::bind(endpoint).map(drop))
            .map_err(|closed| closed.to_string())
    }
}
