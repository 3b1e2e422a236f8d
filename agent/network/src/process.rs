//! The network process. The daemon starts it and sends it the node's view. It outlives the daemon
//! so that a restart or an upgrade of the daemon interrupts neither traffic nor names.
//!
//! After an upgrade, the daemon starts a process of the new version beside the old one, and stops the
//! old one when the new one has taken over. The process also exits by itself when the node has no
//! networks any more, or has left its cluster.

mod dir;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    future::pending,
    io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_process::{message, program};
use muster_types::id::NodeId;
use tokio::{
    net::{TcpStream, UnixListener, UnixStream},
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{debug, warn};

use self::dir::MembershipDir;
use crate::{
    departed::DepartedTasks,
    drain::Drains,
    flows::Flows,
    holds::Holds,
    lost_nodes,
    names::DnsServer,
    passed,
    plumbing::{Plumbing, PlumbingError, RemovalWatcher},
    protocol::{self, BriefStatus, DaemonRequest, Repairs, Status},
    secured::TlsLink,
    tunnels::{self, LinkConnector, Tunnels},
    view::View,
};

/// Interval between two checks of the host, for changes that other processes have made.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time without networks after which the process exits.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Interval between two checks whether the node has left its cluster.
const DIR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failure to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Delay between two probes of the nodes that are down.
const PROBE_DELAY: Duration = Duration::from_millis(500);
/// Maximum time for the handshake of another node's connection, and maximum number of such
/// handshakes at once. Anybody who reaches the daemon's port can begin one.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 64;

/// Connections between the network processes of the nodes.
pub trait LinkAcceptor: LinkConnector {
    /// Secures a connection that another node has opened, and returns that node's id.
    fn accept(&self, stream: TcpStream) -> BoxFuture<'static, io::Result<(NodeId, TlsLink)>>;
}

#[derive(Debug)]
pub struct Settings {
    pub node: NodeId,
    /// Directory for the process's sockets. The process exits when it is gone.
    pub dir: PathBuf,
    pub secure: Arc<dyn LinkAcceptor>,
}

/// State that the parts of the process share.
#[derive(Debug, Default)]
struct ProcessState {
    orders: watch::Sender<Option<(u64, Arc<View>)>>,
    status: watch::Sender<Status>,
    /// Nodes that are down, and whose hosts do not respond.
    lost: watch::Sender<BTreeSet<NodeId>>,
    shutdown: CancellationToken,
}

/// Runs until the node needs no networks, or another process takes over.
pub async fn run(settings: Settings) -> io::Result<()> {
    let dir = MembershipDir::open(settings.dir.clone())?;
    let socket = DaemonSocket::open(protocol::socket(&settings.dir))?;
    let passed = passed::ConnectionReceiver::bind(protocol::peers_socket(&settings.dir))?;
    let shared = Arc::new(ProcessState {
        orders: watch::Sender::new(None),
        status: watch::Sender::new(Status {
            program: program(),
            ..Status::default()
        }),
        lost: watch::Sender::default(),
        shutdown: CancellationToken::new(),
    });
    let names = DnsServer::new("/etc/resolv.conf".into());
    let connect: Arc<dyn LinkConnector> = settings.secure.clone();
    let tunnels = Tunnels::new(settings.node, connect);
    let shutdown = &shared.shutdown;
    let work = async {
        let outcome = tokio::select! {
            outcome = follow(&shared, settings.node, &names, &tunnels) => outcome,
            outcome = serve(socket, &shared) => outcome,
            () = take_peers(passed, settings.secure.clone(), &tunnels) => Ok(()),
            () = tunnels.run(shutdown.clone()) => Ok(()),
            () = count_connections(&shared) => Ok(()),
            () = find_lost_nodes(&shared) => Ok(()),
            () = dir.gone() => Ok(()),
            () = shutdown.cancelled() => Ok(()),
        };
        shutdown.cancel();
        if dir.is_here() {
            outcome
        } else {
            leave(settings.node).await
        }
    };
    // The queries that have arrived are served after everything else has stopped.
    let (outcome, ()) = tokio::join!(work, names.run(shutdown.clone()));
    outcome
}

/// The socket for the daemon.
#[derive(Debug)]
struct DaemonSocket {
    path: PathBuf,
    listener: UnixListener,
    /// The kernel gives this number to no other file while the socket is open.
    inode: u64,
}

impl DaemonSocket {
    /// Binds the socket, in place of the one of an earlier process.
    fn open(path: PathBuf) -> io::Result<Self> {
        passed::remove(&path)?;
        let listener = UnixListener::bind(&path)?;
        let inode = fs::metadata(&path)?.ino();
        Ok(Self {
            path,
            listener,
            inode,
        })
    }

    /// Waits until the daemon cannot reach this process any more.
    async fn closed(&self) {
        let is_here = || fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode);
        while is_here() {
            sleep(DIR_POLL_INTERVAL).await;
        }
    }

    /// Returns whether another process has taken over. `None` if there is none.
    async fn has_successor(&self) -> Option<bool> {
        let mut other = UnixStream::connect(&self.path).await.ok()?;
        let message = timeout(DIR_POLL_INTERVAL, message::receive_text(&mut other)).await;
        let status: Option<BriefStatus> = message::parse(&message.ok()?.ok()?).ok();
        Some(status.is_some_and(|status| status.number > 0))
    }
}

