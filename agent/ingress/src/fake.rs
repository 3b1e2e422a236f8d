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
use crate::nodes::{DialNode, IdleGrace, Stream};

/// Smaller than the messages of the tests, so both ends have to wait for each other.
const WIRE_BYTES: usize = 16 * 1024;

#[derive(Clone, Debug)]
pub(crate) enum NodePresence {
    Up(Handle),
    /// Does not respond, like a host without power.
    Silent,
}

/// The network. Nodes outside of it refuse connections.
#[derive(Debug, Default)]
pub(crate) struct FakeNetwork {
    present: Mutex<BTreeMap<NodeId, NodePresence>>,
    dialled: Mutex<BTreeMap<NodeId, usize>>,
}

#[derive(Debug)]
struct FakeDialer {
    nodes: Arc<FakeNetwork>,
    from: NodeId,
}

impl FakeNetwork {
    pub(crate) fn seen_from(self: &Arc<Self>, from: NodeId) -> Arc<dyn DialNode> {
        Arc::new(FakeDialer {
            nodes: self.clone(),
            from,
        })
    }

    pub(crate) fn set(&self, node: NodeId, presence: NodePresence) {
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

impl DialNode for FakeDialer {
    fn node(
        &self,
        node: NodeId,
        _address: &str,
        _grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>> {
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
                Some(NodePresence::Silent) => std::future::pending().await,
                Some(NodePresence::Up(handle)) => {
                    let (near, far) = duplex(WIRE_BYTES);
                    handle.proxy().expect("in this process").accept_relay(
                        from,
                        Box::new(BufWriter::new(far)),
                        &Default::default(),
                    );
                    Ok(Box::new(BufWriter::new(near)) as Stream)
                }
            }
        }
        .boxed()
    }
}
