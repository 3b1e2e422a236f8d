//! Opens and closes the sockets of published ports. The daemon does this, so a port stays open while
//! its proxy is started or replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
};

use muster_types::endpoint::{ClosedPort, ClosedReason, Protocol};
use nix::sys::socket::{setsockopt, sockopt};

use super::{
    listener,
    port::Port,
    udp,
    view::{SocketName, Sockets},
};

/// A published port at one address of the host.
pub(super) type Endpoint = (Port, IpAddr);

/// Returns the endpoints of a port that may name an address. `0.0.0.0` stands for the IPv4 part of the `defaults`.
pub(super) fn endpoints(port: Port, named: Option<IpAddr>, defaults: &[IpAddr]) -> Vec<Endpoint> {
    let ips = defaults.iter().filter_map(|&default| match named {
        Some(ip) if !ip.is_unspecified() || default.is_unspecified() && default.is_ipv6() => {
            Some(ip)
        }
        Some(ip) if ip.is_ipv4() && default.is_ipv6() => None,
        Some(_) | None => Some(default),
    });
    ips.map(|ip| (port, ip)).collect()
}

pub(super) fn bind(((protocol, port), ip): Endpoint) -> Result<OwnedFd, ClosedPort> {
    let bound = match protocol {
        Protocol::Tcp => listener::bind(ip, port),
        Protocol::Udp => udp::Published::bind(ip, port),
    };
    bound.map_err(|error| ClosedPort {
        protocol,
        port,
        reason: match error.kind() {
            io::ErrorKind::AddrInUse => ClosedReason::InUse,
            _ => ClosedReason::Other(error.to_string()),
        },
    })
}

/// Lets a socket be bound to an address that the host does not have. Such a port opens when the address arrives, as
/// that of a VPN does. `::` includes IPv4, whatever `net.ipv6.bindv6only` says.
pub(super) fn allow_any_address(socket: &impl AsFd, ip: IpAddr) -> io::Result<()> {
    if ip.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6V6Only, &false)?;
    }
    Ok(setsockopt(socket, sockopt::IpFreebind, &true)?)
}

#[derive(Debug)]
pub(super) struct Ports {
    open: BTreeMap<Endpoint, Arc<OwnedFd>>,
}

impl Ports {
    /// Begins with the published ones of the `inherited` sockets.
    pub(super) fn new(inherited: &Sockets) -> Self {
        let open = inherited.iter().filter_map(|(name, socket)| match name {
            SocketName::Published(protocol, address) => {
                Some((((*protocol, address.port()), address.ip()), socket.clone()))
            }
            SocketName::NodePort(_) | SocketName::Unix(_) => None,
        });
        Self {
            open: open.collect(),
        }
    }

    pub(super) fn open(&self) -> BTreeSet<Port> {
        self.open.keys().map(|(port, _)| *port).collect()
    }

    /// Returns the sockets of the `wanted` endpoints, and the ports that cannot be opened. A port that a proxy
    /// still has `in_use` is kept, because it could not be bound again.
    pub(super) fn update(
        &mut self,
        wanted: &BTreeSet<Endpoint>,
        in_use: &BTreeSet<Port>,
    ) -> (Sockets, Vec<ClosedPort>) {
        let is_kept =
            |endpoint: &Endpoint| wanted.contains(endpoint) || in_use.contains(&endpoint.0);
        self.open.retain(|endpoint, _| is_kept(endpoint));
        let mut sockets = Sockets::new();
        let mut closed = Vec::new();
        let mut served = BTreeSet::new();
        for &endpoint in wanted {
            let (port, ip) = endpoint;
            let known = self.open.get(&endpoint).cloned();
            match known.map_or_else(|| bind(endpoint).map(Arc::new), Ok) {
                Ok(socket) => {
                    let name = SocketName::Published(port.0, SocketAddr::new(ip, port.1));
                    sockets.insert(name, socket.clone());
                    self.open.insert(endpoint, socket);
                    served.insert(port);
                }
                Err(failure) => closed.push(failure),
            }
        }
        let failed: BTreeSet<_> = closed.iter().map(|one| (one.protocol, one.port)).collect();
        // A port that has moved to another address stays in use, and its former socket would queue clients for ever.
        let has_moved = |port: &Port| served.contains(port) && !failed.contains(port);
        self.open
            .retain(|own, _| wanted.contains(own) || !has_moved(&own.0));
        // The former socket may be in the way until the proxy reports that it has closed the port.
        let leaving = self.open.keys().filter(|own| !wanted.contains(own));
        let leaving: BTreeSet<Port> = leaving.map(|(port, _)| *port).collect();
        sockets.retain(|name, _| {
            !matches!(name, SocketName::Published(protocol, at) if leaving.contains(&(*protocol, at.port())))
        });
        closed.retain(|failure| !leaving.contains(&(failure.protocol, failure.port)));
        closed.dedup();
        (sockets, closed)
    }
}

/// Logs ports that are newly closed and ports that are no longer closed.
pub(super) fn log_closed(before: &[ClosedPort], now: &[ClosedPort]) {
    for port in now.iter().filter(|port| !before.contains(port)) {
        tracing::warn!("a published port is not open on this host: {port}");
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
