//! The port at which other nodes reach this one. The TLS handshake settles the purpose of a
//! connection: calls to the manager's services, or the bytes of one ingress client on their way to
//! a task on this node.
//!
//! A peer is a stranger until it has shown a valid certificate. Strangers have few permits, little
//! time and only the rights of an unauthenticated caller (`unauthenticated`). Connections of
//! members are kept by node, so that a removed node is disconnected immediately (`connections`).
//! Every call passes [`Authorize`]. Bytes that are no handshake end their connection, and the log
//! reports such connections at most once a minute. The daemon's member runs this module, and so does
//! the ingress process for hops. It deliberately does not know the services behind it.

mod connection;
mod connections;
mod peek;
pub(crate) mod probe;
mod refusal_log;
mod secure;
#[cfg(test)]
mod tests;
mod unauthenticated;

use std::{
    fmt, io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt, stream::BoxStream};
use muster_agent::{
    dial::Stream,
    ingress::{SocketName, process},
};
use muster_manager::{
    api::authorization::{Authorize, Roll},
    ca::{Keeper, Presented},
    platform::clock::{Clock, WallClock},
};
use muster_types::id::NodeId;
use refusal_log::RefusalLog;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tower::Layer;
use unauthenticated::Unauthenticated;

use crate::proxy::Inner;
use connections::{Connections, Purpose};

/// Maximum time that open calls may take to end when the daemon stops.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// Pause after a failed accept. If the process is out of descriptors, or the connection was already
/// gone, an immediate retry does not help.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Minimum time between two reviews of the members' connections. The first change after a quiet
/// period is reviewed immediately.
const REVIEW_PAUSE: Duration = Duration::from_millis(100);

/// Takes a connection before its handshake, for another process.
type Pass = Arc<dyn Fn(TcpStream) + Send + Sync>;

/// The destination of the connections that other nodes' proxies relay to this node.
#[derive(Clone)]
pub(super) enum Hops {
    /// The proxy runs in this process.
    Serve(Arc<dyn Fn(NodeId, Stream) + Send + Sync>),
    Pass(Pass),
}

#[derive(Clone)]
pub(super) struct Options {
    pub(super) keeper: Keeper,
    /// The members that this host knows.
    pub(super) roll: Arc<dyn Roll>,
    /// All gRPC services of this port. Without them, connections for calls are closed.
    pub(super) services: Option<Inner>,
    pub(super) hops: Hops,
    /// Takes connections for the networks of containers.
    pub(super) network: Pass,
}

impl fmt::Debug for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Options")
            .field("keeper", &self.keeper)
            .field("roll", &self.roll)
            .finish_non_exhaustive()
    }
}

pub(super) struct Port {
    options: Options,
    incoming: BoxStream<'static, io::Result<TcpStream>>,
}

/// State that the tasks of all connections share.
struct Shared {
    options: Options,
    /// The services behind the authorization table.
    authorized: Option<Inner>,
    unauthenticated: Unauthenticated,
    calls: Connections,
    relays: Connections,
    refusals: Mutex<RefusalLog>,
    shutdown: CancellationToken,
}

impl Port {
    pub(super) fn new(options: Options, listener: TcpListener) -> Self {
        Self::of_connections(options, TcpListenerStream::new(listener).boxed())
    }

    pub(super) fn of_connections(
        options: Options,
        incoming: BoxStream<'static, io::Result<TcpStream>>,
    ) -> Self {
        Self { options, incoming }
    }

