//! The port at which other nodes reach this one. The TLS handshake settles the purpose of a
//! connection: calls to the manager's services, or the bytes of one ingress client on their way to
//! a task on this node.
//!
//! A peer is a stranger until it has shown a valid certificate. Strangers have few permits, little
//! time and only the rights of an unauthenticated caller (`unauthenticated`). Connections of
//! members are kept by node so that a removed node is disconnected immediately (`connections`).
//! Every call passes [`AuthorizationLayer`]. Bytes that are no handshake close their connection, and the log
//! reports such connections at most once a minute. The daemon's member runs this module, and so does
//! the ingress process for hops. It deliberately does not know the services behind it.

mod bind;
mod connection;
mod connections;
mod peek;
pub(crate) mod probe;
mod rejection_log;
mod secure;
#[cfg(test)]
mod tests;
pub(crate) mod unauthenticated;

use std::{
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, stream::BoxStream};
use muster_agent::dial::{IdleGrace, Stream};
use muster_ca::{IdentityKeeper, PresentedCertificate};
use muster_manager::api::authorization::{AuthorizationLayer, MemberList};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::{id::NodeId, lock::MutexExt};
use rejection_log::RejectionLog;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tower::Layer;
use unauthenticated::UnauthenticatedConnections;

pub(crate) use self::bind::{bind, listen, listen_again};
use crate::settings::HttpService;
use connections::{ConnectionPurpose, Connections};

/// Maximum time that open calls may take to finish when the daemon stops.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// Backoff after a failed accept. If the process is out of descriptors, or the connection was already
/// gone, an immediate retry does not help.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Minimum time between two reviews of the members' connections. The first change after a quiet
/// period is reviewed immediately.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Takes a connection before its handshake, for another process.
type Pass = Arc<dyn Fn(TcpStream) + Send + Sync>;

/// The destination of the connections that other nodes' proxies relay to this node.
#[derive(Clone)]
pub(crate) enum RelayTarget {
    /// The proxy runs in this process.
    Serve(Arc<dyn Fn(NodeId, Stream, IdleGrace) + Send + Sync>),
    Pass(Pass),
}

#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) keeper: IdentityKeeper,
    /// The members that this host knows.
    pub(crate) roll: Arc<dyn MemberList>,
    /// All gRPC services of this port. Without them, connections for calls are closed.
    pub(crate) services: Option<HttpService>,
    pub(crate) hops: RelayTarget,
    /// Takes connections for the networks of containers.
    pub(crate) network: Pass,
    /// Takes connections for moves of volumes. Without it, they are closed.
    pub(crate) volumes: Option<muster_agent::VolumeData>,
    /// Its manager takes the requests for the access host.
    pub(crate) access: Option<crate::transport::proxy::ManagerProxy>,
}

impl fmt::Debug for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Options")
            .field("keeper", &self.keeper)
            .field("roll", &self.roll)
            .finish_non_exhaustive()
    }
}

pub(crate) struct Port {
    options: Options,
    incoming: BoxStream<'static, io::Result<TcpStream>>,
}

/// State that the tasks of all connections share.
struct PortState {
    options: Options,
    /// The services behind the authorization table.
    authorized: Option<HttpService>,
    unauthenticated: UnauthenticatedConnections,
    calls: Connections,
    relays: Connections,
    rejections: Mutex<RejectionLog>,
    shutdown: CancellationToken,
}

impl Port {
    pub(crate) fn new(options: Options, listener: TcpListener) -> Self {
        Self::of_connections(options, TcpListenerStream::new(listener).boxed())
    }

    pub(crate) fn of_connections(
        options: Options,
        incoming: BoxStream<'static, io::Result<TcpStream>>,
    ) -> Self {
        Self { options, incoming }
    }

