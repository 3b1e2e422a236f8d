//! Nodes for tests that reach each other's ingress without a network. Written bytes may wait for a
//! flush, as in an encrypted stream.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use futures_util::{FutureExt, future::BoxFuture};
use muster_types::id::NodeId;
use tokio::io::{BufWriter, duplex};

use super::Handle;
use crate::dial::{Dial, Stream};

/// Smaller than the messages of the tests, so that both ends have to wait for each other.
const WIRE_BYTES: usize = 16 * 1024;

#[derive(Clone, Debug)]
pub(crate) enum Presence {
    Up(Handle),
    /// Does not answer, like a host without power.
    Silent,
}

/// The network. Nodes outside of it refuse connections.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    present: Mutex<BTreeMap<NodeId, Presence>>,
    dialled: Mutex<BTreeMap<NodeId, usize>>,
}

#[derive(Debug)]
struct Wires {
    nodes: Arc<Nodes>,
    from: NodeId,
}

impl Nodes {
    pub(crate) fn seen_from(self: &Arc<Self>, from: NodeId) -> Arc<dyn Dial> {
        Arc::new(Wires {
            nodes: self.clone(),
            from,
        })
    }

    pub(crate) fn set(&self, node: NodeId, presence: Presence) {
        self.present
            .lock()
            .expect("no panic holds it")
            .insert(node, presence);
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.present
            .lock()
            .expect("no panic holds it")
            .remove(&node);
    }

    /// Returns the number of attempts to connect to the node.
    pub(crate) fn dialled(&self, node: NodeId) -> usize {
        self.dialled
            .lock()
            .expect("no panic holds it")
            .get(&node)
            .copied()
            .unwrap_or_default()
    }
}

impl Dial for Wires {
    fn manager(&self, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed()
    }

    fn node(&self, node: NodeId, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        *self
            .nodes
            .dialled
            .lock()
            .expect("no panic holds it")
            .entry(node)
            .or_default() += 1;
        let presence = self
            .nodes
            .present
            .lock()
            .expect("no panic holds it")
            .get(&node)
            .cloned();
        let from = self.from;
        async move {
            match presence {
                None => Err(io::ErrorKind::ConnectionRefused.into()),
                Some(Presence::Silent) => std::future::pending().await,
                Some(Presence::Up(handle)) => {
                    let (near, far) = duplex(WIRE_BYTES);
                    handle
                        .proxy()
                        .expect("in this process")
                        .accept_relay(from, Box::new(BufWriter::new(far)));
                    Ok(Box::new(BufWriter::new(near)) as Stream)
                }
            }
        }
        .boxed()
    }
}
