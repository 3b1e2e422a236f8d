//! Connects to tasks of this node from the client's address so that applications see their
//! clients.
//!
//! This needs rights and nftables rules that a host may not have. A connection whose client's address
//! cannot be used comes from this host's own address instead, and works all the same.
//!
//! That address is in the task's subnet, which many programs trust. Tasks have no IPv6, so it would stand for every
//! IPv6 client of the internet. Such a client gets a *substitute* address instead. If that cannot be used either, the
//! client gets no connection to a task in a project's network.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4},
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_network::plumbing::clients::{self, HostAddress};
use muster_types::{
    id::{NodeId, TaskId},
    lock::MutexExt,
};
use tokio::{
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::view::LocalBackend;

/// Interval between two checks whether the nftables rules are still there. Firewalls that reload remove
/// them, and connections stall until they are back.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum time to connect to a task. Such a task responds within microseconds. The kernel repeats a
/// lost SYN after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time to connect from the client's address. A firewall can drop the replies, and the client
/// should hardly notice.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Port to which a task's container is connected to find out whether its replies to a client's address
/// arrive. A rejection is a reply, too. Nothing listens at the port for the discard protocol.
const PROBE_PORT: u16 = 9;

/// Time for which a container's replies to clients' addresses are relied on for datagrams.
const RELY: Duration = Duration::from_secs(30);

/// Time for which a task that did not respond to a client's address is connected to from the host's
/// own. Without it, each connection would wait.
const AVOID: Duration = Duration::from_secs(30);

/// First address of the substitutes for IPv6 clients, which fill 240.0.0.0/5. The range is reserved, so no client and
/// no network has such an address, and it is outside of the private ranges.
const FIRST_SUBSTITUTE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
const SUBSTITUTE_PREFIX_BITS: u32 = 5;

#[derive(Debug)]
pub(super) struct ClientAddressDialer {
    node: NodeId,
    state: Mutex<DialerState>,
    /// False if the tasks of this node run in no containers.
    is_wanted: bool,
    recheck: Notify,
}

#[derive(Debug, Default)]
struct DialerState {
    /// Addresses of this host. Empty if clients' addresses cannot be used.
    host: Arc<[HostAddress]>,
    /// Reason why they cannot be used.
    problem: Option<String>,
    /// Tasks that did not respond to a client's address, and the time until which it is not used.
    avoid: BTreeMap<IpAddr, Instant>,
    /// Tasks that did, and the time until which this is relied on.
    proven: BTreeMap<IpAddr, Instant>,
    /// Tasks in the networks of projects.
    project_tasks: BTreeSet<IpAddr>,
}

impl ClientAddressDialer {
    pub(super) fn new(node: NodeId, is_wanted: bool) -> Self {
        Self {
            node,
            state: Mutex::default(),
            is_wanted,
            recheck: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, DialerState> {
        self.state.locked()
    }

    /// Keeps the nftables rules in place while the future is polled and ports are published.
    pub(super) async fn keep(&self, has_ports: impl Fn() -> bool) {
        loop {
            let mut requested = pin!(self.recheck.notified());
            tokio::select! {
                () = &mut requested => {}
                () = sleep(POLL_INTERVAL) => {}
            }
            if has_ports() {
                self.set_up().await;
            }
        }
    }

    pub(super) async fn set_up(&self) {
        if !self.is_wanted {
            return;
        }
        let (host, problem) = match clients::set_up(self.node).await {
            Ok(host) => (host.into(), None),
            Err(problem) => (Arc::default(), Some(problem)),
        };
        let mut state = self.state();
        state.host = host;
        state.problem = problem;
    }

    /// Notes which tasks of this node are in the network of a project.
    pub(super) fn set_offers(&self, offers: &BTreeMap<TaskId, LocalBackend>) {
        self.state().project_tasks = offers
            .values()
            .filter(|offer| offer.is_in_project_network)
            .map(|offer| offer.address)
            .collect();
    }

    /// Returns why clients' addresses cannot be used.
    pub(super) fn problem(&self) -> Option<String> {
        self.state().problem.clone()
    }

    /// Returns the address from which to connect to the task, or `None` for the host's own.
    pub(super) fn source(&self, client: Option<SocketAddr>, task: IpAddr) -> Option<SocketAddrV4> {
        let IpAddr::V4(task) = task else {
            return None;
        };
        let client = client?;
        let client = match client.ip().to_canonical() {
            IpAddr::V4(ip) => SocketAddrV4::new(ip, client.port()),
            IpAddr::V6(_) => substitute(client)?,
        };
        let ip = *client.ip();
        let mut state = self.state();
        // A client in the task's own subnet would get the replies directly. Since 28.2, Docker Engine drops those
        // for a container of another bridge.
        let is_near = |at: &HostAddress| {
            at.address == ip
                || at.subnet.contains(ip) && (at.has_containers || at.subnet.contains(task))
        };
        let is_usable = !state.host.is_empty()
            && !ip.is_loopback()
            && !ip.is_unspecified()
            && !ip.is_multicast()
            && !ip.is_broadcast()
            && !state.host.iter().any(is_near);
        (is_usable && may_try(&mut state.avoid, task.into())).then_some(client)
    }

    /// Returns the only address from which an IPv6 client may reach a task in a project's network.
    fn required_source(&self, client: Option<SocketAddr>, task: IpAddr) -> Option<SocketAddrV4> {
        let source = substitute(client?)?;
        let is_in_container = self.is_wanted && task.is_ipv4() && !task.is_loopback();
        (is_in_container && self.state().project_tasks.contains(&task)).then_some(source)
    }

    /// Connects to a task of this node.
    pub(super) async fn connect(
        &self,
        client: Option<SocketAddr>,
        task: SocketAddr,
    ) -> io::Result<TcpStream> {
        if let Some(source) = self.required_source(client, task.ip()) {
            return timeout(CONNECT_TIMEOUT, from_client(source, task)).await?;
        }
        let Some(source) = self.source(client, task.ip()) else {
            return from_host(task).await;
        };
        // Clients can cause a full backlog or a lack of ports. Neither may earn them the host's address.
        let is_silent = match timeout(CLIENT_TIMEOUT, from_client(source, task)).await {
            Ok(Ok(stream)) => {
                self.state().avoid.remove(&task.ip());
                return Ok(stream);
            }
            Ok(Err(error))
                if matches!(
                    error.kind(),
                    io::ErrorKind::ConnectionRefused
                        | io::ErrorKind::AddrNotAvailable
                        | io::ErrorKind::AddrInUse
                ) =>
            {
                return Err(error);
            }
            Ok(Err(error)) => {
                tracing::debug!(%task, %source, %error, "cannot connect from the client's address");
                false
            }
            Err(_elapsed) => true,
        };
        if is_silent && probe(*source.ip(), task.ip()).await {
            self.state().avoid.remove(&task.ip());
            return timeout(CONNECT_TIMEOUT, from_client(source, task)).await?;
        }
        let stream = from_host(task).await?;
        if is_silent {
            self.avoid(task.ip());
        }
        Ok(stream)
    }

    /// Returns a socket for datagrams to a task of this node. The loss of its replies would go
    /// unnoticed, so the way back is tried first.
    pub(super) async fn datagrams(
        &self,
        client: Option<SocketAddr>,
        task: SocketAddr,
    ) -> io::Result<UdpSocket> {
        let mut socket = None;
        if let Some(source) = self.required_source(client, task.ip()) {
            socket = Some(clients::udp_socket(source)?);
        } else if let Some(source) = self.source(client, task.ip())
            && self.gets_replies(*source.ip(), task.ip()).await
        {
            socket = clients::udp_socket(source).ok();
        }
        let socket = match socket {
            Some(socket) => socket,
            None if task.is_ipv4() => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
            None => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
        };
        socket.connect(task).await?;
        Ok(socket)
    }

    async fn gets_replies(&self, source: Ipv4Addr, task: IpAddr) -> bool {
        let now = Instant::now();
        if self
            .state()
            .proven
            .get(&task)
            .is_some_and(|until| *until > now)
        {
            return true;
        }
        let gets_replies = probe(source, task).await;
        if gets_replies {
            let mut state = self.state();
            state.proven.retain(|_, until| *until > now);
            state.proven.insert(task, now + RELY);
        } else {
            self.avoid(task);
        }
        gets_replies
    }

    /// Records that the task responds to this host, but not to clients' addresses.
    fn avoid(&self, task: IpAddr) {
        tracing::debug!(%task, "a task does not respond to the client's address");
        let now = Instant::now();
        let mut state = self.state();
        state.avoid.retain(|_, until| *until > now);
        state.avoid.insert(task, now + AVOID);
        self.recheck.notify_one();
    }
}

/// Removes the node's nftables rules. No proxy of the node may run.
pub(super) async fn remove_rules(node: NodeId) {
    // A host without `nft` has no rules.
    if let Err(error) = clients::remove(node).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove the nftables rules for clients' addresses");
    }
}

/// Returns whether to connect from a client's address. After the delay for a task that did not respond,
/// only one connection tries it again, and the others do not wait for it.
fn may_try(avoid: &mut BTreeMap<IpAddr, Instant>, task: IpAddr) -> bool {
    let now = Instant::now();
    match avoid.get_mut(&task) {
        Some(until) if *until > now => false,
        Some(until) => {
            *until = now + AVOID;
            true
        }
        None => true,
    }
}

/// Returns the substitute of an IPv6 client. It depends only on the client's /64, which one party usually has, so bans
/// and rate limits by address work on every node. A client on the loopback of a node has none, and counts as that host.
fn substitute(client: SocketAddr) -> Option<SocketAddrV4> {
    let IpAddr::V6(ip) = client.ip().to_canonical() else {
        return None;
    };
    if ip.is_loopback() {
        return None;
    }
    // FNV-1a.
    let mut hash = 0x811c_9dc5_u32;
    for byte in ip.octets().into_iter().take(8) {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }
    let host_bits = hash & (u32::MAX >> SUBSTITUTE_PREFIX_BITS);
    let address = Ipv4Addr::from(u32::from(FIRST_SUBSTITUTE) | host_bits);
    Some(SocketAddrV4::new(address, client.port()))
}

/// Returns whether the replies of the task's container to this address arrive.
async fn probe(source: Ipv4Addr, task: IpAddr) -> bool {
    let attempt = async {
        clients::tcp_socket(source)?
            .connect((task, PROBE_PORT).into())
            .await
    };
    match timeout(CLIENT_TIMEOUT, attempt).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_elapsed) => false,
    }
}

