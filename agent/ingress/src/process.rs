//! The ingress process: a proxy that outlives the daemon (`docs/adr/0030-a-process-for-the-ingress.md`).
//!
//! The process follows the orders that a daemon sends to its control socket, and keeps the last one while
//! no daemon runs. It exits when it has neither a listening socket nor a connection, or when its control
//! socket is removed.

mod discovery;
mod link;
mod protocol;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use muster_types::{id::NodeId, route::table::RouteTable};
use nix::time::{ClockId, clock_gettime};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::{
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::protocol::{Greeting, Request};
pub(super) use self::{
    discovery::{Connection, SLOTS, find_all},
    link::Link,
};
pub use self::{
    discovery::{Slot, inherit, stop_all},
    link::Config,
};
use super::{
    clients,
    proxy::Proxy,
    view::{ProxyOrder, SocketName, Status},
};
use crate::nodes::DialNode;

/// Maximum time from the start to the first order. The daemon has exited if it takes longer.
const FIRST_ORDER_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks of the control socket's file, and of the queues of the daemon's sockets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which clients of the daemon's Unix sockets wait for the next daemon. After it, their
/// connections are closed, so a stopped daemon leaves no client hanging.
const DAEMON_WAIT_MAX: Duration = Duration::from_secs(30);
/// Delay after a failed accept, which is a lack of file descriptors or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Maximum number of connections from other nodes that wait for their handshake to begin.
const INCOMING_MAX: usize = 64;

#[derive(Debug)]
pub struct Process {
    node: NodeId,
    proxy: Proxy,
    /// Time since the host booted.
    started_at: Duration,
    orders: watch::Sender<ProxyOrder>,
    status: watch::Sender<Option<Status>>,
    removed_nodes: watch::Sender<BTreeSet<NodeId>>,
    /// Number of connected daemons.
    daemons: watch::Sender<usize>,
    incoming: mpsc::Sender<TcpStream>,
}

impl Process {
    /// Also returns the connections to the node's port that this process has to handle, before their
    /// TLS handshake.
    #[must_use]
    pub fn new(node: NodeId, dial: Arc<dyn DialNode>) -> (Arc<Self>, mpsc::Receiver<TcpStream>) {
        let (incoming, connections) = mpsc::channel(INCOMING_MAX);
        let process = Self {
            node,
            proxy: Proxy::new(node, dial, true),
            started_at: clock_gettime(ClockId::CLOCK_BOOTTIME)
                .map_or(Duration::MAX, Duration::from),
            orders: watch::Sender::default(),
            status: watch::Sender::default(),
            removed_nodes: watch::Sender::default(),
            daemons: watch::Sender::default(),
            incoming,
        };
        (Arc::new(process), connections)
    }

    #[must_use]
    pub fn proxy(&self) -> Proxy {
        self.proxy.clone()
    }

    #[must_use]
    pub fn removed_nodes(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.removed_nodes.subscribe()
    }

    /// Runs until the process is no longer needed, or until `shutdown`.
    pub async fn run(
        self: Arc<Self>,
        directory: &Path,
        slot: Slot,
        shutdown: CancellationToken,
    ) -> io::Result<()> {
        let mut orders = self.orders.subscribe();
        let mut status = self.status.subscribe();
        self.proxy.shared.router.set_log_directory(directory);
        let listener = discovery::listen(directory, slot)?;
        let path = discovery::socket_path(directory, slot);
        let inode = fs::metadata(&path)?.ino();
        let has_socket = || match fs::metadata(&path) {
            Ok(file) => file.ino() == inode,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let proxy = async {
            let first = shutdown.run_until_cancelled(timeout(FIRST_ORDER_MAX, orders.changed()));
            if matches!(first.await, Some(Ok(Ok(())))) {
                let report = |now| {
                    (self.status)
                        .send_if_modified(|last| last.replace(now).as_ref() != last.as_ref());
                };
                self.proxy.run(orders, report, &shutdown).await;
            }
            shutdown.cancel();
        };
        let control = async {
            let is_idle = |status: &Option<Status>| status.as_ref().is_some_and(|it| it.is_idle);
            let removed = async {
                while has_socket() {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = async { drop(status.wait_for(is_idle).await) } => {}
                () = removed => {}
                () = self.accept_daemons(listener) => {}
                () = self.stand_in() => {}
                () = self.expire_clients() => {}
            }
            shutdown.cancel();
        };
        tokio::join!(control, proxy);
        // The file stays, because the next process may have this slot already.
        if !directory.exists() {
            clients::remove_rules(self.node).await;
        }
        Ok(())
    }

    async fn accept_daemons(self: &Arc<Self>, listener: UnixListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            let process = Arc::clone(self);
            tokio::spawn(async move {
                process.daemons.send_modify(|count| *count += 1);
                if let Err(error) = process.serve(stream).await {
                    tracing::debug!(%error, "a daemon has disconnected");
                }
                process.daemons.send_modify(|count| *count -= 1);
            });
        }
    }

    async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let ProxyOrder { view, sockets } = self.orders.borrow().clone();
        let greeting = Greeting {
            program: muster_process::program(),
            started_at: self.started_at,
            offers: view.offers.clone(),
            sockets: sockets.keys().cloned().collect(),
        };
        let (reader, mut writer) = stream.split();
        protocol::send(&mut writer, &greeting, sockets.values()).await?;
        drop(sockets);
        let mut status = self.status.subscribe();
        status.mark_changed();
        let report = async {
            while status.changed().await.is_ok() {
                let latest = status.borrow_and_update().clone();
                if let Some(latest) = latest {
                    muster_process::message::send(&mut writer, &latest).await?;
                }
            }
            Ok(())
        };
        tokio::select! {
            result = report => result,
            result = self.follow(reader) => result,
        }
    }

    async fn follow(&self, mut reader: tokio::net::unix::ReadHalf<'_>) -> io::Result<()> {
        let mut table = Arc::<RouteTable>::default();
        loop {
            match protocol::receive(&mut reader).await? {
                (
                    Request::Follow {
                        mut view,
                        sockets,
                        routes,
                    },
                    descriptors,
                ) => {
                    if let Some(delta) = routes {
                        Arc::make_mut(&mut table).apply(*delta);
                    }
                    Arc::make_mut(&mut view).routes = table.clone();
                    self.removed_nodes.send_replace(view.removed_nodes.clone());
                    self.orders.send_modify(|order| {
                        order.view = view;
                        if let Some(names) = sockets {
                            order.sockets = Arc::new(protocol::named(names, descriptors));
                        }
                    });
                }
                (Request::Hop, descriptors) => {
                    for descriptor in descriptors {
                        if let Ok(stream) = TcpStream::from_std(descriptor.into()) {
                            drop(self.incoming.send(stream).await);
                        }
                    }
                }
            }
        }
    }

    /// Accepts connections at the node's port while no daemon is connected.
    async fn stand_in(&self) {
        let mut daemons = self.daemons.subscribe();
        loop {
            drop(daemons.wait_for(|count| *count == 0).await);
            tokio::select! {
                _ = daemons.changed() => {}
                Err(error) = self.accept_nodes() => {
                    tracing::warn!(%error, "cannot accept connections from other nodes");
                    sleep(CHECK_INTERVAL).await;
                }
            }
        }
    }

    async fn accept_nodes(&self) -> io::Result<()> {
        let sockets = self.orders.borrow().sockets.clone();
        let is_node_port = |(name, _): &(&SocketName, _)| matches!(name, SocketName::NodePort(_));
        let Some((_, socket)) = sockets.iter().find(is_node_port) else {
            return Ok(());
        };
        let listener = TcpListener::from_std(socket.try_clone()?.into())?;
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(self.incoming.send(stream).await),
                Err(_) => sleep(ACCEPT_RETRY).await,
            }
        }
    }

    /// Closes the connections in the queue of a Unix socket that no daemon has emptied for a while.
    async fn expire_clients(&self) {
        let mut waiting = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let sockets = self.orders.borrow().sockets.clone();
            let mut before = std::mem::take(&mut waiting);
            for (name, socket) in sockets.iter() {
                if !matches!(name, SocketName::Unix(_)) || !has_queue(socket) {
                    continue;
                }
                let since = before.remove(name).unwrap_or_else(Instant::now);
                if since.elapsed() < DAEMON_WAIT_MAX {
                    waiting.insert(name.clone(), since);
                } else if let Ok(socket) = socket.try_clone() {
                    let listener = std::os::unix::net::UnixListener::from(socket);
                    while listener.accept().is_ok() {}
                }
            }
        }
    }
}

fn has_queue(listener: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(listener, PollFlags::IN)];
    poll(&mut polled, Some(&Timespec::default())) == Ok(1)
}
