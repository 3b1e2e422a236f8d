//! Opens and closes the sockets of published ports. The daemon does this, so a port stays open while
//! its proxy is started or replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    sync::Arc,
};

use muster_types::endpoint::{ClosedPort, ClosedReason, Protocol};

use super::{
    listener,
    port::Port,
    udp,
    view::{SocketName, Sockets},
};

pub(super) fn bind(ip: IpAddr, (protocol, port): Port) -> Result<OwnedFd, ClosedPort> {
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

#[derive(Debug)]
pub(super) struct Ports {
    ip: IpAddr,
    open: BTreeMap<Port, Arc<OwnedFd>>,
}

impl Ports {
    /// Begins with those of the `inherited` sockets that are published at `ip`.
    pub(super) fn new(ip: IpAddr, inherited: &Sockets) -> Self {
        let open = inherited.iter().filter_map(|(name, socket)| match name {
            SocketName::Published(protocol, address) if address.ip() == ip => {
                Some(((*protocol, address.port()), socket.clone()))
            }
            SocketName::Published(..) | SocketName::NodePort(_) | SocketName::Unix(_) => None,
        });
        Self {
            ip,
            open: open.collect(),
        }
    }

    pub(super) fn open(&self) -> BTreeSet<Port> {
        self.open.keys().copied().collect()
    }

    /// Returns the sockets of the `wanted` ports, and the ports that cannot be opened. A port that a proxy
    /// still has `in_use` is kept, because it could not be bound again.
    pub(super) fn update(
        &mut self,
        wanted: &BTreeSet<Port>,
        in_use: &BTreeSet<Port>,
    ) -> (Sockets, Vec<ClosedPort>) {
        (self.open).retain(|port, _| wanted.contains(port) || in_use.contains(port));
        let (mut sockets, mut closed) = (Sockets::new(), Vec::new());
        for &port in wanted {
            let known = self.open.get(&port).cloned();
            match known.map_or_else(|| bind(self.ip, port).map(Arc::new), Ok) {
                Ok(socket) => {
                    let name = SocketName::Published(port.0, SocketAddr::new(self.ip, port.1));
                    sockets.insert(name, socket.clone());
                    self.open.insert(port, socket);
                }
                Err(failure) => closed.push(failure),
            }
        }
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
