//! Connections to the ingress of other nodes. The daemon provides one [`DialNode`], which takes care
//! of certificates, names and sockets.
//!
//! An implementation guarantees two things. The other end is the one that was requested. And the
//! failure of a peer's host is noticed, so a stream to it breaks within seconds rather than at the
//! kernel's next keep-alive. Only an idle stream with an [`IdleGrace`] lasts longer.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_types::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// Stream of bytes in both directions. The other end sees a shutdown of the sending half as a
/// clean close, and a missing shutdown as a broken connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

/// The outage that a stream may outlast while it is idle. The ingress grants it, because only the ingress knows whether
/// an HTTP response is incomplete.
#[derive(Clone, Debug, Default)]
pub struct IdleGrace(Arc<GraceState>);

#[derive(Debug, Default)]
struct GraceState {
    /// Zero without a grace.
    millis: AtomicU64,
    resets: AtomicU64,
}

impl IdleGrace {
    pub(crate) fn grant(&self, outage_max: Duration) {
        let millis = u64::try_from(outage_max.as_millis()).unwrap_or(u64::MAX);
        self.0.millis.store(millis, Relaxed);
    }

    /// Revokes the grace, because the stream passes to another client.
    pub(crate) fn reset(&self) {
        self.0.millis.store(0, Relaxed);
        self.0.resets.fetch_add(1, Relaxed);
    }

    /// Returns how often the stream has passed to another client.
    #[must_use]
    pub fn resets(&self) -> u64 {
        self.0.resets.load(Relaxed)
    }

    #[must_use]
    pub fn get(&self) -> Option<Duration> {
        let millis = self.0.millis.load(Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis))
    }
}

pub trait DialNode: fmt::Debug + Send + Sync {
    /// Connects to the agent of exactly this node, for one connection at a time to its tasks.
    /// The stream may get its `grace` later.
    fn node(
        &self,
        node: NodeId,
        address: &str,
        grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>>;

    /// Connects to this manager, for HTTP requests to the access host.
    fn access(&self, _node: NodeId, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}