    /// Runs until `shutdown`. Open calls then have [`STOP_GRACE`] to end.
    pub(super) async fn run(self, shutdown: CancellationToken) -> anyhow::Result<()> {
        let Self {
            options,
            mut incoming,
        } = self;
        let authorize = Authorize::at_port(Arc::clone(&options.roll), Arc::new(WallClock));
        let authorized = options
            .services
            .clone()
            .map(|services| Inner::new(authorize.layer(services)));
        let shared = Arc::new(Shared {
            authorized,
            options,
            unauthenticated: Unauthenticated::default(),
            calls: Connections::new(Purpose::Calls),
            relays: Connections::new(Purpose::Relays),
            refusals: Mutex::default(),
            shutdown: shutdown.clone(),
        });
        let mut tasks = JoinSet::new();
        let of_nodes = [shared.calls.clone(), shared.relays.clone()];
        // Only calls are rechecked. A client of a published port may finish its request even if the
        // root is given up.
        let reviews = [
            tokio::spawn(review(of_nodes, Arc::clone(&shared.options.roll))),
            tokio::spawn(recheck(shared.calls.clone(), shared.options.keeper.clone())),
        ];
        loop {
            tokio::select! {
                () = shutdown.cancelled() => break,
                Some(_ended) = tasks.join_next() => {}
                Some(accepted) = incoming.next() => match accepted {
                    Ok(stream) => {
                        tasks.spawn(serve(Arc::clone(&shared), stream));
                    }
                    Err(error) => {
                        shared.refused(&format!("this host cannot accept connections: {error}"));
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
        drop(incoming);
        let ended = async { while tasks.join_next().await.is_some() {} };
        if timeout(STOP_GRACE, ended).await.is_err() {
            tasks.shutdown().await;
        }
        for reviews in reviews {
            reviews.abort();
            drop(reviews.await);
        }
        Ok(())
    }
}

/// Returns the listener of a member's port. The ingress process may have held it since the last daemon.
pub(super) async fn listen_again(
    address: SocketAddr,
    agent_dir: PathBuf,
) -> anyhow::Result<TcpListener> {
    if let Ok(listener) = TcpListener::bind(address).await {
        return Ok(listener);
    }
    let inherit = move || {
        let held = process::inherit(&agent_dir, &SocketName::NodePort(address));
        if held.is_none() {
            // The process may hold the port at the previous listen address.
            process::stop_all(&agent_dir);
        }
        held
    };
    match tokio::task::spawn_blocking(inherit).await? {
        Some(socket) => Ok(TcpListener::from_std(socket.into())?),
        None => crate::join::listen(address).await,
    }
}

async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    // A connection without a peer has been reset.
    let Ok(from) = stream.peer_addr() else { return };
    if let Err(why) = secure::serve(&shared, stream, from).await {
        shared.refused(&format!("the connection from {} {why}", from.ip()));
    }
}

impl Shared {
    fn refused(&self, why: &str) {
        tracing::debug!("a connection failed: {why}");
        let due = self
            .refusals
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .count(Instant::now());
        if let Some(count) = due {
            tracing::info!(
                count,
                "connections to this node's port failed; latest reason: {why}"
            );
        }
    }
}

/// Cuts the connections of nodes that were removed or demoted, as soon as this host knows.
async fn review(of_nodes: [Connections; 2], roll: Arc<dyn Roll>) {
    loop {
        // Subscribe before the review, so that no change in between is missed.
        let changed = roll.changed();
        of_nodes
            .iter()
            .for_each(|connections| connections.review(&*roll));
        changed.await;
        of_nodes
            .iter()
            .for_each(|connections| connections.review(&*roll));
        sleep(REVIEW_PAUSE).await;
    }
}

/// Cuts the connections whose certificate comes from a root that is no longer trusted.
async fn recheck(connections: Connections, keeper: Keeper) {
    let mut roots = keeper.roots();
    loop {
        keeper.other_roots(&roots).await;
        roots = keeper.roots();
        let (connections, keeper) = (connections.clone(), keeper.clone());
        let checked = tokio::task::spawn_blocking(move || {
            connections.recheck(|shown| {
                !matches!(
                    keeper.presented(Some(shown), WallClock.now()),
                    Presented::Worthless(_)
                )
            });
        });
        drop(checked.await);
    }
}

/// Reasons why a connection was refused. Each message continues a sentence about the connection.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("did not finish its handshake in time")]
    Slow,
    #[error("was closed to make room for another, because it had shown no certificate")]
    Crowded,
    #[error("failed during its handshake: {0}")]
    Handshake(#[source] io::Error),
    #[error("asked for no supported protocol")]
    Protocol,
    #[error("is not allowed to relay clients: {0}")]
    Relay(#[source] muster_manager::api::authorization::Denied),
    #[error(
        "was opened while this node replaced the roots that it trusts; the other node tries again"
    )]
    Roots,
    #[error("exceeds the connection limit of node {0}")]
    TooMany(NodeId),
}
