//! Connections to the other managers. The daemon provides one [`Connect`]. It is responsible for
//! certificates, names and sockets, and guarantees that the other end is the requested node.
//!
//! Used for Raft messages ([`crate::consensus::grpc`]), for calls forwarded to the leader
//! (`muster_manager::api::forward`), and to find managers that still run
//! ([`crate::recovery::alive`]).

use std::{fmt, future::Future, io, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, ready};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint},
};

use crate::platform::{Peer, Slowdown};

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

pub trait Connect: fmt::Debug + Send + Sync + 'static {
    /// Opens a stream for HTTP/2 to the manager on exactly this node.
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Stream>>;

    /// Returns the factor for the timeouts of these connections.
    fn timeout_factor(&self) -> u32 {
        1
    }
}

#[derive(Debug)]
struct AdaptiveConnector(Arc<dyn Connect>, Slowdown);

impl Connect for AdaptiveConnector {
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Stream>> {
        self.0.connect(peer)
    }

    fn timeout_factor(&self) -> u32 {
        self.1.factor()
    }
}

impl Slowdown {
    /// Returns a connector whose timeouts follow this slowdown. A channel keeps the ping timeout of its creation.
    pub fn adapt(&self, connect: Arc<dyn Connect>) -> Arc<dyn Connect> {
        Arc::new(AdaptiveConnector(connect, self.clone()))
    }
}

/// Connection timeout. It is below the election timeout so that a lost first packet leaves time
/// for a second attempt.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// Interval between pings. A connection without any reply is closed. Calls have deadlines of their
/// own.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Ping timeout of a connection for short calls.
pub const SHORT_PING_MAX: Duration = Duration::from_secs(2);
/// Ping timeout of a connection on which a ping queues behind other data.
pub const LONG_PING_MAX: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window. With this size, large messages and snapshots do not wait for a round
/// trip every 64 KiB.
const WINDOW_BYTES: u32 = 2 << 20;

/// Returns a channel that connects with the first call, and again with the first call after a
/// break.
pub fn channel(connect: &Arc<dyn Connect>, peer: &Peer, ping_max: Duration) -> Channel {
    let connect = connect.clone();
    let peer = peer.clone();
    let ping_max = ping_max * connect.timeout_factor();
    let connector = tower::service_fn(move |_uri: Uri| {
        connected(
            connect.connect(&peer),
            CONNECT_MAX * connect.timeout_factor(),
        )
    });
    endpoint(ping_max).connect_with_connector_lazy(connector)
}

/// Returns a channel over an existing connection. The channel never reconnects.
pub(crate) fn channel_over(stream: Stream) -> Channel {
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_uri: Uri| {
        ready(
            stream
                .take()
                .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)),
        )
    });
    endpoint(SHORT_PING_MAX).connect_with_connector_lazy(connector)
}

fn endpoint(ping_max: Duration) -> Endpoint {
    Endpoint::from_static("http://manager")
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(ping_max)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
}

async fn connected(
    connecting: impl Future<Output = io::Result<Stream>>,
    timeout: Duration,
) -> io::Result<TokioIo<Stream>> {
    match tokio::time::timeout(timeout, connecting).await {
        Ok(stream) => stream.map(TokioIo::new),
        Err(_elapsed) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "no connection in time",
        )),
    }
}
