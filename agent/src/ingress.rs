//! The ingress opens every published port on this host and forwards connections to ready tasks.
//!
//! The agent passes in the managers' list ([`Handle::set`]), drains tasks before it stops them
//! ([`Handle::drain`]), and reports the ports that the ingress cannot open. A draining task loses
//! no request. New connections go to other tasks immediately. An HTTP/1 connection moves to another
//! task between two requests, invisibly to the client. Any other connection lasts until one of its
//! ends closes it.
//!
//! A task on another node is reached through that node's agent, which calls
//! [`Handle::accept_relay`] there. That agent refuses connections to a draining task, so no request
//! is lost if this node learns of the drain late.
//!
//! The ingress knows no task states, managers or containers. Backends are addresses that the agent
//! offers ([`Handle::offer`]) or that another node knows.

mod accept;
mod clients;
mod dial;
mod health;
mod hop;
mod http;
mod listener;
mod lock;
mod port;
mod ports;
mod relay;
mod rotation;
mod shared;
pub(crate) mod traffic;
mod udp;

use std::{
    net::IpAddr,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{
    assignment::IngressService,
    endpoint::{ClosedPort, ClosedReason, Protocol},
    id::{NodeId, ServiceId, TaskId},
};
use nix::sys::resource::{Resource, getrlimit};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::health::Health;
use self::{
    clients::Clients,
    lock::locked,
    ports::{Ports, Socket},
    rotation::Rotation,
    shared::Shared,
    traffic::{PortTraffic, Traffic},
    udp::limits::Limits,
};
use crate::dial::{Dial, Stream};

/// Maximum number of concurrent client connections over all ports. Connections from clients of
/// other nodes to tasks of this node have a separate limit of the same size. Each connection uses
/// two file descriptors and, while it transfers bytes, some KiB of memory. Clients that wait for a
/// backend may use at most half of the permits. Services that are down thus leave the other half to
/// the ports of services that are up.
const CONNECTIONS_MAX: usize = 16_384;
const DESCRIPTORS_EACH: u64 = 2;
/// File descriptors that are reserved for nodes, the engine, the disk and the command line.
const DESCRIPTORS_RESERVED: u64 = 2_048;

/// Pause between two attempts to open a port that another process holds.
const BIND_RETRY: Duration = Duration::from_secs(1);

/// Time that active connections have to finish after a shutdown request. It is short because a
/// stopped daemon is usually about to be started again.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Config {
    /// Id of this node.
    pub node: NodeId,
    /// Connects to other nodes.
    pub dial: Arc<dyn Dial>,
    /// Address on which published ports are opened. The unspecified address stands for all
    /// addresses of the host.
    pub ip: IpAddr,
    /// Tasks run in containers on this host, which can see the addresses of their clients.
    pub shows_clients: bool,
}

/// Owns the sockets, which are open while [`Ingress::run`] runs.
#[derive(Debug)]
pub struct Ingress {
    shared: Arc<Shared>,
}

/// The agent's handle to the ingress. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
}

/// Returns the number of permits for clients, given the limit of file descriptors. Clients of other
/// nodes get the same number of permits.
fn permit_count(descriptors: u64) -> usize {
    let reserved = DESCRIPTORS_RESERVED.min(descriptors / 2);
    let permits = (descriptors - reserved) / (2 * DESCRIPTORS_EACH);
    usize::try_from(permits).map_or(CONNECTIONS_MAX, |permits| permits.min(CONNECTIONS_MAX))
}

/// Returns a sentence about the port's problem for the users of this host.
#[must_use]
pub fn problem(closed: &ClosedPort) -> String {
    let port = match closed.protocol {
        Protocol::Tcp => closed.port.to_string(),
        Protocol::Udp => format!("{}/udp", closed.port),
    };
    match &closed.reason {
        ClosedReason::InUse => format!(
            "port {port} is already in use by another process on this host; stop that process or publish another port"
        ),
        ClosedReason::Other(error) => {
            format!(
                "port {port} cannot be opened on this host: {error}; fix the cause there or publish another port"
            )
        }
    }
}

/// Logs ports that are newly closed and ports that are no longer closed.
fn log_closed(before: &[ClosedPort], now: &[ClosedPort]) {
    for port in now.iter().filter(|port| !before.contains(port)) {
        tracing::warn!(
            "a published port is not open on this host: {}",
            problem(port)
        );
    }
    let key = |closed: &ClosedPort| (closed.protocol, closed.port);
    for (protocol, port) in before
        .iter()
        .map(key)
        .filter(|known| now.iter().all(|closed| key(closed) != *known))
    {
        tracing::info!(port, %protocol, "the published port is no longer blocked");
    }
}

impl Handle {
    /// Applies the managers' complete list. Opens and closes ports accordingly. Tasks that are
    /// missing from the list leave the rotation.
    pub fn set(&self, services: Vec<IngressService>) {
        self.shared.rotation().set(services);
        self.shared.wake();
    }

