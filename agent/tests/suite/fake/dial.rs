//! Connects to managers over unencrypted loopback connections, and to nodes without any network.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use futures_util::{FutureExt, future::BoxFuture};
use muster_agent::{
    Handle,
    dial::{Dial, DialNode, IdleGrace, Stream},
};
use muster_types::id::NodeId;
use tokio::{io::duplex, net::TcpStream};

const WIRE_BYTES: usize = 16 * 1024;

/// The agents that can reach each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct FakeNetwork(Arc<Mutex<BTreeMap<NodeId, Handle>>>);

impl FakeNetwork {
    pub(crate) fn join(&self, node: NodeId, agent: Handle) {
        self.0.lock().unwrap().insert(node, agent);
    }

    pub(crate) fn seen_from(&self, from: NodeId) -> Arc<dyn Dial> {
        Arc::new(PlaintextDialer {
            nodes: self.clone(),
            from,
        })
    }
}

#[derive(Debug)]
struct PlaintextDialer {
    nodes: FakeNetwork,
    from: NodeId,
}

impl Dial for PlaintextDialer {
    fn volume(&self, _: NodeId, _: &str) -> BoxFuture<'static, io::Result<Stream>> {
        async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed()
    }

    fn manager(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let address = address.to_owned();
        async move {
            TcpStream::connect(address)
                .await
                .map(|stream| Box::new(stream) as Stream)
        }
        .boxed()
    }
}

impl DialNode for PlaintextDialer {
    fn node(
        &self,
        node: NodeId,
        _address: &str,
        _grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        let agent = self.nodes.0.lock().unwrap().get(&node).cloned();
        let from = self.from;
        async move {
            let agent = agent.ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, far) = duplex(WIRE_BYTES);
            agent
                .ingress()
                .proxy()
                .expect("in this process")
                .accept_relay(from, Box::new(far), &Default::default());
            Ok(Box::new(near) as Stream)
        }
        .boxed()
    }
}
