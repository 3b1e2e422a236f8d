//! The DNS servers of a node's networks. Each listens on the node's own address in its network,
//! which containers have as their DNS server.
//!
//! The sender of a query identifies the task, and so the networks whose names it may know. All other
//! names are forwarded to the DNS servers of the task or of this host. Nothing is cached: clients
//! see a change with their next query.

pub(crate) mod engine;
mod forward;
mod frame;
mod index;
mod resolv_conf;
mod responder;
mod socket;

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use engine::EngineResolver;
use hickory_proto::op::ResponseCode;
use index::{Index, Zone};
use muster_types::{id::NetworkId, network::NetworkAddress};
use responder::{Decision, Transport};
use socket::Sockets;
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use crate::View;

/// Maximum number of bytes of a message. Neither UDP nor the length that TCP clients send allows more.
const MESSAGE_MAX: usize = 64 * 1024;

/// Maximum number of queries that wait for other DNS servers. Each uses a socket and up to 64 KiB
/// of memory. Further queries fail at once.
const FORWARDED_MAX: usize = 1_024;

/// Maximum number of TCP connections of clients, over all networks. Clients use TCP only for long
/// responses, and then close the connection.
const CONNECTIONS_MAX: usize = 256;

/// Delay between two attempts to open a port that another process holds.
const BIND_RETRY: Duration = Duration::from_secs(1);

/// Time that forwarded queries have to finish after a shutdown request. Clients usually give up after
/// this time.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

pub(crate) const DNS_PORT: u16 = 53;
/// Port of this process. The rules of each network lead queries from port 53 to it.
pub(crate) const SERVER_PORT: u16 = 7353;

/// Ports of DNS servers. Only tests need others than the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DnsPorts {
    /// Port on which this process serves DNS queries.
    pub own: u16,
    /// Port of the DNS servers that queries are forwarded to.
    pub forward: u16,
}

impl Default for DnsPorts {
    fn default() -> Self {
        Self {
            own: SERVER_PORT,
            forward: DNS_PORT,
        }
    }
}

/// Serves containers' DNS queries while [`DnsServer::run`] runs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct DnsServer {
    shared: Arc<DnsState>,
}

#[derive(Debug)]
struct DnsState {
    resolv_conf: PathBuf,
    ports: DnsPorts,
    index: watch::Sender<Arc<Index>>,
    problems: watch::Sender<Vec<String>>,
    forwarded: Semaphore,
    connections: Arc<Semaphore>,
    tracker: TaskTracker,
}

/// A gateway address on which names are served. The sockets close when this is dropped.
#[derive(Debug)]
struct GatewayListener {
    gateway: Ipv4Addr,
    _closing: DropGuard,
}

impl DnsServer {
    /// `resolv_conf` is the file with the host's DNS servers, usually `/etc/resolv.conf`.
    #[must_use]
    pub fn new(resolv_conf: PathBuf) -> Self {
        Self::with_ports(resolv_conf, DnsPorts::default())
    }

    /// Is [`DnsServer::new`] with other ports, for tests.
    #[must_use]
    pub fn with_ports(resolv_conf: PathBuf, ports: DnsPorts) -> Self {
        Self {
            shared: Arc::new(DnsState {
                resolv_conf,
                ports,
                index: watch::Sender::default(),
                problems: watch::Sender::default(),
                forwarded: Semaphore::new(FORWARDED_MAX),
                connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
                tracker: TaskTracker::new(),
            }),
        }
    }