    /// Announces that a task of this node accepts connections at `address`. Clients of other nodes
    /// can reach it from then on, and clients of this node once the managers' list contains it too.
    pub fn offer(&self, task: TaskId, service: ServiceId, address: IpAddr) {
        self.shared.rotation().offer(task, service, address);
        self.shared.wake();
    }

    /// Accepts a connection that another node's ingress forwards. The connection is served in the
    /// background until it ends or the ingress stops.
    pub fn accept_relay(&self, peer: NodeId, stream: Stream) {
        let shared = self.shared.clone();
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
                        Ok(_permit) => accept::serve(peer, stream, &shared).await,
                        Err(_full) => accept::refuse(stream).await,
                    }
                } => {}
            }
        });
    }

    /// Takes the task out of rotation before this function returns, for clients of this node and of
    /// other nodes. The future resolves once no connection to the task remains. The task stays out
    /// of rotation if the future is dropped.
    pub fn drain(&self, task: TaskId) -> impl Future<Output = ()> + Send + use<> {
        let connections = self.shared.rotation().drain(task);
        self.shared.wake();
        async move { connections.wait().await }
    }

    /// Removes what the ingress has changed on this host. For a node that leaves its cluster.
    pub async fn clean_up(&self) {
        self.shared.clients.remove().await;
    }

    /// Sets the health of a task. Tasks are healthy by default. An unhealthy task gets connections
    /// only if all tasks are unhealthy. The health of a task that is not listed is forgotten at the
    /// next list without the task.
    pub fn set_health(&self, task: TaskId, health: Health) {
        self.shared.rotation().set_health(task, health);
        self.shared.wake();
    }

    /// Returns the published ports that could not be opened on this host. The ingress tries each of
    /// them again until it succeeds.
    #[must_use]
    pub fn closed_ports(&self) -> watch::Receiver<Vec<ClosedPort>> {
        self.shared.closed_ports.subscribe()
    }

    /// Returns the numbers of each published port since this ingress started.
    #[must_use]
    pub(crate) fn traffic(&self) -> Vec<PortTraffic> {
        self.shared.traffic.read()
    }

    /// Checks that the port is free or already open in this ingress. The error is a sentence that
    /// names the obstacle.
    #[allow(
        clippy::unused_async,
        reason = "binding is quick today; callers must not come to depend on it"
    )]
    pub async fn check_port(&self, protocol: Protocol, port: u16) -> Result<(), String> {
        let port = (protocol, port);
        if locked(&self.shared.open_ports).contains(&port) {
            return Ok(());
        }
        Socket::bind(self.shared.ip, port)
            .map(drop)
            .map_err(|error| problem(&listener::closed(port, &error)))
    }
}

impl Ingress {
    #[must_use]
    pub fn new(config: Config) -> Self {
        // If the limit cannot be read, the maximum applies, and connections beyond the actual limit
        // are refused individually.
        let permits = getrlimit(Resource::RLIMIT_NOFILE)
            .map_or(CONNECTIONS_MAX, |(soft, _hard)| permit_count(soft));
        Self {
            shared: Arc::new(Shared {
                ip: config.ip,
                dial: config.dial,
                clients: Clients::new(config.node, config.shows_clients),
                begun: Instant::now(),
                rotation: Mutex::new(Rotation::new(config.node)),
                changed: watch::Sender::new(0),
                closed_ports: watch::Sender::new(Vec::new()),
                open_ports: Mutex::default(),
                connections: TaskTracker::new(),
                permits: Arc::new(Semaphore::new(permits)),
                waiting_permits: Semaphore::new((permits / 2).max(1)),
                relayed_permits: Arc::new(Semaphore::new(permits)),
                datagrams: Limits::new(permits),
                traffic: Traffic::default(),
                stopping: CancellationToken::new(),
                abort: CancellationToken::new(),
            }),
        }
    }

    #[must_use]
    pub fn handle(&self) -> Handle {
        Handle {
            shared: self.shared.clone(),
        }
    }

    /// Keeps the ports open until `shutdown`. Then closes them, gives connections a moment to
    /// finish, and returns when no connection is left.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut changed = self.shared.changed.subscribe();
        let mut ports = Ports::new(self.shared.clone());
        let has_ports = || !self.shared.rotation().ports().is_empty();
        let mut keep_clients = pin!(self.shared.clients.keep(has_ports));
        loop {
            let closed = ports.open_and_close();
            let blocked = !closed.is_empty();
            self.shared.closed_ports.send_if_modified(|known| {
                let differs = *known != closed;
                if differs {
                    log_closed(known, &closed);
                    *known = closed;
                }
                differs
            });
            tokio::select! {
                () = shutdown.cancelled() => break,
                _ = changed.changed() => {}
                // A closed port is free from this point on, and may be published again already.
                Some(_closed) = ports.accepting.join_next() => {}
                () = sleep(BIND_RETRY), if blocked => {}
                () = &mut keep_clients => {}
            }
        }
        ports.close_all().await;
        self.shared.stopping.cancel();
        self.shared.connections.close();
        if timeout(SHUTDOWN_GRACE, self.shared.connections.wait())
            .await
            .is_err()
        {
            self.shared.abort.cancel();
            self.shared.connections.wait().await;
        }
    }
}

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