/// Removes the interfaces and nftables rules of a node that has left its cluster. The network process
/// does this too, but it may not run.
pub async fn remove_networks(node: NodeId) -> Result<(), PlumbingError> {
    tunnels::remove_devices(node);
    if let Err(error) = crate::plumbing::confinement::lift(node).await {
        debug!(%error, "no confinement was lifted");
    }
    match Plumbing::open(node).await {
        Ok(mut plumbing) => plumbing.remove_all().await,
        // The host lacks `nft` or the process lacks the rights, so there have never been networks.
        Err(error) => {
            debug!(%error, "no networks were removed");
            Ok(())
        }
    }
}

/// Removes the node's networks as soon as its containers are gone.
async fn leave(node: NodeId) -> io::Result<()> {
    loop {
        match remove_networks(node).await {
            Err(PlumbingError::InUse(bridge)) => {
                debug!(bridge, "containers are still attached; trying again");
                sleep(CHECK_INTERVAL).await;
            }
            left => return left.map_err(io::Error::other),
        }
    }
}

/// Serves the daemon, and the next daemon after that. Returns when another process has taken over.
///
/// A daemon can exit between the start of the next process and its first view, and the next process
/// can fail. Two processes with different views would undo each other's work, so this one exits only
/// for a process that has a view, and otherwise stays or becomes the one that the daemon finds.
async fn serve(mut socket: DaemonSocket, shared: &Arc<ProcessState>) -> io::Result<()> {
    loop {
        let accepted = tokio::select! {
            accepted = socket.listener.accept() => accepted,
            () = socket.closed() => {
                match socket.has_successor().await {
                    Some(true) => return Ok(()),
                    Some(false) => sleep(DIR_POLL_INTERVAL).await,
                    None if socket.path.exists() => socket = DaemonSocket::open(socket.path)?,
                    // The directory may be in the middle of its removal, which a new file would fail.
                    None => sleep(DIR_POLL_INTERVAL).await,
                }
                continue;
            }
        };
        match accepted {
            Ok((daemon, _)) => {
                let shared = shared.clone();
                tokio::spawn(async move {
                    if let Err(error) = converse(daemon, &shared).await {
                        debug!(%error, "the daemon is gone; its last orders stay in force");
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept the daemon's connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn converse(daemon: UnixStream, shared: &ProcessState) -> io::Result<()> {
    let (mut reader, mut writer) = daemon.into_split();
    let mut status = shared.status.subscribe();
    let listen = async {
        loop {
            match message::receive(&mut reader).await? {
                DaemonRequest::Follow { number, view } => {
                    shared.orders.send_replace(Some((number, view)));
                }
                DaemonRequest::Exit => shared.shutdown.cancel(),
            }
        }
    };
    let send_updates = async {
        loop {
            let now = status.borrow_and_update().clone();
            message::send(&mut writer, &now).await?;
            status.changed().await.map_err(io::Error::other)?;
        }
    };
    tokio::select! {
        result = listen => result,
        result = send_updates => result,
    }
}

/// Keeps the host as the latest view says. Returns when a view has no networks and nothing of the
/// node is left.
async fn follow(
    shared: &ProcessState,
    node: NodeId,
    names: &DnsServer,
    tunnels: &Tunnels,
) -> io::Result<()> {
    let mut plumbing = Plumbing::open(node).await.map_err(io::Error::other)?;
    let mut orders = shared.orders.subscribe();
    let mut devices = tunnels.devices();
    let mut name_problems = names.problems();
    let mut tunnel_problems = tunnels.problems();
    let mut flows = Flows::default();
    let mut departed = DepartedTasks::default();
    let mut holds = Holds::default();
    let mut lost = shared.lost.subscribe();
    let mut changes = RemovalWatcher::listen();
    let mut repairs = Repairs::default();
    loop {
        let latest = orders.borrow_and_update().clone();
        if let Some((number, view)) = latest {
            devices.mark_unchanged();
            // The addresses of departed tasks are on this host, and need no tunnel.
            tunnels.set(view.clone());
            let mut view = departed.complete(&view, &lost.borrow_and_update(), Instant::now());
            holds.apply(&mut view, Instant::now());
            let view = Arc::new(view);
            names.set(view.clone());
            let applied = plumbing.apply(&view).await;
            repairs.note(applied.repaired);
            flows.follow(&view).await;
            let problems: BTreeMap<_, _> = applied.problems.into_iter().collect();
            let all = view.networks.iter().map(|network| network.id);
            let ready = all.filter(|id| !problems.contains_key(id)).collect();
            let mut host_problems = name_problems.borrow_and_update().clone();
            host_problems.extend(applied.warnings);
            let mut others = host_problems.clone();
            others.extend(tunnel_problems.borrow_and_update().iter().cloned());
            shared.status.send_if_modified(|status| {
                let next = Status {
                    number,
                    ready,
                    problems,
                    other_problems: others,
                    host_problems,
                    repairs: repairs.clone(),
                    ..status.clone()
                };
                let has_changed = *status != next;
                *status = next;
                has_changed
            });
            if view.networks.is_empty() && plumbing.remove_all().await.is_ok() {
                // The next task often comes soon, for example in an update.
                match timeout(IDLE_MAX, orders.changed()).await {
                    Ok(changed) => changed.map_err(io::Error::other)?,
                    Err(_elapsed) => return Ok(()),
                }
                continue;
            }
        }
        let move_flows = async {
            flows.move_in_time().await;
            pending().await
        };
        tokio::select! {
            () = move_flows => {}
            () = holds.next_expiry() => {}
            () = changes.next() => {}
            changed = orders.changed() => changed.map_err(io::Error::other)?,
            changed = lost.changed() => changed.map_err(io::Error::other)?,
            changed = devices.changed() => changed.map_err(io::Error::other)?,
            changed = name_problems.changed() => changed.map_err(io::Error::other)?,
            changed = tunnel_problems.changed() => changed.map_err(io::Error::other)?,
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

async fn find_lost_nodes(shared: &ProcessState) {
    let mut orders = shared.orders.subscribe();
    loop {
        let latest = orders.borrow_and_update().clone();
        let suspects = latest
            .map(|(_, view)| lost_nodes::suspects(&view))
            .unwrap_or_default();
        let has_suspects = !suspects.is_empty();
        let lost = lost_nodes::probe(suspects).await;
        shared
            .lost
            .send_if_modified(|known| std::mem::replace(known, lost.clone()) != lost);
        if has_suspects {
            sleep(PROBE_DELAY).await;
        } else if orders.changed().await.is_err() {
            return;
        }
    }
}

/// Counts the connections of tasks that are about to stop.
async fn count_connections(shared: &ProcessState) {
    let mut orders = shared.orders.subscribe();
    let mut applied = shared.status.subscribe();
    let mut drains = Drains::default();
    loop {
        let view = orders.borrow_and_update().clone();
        let number = view.as_ref().map_or(0, |(number, _)| *number);
        // Until the nftables rules are changed, a task without connections still gets new ones.
        let are_changed = applied.wait_for(|status| status.number >= number);
        if are_changed.await.is_err() {
            return;
        }
        let began = Instant::now();
        if let Some((_, view)) = &view {
            drains.check(view, began).await;
        }
        let connections = drains.connections();
        let out = drains.out_of_rotation();
        shared.status.send_if_modified(|status| {
            let has_changed = status.connections != connections || status.out_of_rotation != out;
            status.connections = connections;
            status.out_of_rotation = out;
            has_changed
        });
        // Slow checks must not follow each other without a delay.
        let next = drains.next_check().map(|at| at + began.elapsed());
        tokio::select! {
            changed = orders.changed() => if changed.is_err() { return },
            () = sleep_until(next.unwrap_or(began)), if next.is_some() => {}
        }
    }
}

/// Takes the connections of other nodes, which the daemon accepts at its port.
async fn take_peers(
    mut passed: passed::ConnectionReceiver,
    secure: Arc<dyn LinkAcceptor>,
    tunnels: &Tunnels,
) {
    let mut handshakes: VecDeque<AbortOnDropHandle<()>> = VecDeque::new();
    loop {
        let stream = match passed.next().await {
            Ok(stream) => stream,
            Err(error) => {
                warn!(%error, "cannot take a connection from the daemon");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        handshakes.retain(|handshake| !handshake.is_finished());
        // The oldest one makes room. Nodes need far less time than somebody who only holds places.
        if handshakes.len() >= HANDSHAKES_MAX {
            handshakes.pop_front();
        }
        let secure = secure.clone();
        let tunnels = tunnels.clone();
        let handshake = async move {
            match timeout(HANDSHAKE_MAX, secure.accept(stream)).await {
                Ok(Ok((peer, stream))) => tunnels.accept(peer, stream),
                Ok(Err(error)) => debug!(%error, "a connection for networks failed its handshake"),
                Err(_elapsed) => debug!("a connection for networks was too slow"),
            }
        };
        handshakes.push_back(AbortOnDropHandle::new(tokio::spawn(handshake)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_notices_its_successor_and_the_end_of_the_membership() {
        let data = tempfile::tempdir().expect("a directory");
        let path = data.path().join("agent");
        fs::create_dir(&path).expect("a directory");
        let dir = MembershipDir::open(path.clone()).expect("it is there");
        let socket = DaemonSocket::open(protocol::socket(&path)).expect("a socket");
        let next = DaemonSocket::open(protocol::socket(&path)).expect("the next socket");
        socket.closed().await;
        let (successor, ()) = tokio::join!(socket.has_successor(), async {
            let (mut daemon, _) = next.listener.accept().await.expect("a client");
            let status = Status {
                number: 1,
                ..Status::default()
            };
            let sent = message::send(&mut daemon, &status).await;
            sent.expect("it listens");
        });
        assert_eq!(successor, Some(true));
        drop(next);
        assert_eq!(socket.has_successor().await, None);

        assert!(dir.is_here());
        fs::remove_dir_all(&path).expect("it is there");
        fs::create_dir(&path).expect("a directory");
        assert!(!dir.is_here(), "the host has joined another cluster");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_socket_of_a_failed_successor_is_bound_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = protocol::socket(dir.path());
        let shared = Arc::default();
        let socket = DaemonSocket::open(path.clone()).expect("a socket");
        let mut serving = Box::pin(serve(socket, &shared));

        fs::remove_file(&path).expect("it is there");
        timeout(DIR_POLL_INTERVAL * 5, &mut serving)
            .await
            .expect_err("the process stays");
        assert!(!path.exists(), "`rm -r` would find the directory not empty");

        fs::write(&path, "").expect("a file at which nobody listens");
        timeout(DIR_POLL_INTERVAL * 5, &mut serving)
            .await
            .expect_err("the process stays");
        UnixStream::connect(&path)
            .await
            .expect("the process listens");
    }
}
