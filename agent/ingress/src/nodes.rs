//! Connections to the ingress of other nodes. The daemon provides one [`DialNode`], which takes care
//! of certificates, names and sockets.
//!
//! An implementation guarantees two things. The other end is the one that was requested. And the
//! failure of a peer's host is noticed, so a stream to it breaks within seconds rather than at the
//! kernel's next keep-alive.

use std::{fmt, io};

use futures_util::future::BoxFuture;
use muster_types::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// Stream of bytes in both directions. The other end sees a shutdown of the sending half as a
/// clean close, and a missing shutdown as a broken connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

pub trait DialNode: fmt::Debug + Send + Sync {
    /// Connects to the agent of exactly this node, for one connection to one of its tasks.
    fn node(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Stream>>;

    /// Connects to this manager, for HTTP requests to the access host.
    fn access(&self, _node: NodeId, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}
