//! The published ports that are open on this host.

use std::{collections::BTreeMap, io, net::IpAddr, sync::Arc};

use muster_types::endpoint::{ClosedPort, Protocol};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{listener, lock::locked, port::Port, shared::Shared, udp};

/// The socket of a published port.
pub(super) enum Socket {
    Tcp(TcpListener),
    Udp(udp::Published),
}

impl Socket {
    pub(super) fn bind(ip: IpAddr, (protocol, port): Port) -> io::Result<Self> {
        match protocol {
            Protocol::Tcp => listener::bind(ip, port).map(Self::Tcp),
            Protocol::Udp => udp::Published::bind(ip, port).map(Self::Udp),
        }
    }

    async fn serve(self, port: u16, shared: Arc<Shared>, closing: CancellationToken) {
        match self {
            Self::Tcp(listener) => listener::serve(listener, port, shared, closing).await,
            Self::Udp(socket) => udp::serve(socket, port, shared, closing).await,
        }
    }
}

/// The open ports and the tasks that accept clients on them.
pub(super) struct Ports {
    shared: Arc<Shared>,
    open: BTreeMap<Port, CancellationToken>,
    pub(super) accepting: JoinSet<()>,
}

impl Ports {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            open: BTreeMap::new(),
            accepting: JoinSet::new(),
        }
    }

    /// Opens and closes ports to match the rotation. Returns the ports that cannot be opened.
    pub(super) fn open_and_close(&mut self) -> Vec<ClosedPort> {
        let wanted = self.shared.rotation().ports();
        self.open.retain(|port, closing| {
            let keep = wanted.contains(port);
            if !keep {
                closing.cancel();
            }
            keep
        });
        let mut closed = Vec::new();
        for port in wanted {
            if self.open.contains_key(&port) {
                continue;
            }
            match Socket::bind(self.shared.ip, port) {
                Ok(socket) => {
                    let closing = CancellationToken::new();
                    let serving = socket.serve(port.1, self.shared.clone(), closing.clone());
                    self.accepting.spawn(serving);
                    self.open.insert(port, closing);
                }
                Err(error) => closed.push(listener::closed(port, &error)),
            }
        }
        *locked(&self.shared.open_ports) = self.open.keys().copied().collect();
        closed
    }

    pub(super) async fn close_all(&mut self) {
        for closing in self.open.values() {
            closing.cancel();
        }
        self.open.clear();
        locked(&self.shared.open_ports).clear();
        while self.accepting.join_next().await.is_some() {}
    }
}