    /// Replaces the complete desired state. The next query is resolved from it.
    #[allow(
        clippy::needless_pass_by_value,
        reason = "the parts of this crate share one view"
    )]
    pub fn set(&self, view: Arc<View>) {
        self.shared.index.send_replace(Arc::new(Index::new(&view)));
    }

    /// Returns sentences about addresses on which names cannot be served. Each names the remedy.
    /// The addresses are tried again every second.
    #[must_use]
    pub fn problems(&self) -> watch::Receiver<Vec<String>> {
        self.shared.problems.subscribe()
    }

    /// Serves names until `shutdown`, and then finishes the queries that have arrived.
    pub async fn run(&self, shutdown: CancellationToken) {
        let mut index = self.shared.index.subscribe();
        let mut served = HashMap::new();
        self.shared.tracker.reopen();
        loop {
            let current = index.borrow_and_update().clone();
            let problems = self.open(&current, &mut served);
            let must_retry = !problems.is_empty();
            self.report(problems);
            tokio::select! {
                () = shutdown.cancelled() => break,
                // It cannot fail, because `self` has the sender.
                _ = index.changed() => {}
                () = sleep(BIND_RETRY), if must_retry => {}
            }
        }
        drop(served);
        self.shared.tracker.close();
        if timeout(SHUTDOWN_GRACE, self.shared.tracker.wait())
            .await
            .is_err()
        {
            tracing::debug!("some DNS queries got no response before shutdown");
        }
    }

    /// Closes the sockets of old gateway addresses, opens those of new ones, and returns problems.
    fn open(&self, index: &Index, served: &mut HashMap<NetworkId, GatewayListener>) -> Vec<String> {
        let gateways: HashMap<NetworkId, Ipv4Addr> =
            index.zones().map(|(id, zone)| (id, zone.gateway)).collect();
        served.retain(|id, served| gateways.get(id) == Some(&served.gateway));
        let mut problems = Vec::new();
        for (id, zone) in index.zones() {
            if served.contains_key(&id) {
                continue;
            }
            match Sockets::open(zone.gateway, self.shared.ports.own) {
                Ok(sockets) => {
                    let closing = CancellationToken::new();
                    let serve = sockets.serve(id, self.shared.clone(), closing.clone());
                    self.shared.tracker.spawn(serve);
                    let open = GatewayListener {
                        gateway: zone.gateway,
                        _closing: closing.drop_guard(),
                    };
                    served.insert(id, open);
                }
                Err(error) => problems.push(problem(zone, self.shared.ports.own, &error)),
            }
        }
        problems
    }

    fn report(&self, problems: Vec<String>) {
        self.shared.problems.send_if_modified(|known| {
            for problem in problems.iter().filter(|problem| !known.contains(problem)) {
                tracing::warn!("{problem}");
            }
            if problems.is_empty() && !known.is_empty() {
                tracing::info!("names are served in all networks again");
            }
            let is_new = *known != problems;
            *known = problems;
            is_new
        });
    }
}

/// Returns a sentence about the problem for the users of this host.
fn problem(zone: &Zone, port: u16, error: &io::Error) -> String {
    let Zone {
        network, gateway, ..
    } = zone;
    let cause = match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "another process on this host holds port {port} there; let it listen only on the \
             addresses that it needs, or stop it"
        ),
        io::ErrorKind::PermissionDenied => {
            format!("port {port} may not be opened; run Muster as root")
        }
        _ => format!("port {port} cannot be opened: {error}; fix the cause on this host"),
    };
    format!("names of network {network} cannot be served on {gateway}: {cause}")
}

impl DnsState {
    fn decide(&self, from: NetworkAddress, query: &[u8], transport: Transport) -> Decision {
        let index = self.index.borrow().clone();
        let turn = usize::from(forward::random());
        responder::decide(&index, from, query, transport, turn)
    }

    /// Returns Docker Engine's resolver if a query from this port was meant for it.
    fn engine_resolver(&self, from: NetworkAddress, port: u16) -> Option<EngineResolver> {
        if !engine::INTERCEPTED_PORTS.contains(&port) {
            return None;
        }
        Some(EngineResolver {
            gateway: self.index.borrow().gateway_of_foreign(from)?,
            container: from.address,
        })
    }

    /// Carries out a decision. Returns the response.
    async fn resolve(
        &self,
        decision: Decision,
        engine: Option<EngineResolver>,
        query: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let of_engine = async |is_known| {
            let engine = engine?;
            let _slot = self.forwarded.try_acquire().ok()?;
            engine.resolve(query, transport, is_known).await
        };
        match decision {
            Decision::Ignore => None,
            Decision::Reply(reply) => of_engine(true).await.or(Some(reply)),
            Decision::Forward(servers) => match of_engine(false).await {
                None => self.forward(query, servers, transport).await,
                response => response,
            },
        }
    }

    /// Returns the response of other DNS servers, or an error if they have none. An empty list
    /// stands for the DNS servers of this host.
    async fn forward(
        &self,
        query: &[u8],
        servers: Vec<IpAddr>,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let response = match self.forwarded.try_acquire() {
            Ok(_slot) => {
                let servers = self.servers(servers).await;
                forward::forward(query, &servers, transport).await
            }
            Err(_full) => None,
        };
        response.or_else(|| responder::failure(query, ResponseCode::ServFail))
    }

    async fn servers(&self, servers: Vec<IpAddr>) -> Vec<SocketAddr> {
        let port = self.ports.forward;
        if !servers.is_empty() {
            let with_port = |server| SocketAddr::new(server, port);
            return servers.into_iter().map(with_port).collect();
        }
        // The file is read for each query, so its changes apply at once. It is short, and
        // querying another host takes much longer.
        let path = self.resolv_conf.clone();
        let read = tokio::task::spawn_blocking(move || resolv_conf::read(&path, port));
        let mut servers = match read.await.map_err(io::Error::other).flatten() {
            Ok(servers) => servers,
            Err(error) => {
                let path = self.resolv_conf.display();
                tracing::warn!(%path, %error, "the host's DNS servers cannot be read");
                Vec::new()
            }
        };
        let index = self.index.borrow().clone();
        servers.retain(|server| !index.is_own(server.ip()));
        servers
    }
}
