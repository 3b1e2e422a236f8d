//! Connections from this node to others. The daemon gives the agent one [`Dial`], which takes care
//! of certificates, names and sockets.
//!
//! The session uses it to reach managers, and the ingress to reach the node of a task that runs
//! elsewhere. Both kinds of connection have the guarantees of [`DialNode`].

use std::io;

use futures_util::future::BoxFuture;
pub use muster_ingress::{DialNode, IdleGrace, Stream};
use muster_types::id::NodeId;

pub trait Dial: DialNode {
    /// Opens an HTTP/2 connection to any manager of this cluster that responds at `address`.
    fn manager(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>>;

    /// Opens a connection for the files of volumes that move to this node.
    fn volume(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Stream>>;
}