    /// Runs until `shutdown`. Open calls then have [`STOP_GRACE`] to finish.
    pub(crate) async fn run(self, shutdown: CancellationToken) -> anyhow::Result<()> {
        let Self {
            options,
            mut incoming,
        } = self;
        let authorize = AuthorizationLayer::at_port(Arc::clone(&options.roll), Arc::new(WallClock));
        let authorized = options
            .services
            .clone()
            .map(|services| HttpService::new(authorize.layer(services)));
        let shared = Arc::new(PortState {
            authorized,
            options,
            unauthenticated: UnauthenticatedConnections::default(),
            calls: Connections::new(ConnectionPurpose::Calls),
            relays: Connections::new(ConnectionPurpose::Relays),
            rejections: Mutex::default(),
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
                Some(_finished) = tasks.join_next() => {}
                Some(accepted) = incoming.next() => match accepted {
                    Ok(stream) => {
                        tasks.spawn(serve(Arc::clone(&shared), stream));
                    }
                    Err(error) => {
                        shared.rejected(&format!("this host cannot accept connections: {error}"));
                        sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
        drop(incoming);
        let finished = async { while tasks.join_next().await.is_some() {} };
        if timeout(STOP_GRACE, finished).await.is_err() {
            tasks.shutdown().await;
        }
        for reviews in reviews {
            reviews.abort();
            drop(reviews.await);
        }
        Ok(())
    }
}

async fn serve(shared: Arc<PortState>, stream: TcpStream) {
    // A connection without a peer has been reset.
    let Ok(from) = stream.peer_addr() else { return };
    let from = std::net::SocketAddr::new(from.ip().to_canonical(), from.port());
    if let Err(why) = secure::serve(&shared, stream, from).await {
        if why.is_alert_about_dates() {
            shared.options.roll.note_rejected_by(from.ip());
        }
        shared.rejected(&format!("the connection from {} {why}", from.ip()));
    }
}

impl PortState {
    fn rejected(&self, why: &str) {
        tracing::debug!("a connection failed: {why}");
        let due = self.rejections.locked().count(Instant::now());
        if let Some(count) = due {
            tracing::info!(
                count,
                "connections to this node's port failed; latest reason: {why}"
            );
        }
    }
}

/// Cuts the connections of nodes that were removed or demoted, as soon as this host knows.
async fn review(of_nodes: [Connections; 2], roll: Arc<dyn MemberList>) {
    loop {
        // Subscribe before the review so that no change in between is missed.
        let changed = roll.changed();
        of_nodes
            .iter()
            .for_each(|connections| connections.review(&*roll));
        changed.await;
        of_nodes
            .iter()
            .for_each(|connections| connections.review(&*roll));
        sleep(REVIEW_INTERVAL).await;
    }
}

/// Cuts the connections whose certificate comes from a root that is no longer trusted.
async fn recheck(connections: Connections, keeper: IdentityKeeper) {
    let mut roots = keeper.roots();
    loop {
        keeper.other_roots(&roots).await;
        roots = keeper.roots();
        let connections = connections.clone();
        let keeper = keeper.clone();
        let checked = tokio::task::spawn_blocking(move || {
            connections.recheck(|shown| {
                matches!(
                    keeper.presented(Some(shown), WallClock.now()),
                    PresentedCertificate::Certificate(_)
                )
            });
        });
        drop(checked.await);
    }
}

/// Reasons why a connection was rejected. Each message continues a sentence about the connection.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("did not finish its handshake in time")]
    Slow,
    #[error("was closed to make room for another, because it had shown no certificate")]
    Crowded,
    #[error("failed during its handshake: {0}")]
    Handshake(#[source] io::Error),
    #[error("requested no supported protocol")]
    Protocol,
    #[error("is not allowed to relay clients: {0}")]
    Relay(#[source] muster_manager::api::authorization::AccessDenied),
    #[error(
        "was opened while this node replaced the roots that it trusts; the other node tries again"
    )]
    Roots,
    #[error("exceeds the connection limit of node {0}")]
    TooMany(NodeId),
}

impl AcceptError {
    /// Returns whether the other host's clock is outside of the time of this node's certificate. TLS has one alert for
    /// both directions.
    fn is_alert_about_dates(&self) -> bool {
        let Self::Handshake(error) = self else {
            return false;
        };
        let tls_error = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        tls_error
            == Some(&rustls::Error::AlertReceived(
                rustls::AlertDescription::CertificateExpired,
            ))
    }
}
