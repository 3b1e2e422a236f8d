//! The daemon's side of an ingress process: starts it, sends it orders and hops, and receives its status.

use std::{io, iter, os::fd::OwnedFd, path::PathBuf, sync::Arc, time::Duration};

use muster_process::Command;
use muster_types::route::table::RouteTable;
use tokio::{
    net::{UnixStream, unix::WriteHalf},
    sync::{mpsc, watch},
    task::spawn_blocking,
};

use super::{
    discovery::{self, Connection, Slot},
    protocol::{self, Request},
};
use crate::view::{ProxyOrder, Sockets, Status};

/// Maximum time until a new process accepts connections on its control socket.
const START_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Config {
    /// Gets the slot as a further argument.
    pub command: Command,
    /// The agent's directory.
    pub directory: PathBuf,
    /// The daemon's own listeners. The process holds the node's port while a port is published, and a Unix
    /// socket while a task has mounted it.
    pub sockets: Sockets,
}

#[derive(Debug)]
pub(crate) struct Launcher {
    command: Command,
    directory: PathBuf,
}

impl Config {
    pub(crate) fn launcher(&self) -> Launcher {
        Launcher {
            command: self.command.clone(),
            directory: self.directory.clone(),
        }
    }
}

impl Launcher {
    pub(crate) async fn start(mut self, slot: Slot) -> io::Result<Connection> {
        let log = self.directory.join("ingress.log");
        self.command.args.push(slot.to_string().into());
        let connect = || {
            let directory = self.directory.clone();
            async move {
                spawn_blocking(move || discovery::connect(&directory, slot))
                    .await
                    .ok()?
                    .ok()
            }
        };
        self.command.start(&log, START_MAX, connect).await
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) orders: watch::Receiver<ProxyOrder>,
    pub(crate) hops: mpsc::Receiver<OwnedFd>,
}

impl Link {
    /// Runs until the process exits.
    pub(crate) async fn run(
        self,
        connection: Connection,
        report: impl Fn(Status),
    ) -> io::Result<()> {
        drop(connection.sockets);
        connection.stream.set_nonblocking(true)?;
        let mut stream = UnixStream::from_std(connection.stream)?;
        let (mut reader, writer) = stream.split();
        let receive = async {
            loop {
                report(muster_process::message::receive(&mut reader).await?);
            }
        };
        tokio::select! {
            result = receive => result,
            result = self.send(writer) => result,
        }
    }

    async fn send(mut self, mut writer: WriteHalf<'_>) -> io::Result<()> {
        let mut sent: Option<Arc<Sockets>> = None;
        let mut sent_routes = Arc::<RouteTable>::default();
        self.orders.mark_changed();
        loop {
            tokio::select! {
                // A hop may be for a task of the latest view.
                biased;
                changed = self.orders.changed() => {
                    changed.map_err(io::Error::other)?;
                    let ProxyOrder { view, sockets } = self.orders.borrow_and_update().clone();
                    let is_sent = sent.replace(sockets.clone()).is_some_and(|sent| Arc::ptr_eq(&sent, &sockets));
                    let names = (!is_sent).then(|| sockets.keys().cloned().collect::<Vec<_>>());
                    let descriptors = sockets.values().take(names.as_ref().map_or(0, Vec::len));
                    let before = std::mem::replace(&mut sent_routes, view.routes.clone());
                    let routes = (before != view.routes).then(|| Box::new(before.delta_to(&view.routes)));
                    let request = Request::Follow { view, sockets: names, routes };
                    protocol::send(&mut writer, &request, descriptors).await?;
                }
                Some(hop) = self.hops.recv() => {
                    protocol::send(&mut writer, &Request::Hop, iter::once(hop)).await?;
                }
            }
        }
    }
}