async fn from_client(source: SocketAddrV4, task: SocketAddr) -> io::Result<TcpStream> {
    finish(clients::tcp_socket(*source.ip())?, task).await
}

async fn from_host(task: SocketAddr) -> io::Result<TcpStream> {
    let socket = if task.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    timeout(CONNECT_TIMEOUT, finish(socket, task)).await?
}

async fn finish(socket: TcpSocket, task: SocketAddr) -> io::Result<TcpStream> {
    socket.set_keepalive(true)?;
    let stream = socket.connect(task).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use muster_types::{id::ServiceId, network::Subnet};

    use super::*;

    fn at(address: [u8; 4], prefix: u8) -> HostAddress {
        HostAddress {
            address: address.into(),
            subnet: Subnet::around(address.into(), prefix),
            has_containers: false,
        }
    }

    #[test]
    fn an_ipv6_client_has_a_substitute_outside_of_every_network() {
        let substitute = |client: &str| {
            let client: IpAddr = client.parse().expect("an address");
            substitute((client, 99).into()).map(|source| *source.ip())
        };
        let range = Subnet::around(FIRST_SUBSTITUTE, 5);
        for client in ["2001:db8::1", "fd00::3", "fe80::1"] {
            assert!(
                substitute(client).is_some_and(|ip| range.contains(ip)),
                "{client}"
            );
        }
        assert_eq!(substitute("2001:db8::1"), substitute("2001:db8::2"));
        assert_ne!(substitute("2001:db8::1"), substitute("2001:db8:0:1::1"));
        for client in ["::1", "192.0.2.1", "::ffff:192.0.2.1"] {
            assert_eq!(substitute(client), None, "{client}");
        }
    }

    #[test]
    fn only_a_project_insists_on_the_substitute() {
        let clients = ClientAddressDialer::new(NodeId::from_bits(1), true);
        let project_task = IpAddr::from([172, 29, 1, 2]);
        let other_task = IpAddr::from([172, 17, 0, 2]);
        let offer = |address, is_in_project_network| LocalBackend {
            service_id: ServiceId::from_bits(1),
            address,
            is_in_project_network,
        };
        clients.set_offers(&BTreeMap::from([
            (TaskId::from_bits(1), offer(project_task, true)),
            (TaskId::from_bits(2), offer(other_task, false)),
        ]));
        let client: SocketAddr = "[2001:db8::1]:99".parse().expect("an address");
        let required = clients.required_source(Some(client), project_task);
        assert!(required.is_some());
        assert_eq!(clients.required_source(Some(client), other_task), None);

        assert_eq!(
            clients.source(Some(client), other_task),
            None,
            "the host has no nftables rules"
        );
        clients.state().host = [at([172, 17, 0, 1], 16)].into();
        assert_eq!(clients.source(Some(client), other_task), required);
    }

    #[tokio::test]
    async fn only_clients_whose_responses_come_back_keep_their_address() {
        let clients = ClientAddressDialer::new(NodeId::from_bits(1), false);
        let task = IpAddr::from([172, 17, 0, 2]);
        let source = |client: &str| {
            let client: IpAddr = client.parse().expect("an address");
            let found = clients.source(Some((client, 99).into()), task);
            found.map(|source| source.to_string())
        };
        assert_eq!(source("192.0.2.1"), None, "the host has no nftables rules");
        let bridge = HostAddress {
            has_containers: true,
            ..at([172, 18, 0, 1], 16)
        };
        clients.state().host = [at([10, 0, 0, 5], 24), at([172, 17, 0, 1], 16), bridge].into();
        for (client, expected) in [
            ("192.0.2.1", Some("192.0.2.1:99")),
            ("::ffff:192.0.2.1", Some("192.0.2.1:99")),
            ("10.0.0.6", Some("10.0.0.6:99")),
            ("10.0.0.5", None),
            ("172.17.0.3", None),
            ("172.18.0.3", None),
            ("127.0.0.1", None),
            ("0.0.0.0", None),
            ("::1", None),
        ] {
            assert_eq!(source(client).as_deref(), expected, "{client}");
        }
        assert_eq!(clients.source(None, task), None);
        clients.avoid(task);
        assert_eq!(source("192.0.2.1"), None);
    }
}
