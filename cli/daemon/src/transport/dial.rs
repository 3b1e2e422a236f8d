//! Connections from this node to managers and other nodes. They use TLS with the identity that this
//! node has at that moment.
//!
//! The handshake settles the protocol and the expected peer: any manager, or one specific node.
//! This module does not know what is sent over the connection.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, Weak},
};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use muster_agent::dial::{Dial, DialNode, IdleGrace, Stream};
use muster_ca::{Alpn, DialError, ExpectedPeer, IdentityKeeper};
use muster_raft::{
    consensus::Peer,
    platform::connect::{self, Connect},
};
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::{net::TcpStream, sync::Semaphore};
use tokio_rustls::client::TlsStream;

use crate::transport::relayed::{HopEnd, RelayedStream};

/// Maximum number of concurrent handshakes with one node for relayed client connections. All
/// clients of a node connect at once when the node comes back, and its port admits only a limited
/// number of connections without a verified certificate. Further clients wait here instead of
/// evicting each other there.
const HANDSHAKES_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct TlsDialer {
    keeper: IdentityKeeper,
    handshakes: Handshakes,
}

/// Semaphores of the nodes that are being dialled.
#[derive(Clone, Debug, Default)]
struct Handshakes(Arc<Mutex<BTreeMap<NodeId, Weak<Semaphore>>>>);

impl Handshakes {
    fn with(&self, node: NodeId) -> Arc<Semaphore> {
        let mut nodes = self.0.locked();
        if let Some(permits) = nodes.get(&node).and_then(Weak::upgrade) {
            return permits;
        }
        nodes.retain(|_, permits| permits.strong_count() > 0);
        let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        nodes.insert(node, Arc::downgrade(&permits));
        permits
    }
}

impl TlsDialer {
    pub(crate) fn new(keeper: IdentityKeeper) -> Self {
        Self {
            keeper,
            handshakes: Handshakes::default(),
        }
    }

    fn dial(
        &self,
        address: &str,
        expect: ExpectedPeer,
        alpn: Alpn,
    ) -> impl Future<Output = io::Result<TlsStream<TcpStream>>> + Send + use<> {
        let keeper = self.keeper.clone();
        let address = address.to_owned();
        async move { keeper.dial(&address, expect, alpn).await.map_err(as_io) }
    }
}

/// Converts the error for the agent. Its kind determines whether the agent tries another address
/// immediately. Its message is for the log.
fn as_io(error: DialError) -> io::Error {
    let kind = match &error {
        DialError::Unreachable { source, .. } => source.kind(),
        DialError::TimedOut { .. } => io::ErrorKind::TimedOut,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

impl Dial for TlsDialer {
    fn volume(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial(address, ExpectedPeer::Node(node), Alpn::Volume)
            .and_then(async |stream| {
                // A receiver that waits for its disk reads nothing. It notices a lost connection itself.
                socket2::SockRef::from(stream.get_ref().0).set_tcp_user_timeout(None)?;
                Ok(Box::new(stream) as Stream)
            })
            .boxed()
    }

    fn manager(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial(address, ExpectedPeer::AnyManager, Alpn::Grpc)
            .map_ok(|stream| Box::new(stream) as Stream)
            .boxed()
    }
}

impl DialNode for TlsDialer {
    fn access(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial(address, ExpectedPeer::Node(node), Alpn::Access)
            .and_then(async |stream| {
                Ok(Box::new(RelayedStream::new(
                    stream,
                    HopEnd::Client,
                    IdleGrace::default(),
                )?) as Stream)
            })
            .boxed()
    }

    fn node(
        &self,
        node: NodeId,
        address: &str,
        grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        let permits = self.handshakes.with(node);
        let address = address.to_owned();
        let this = self.clone();
        async move {
            let _permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let stream = this
                .dial(&address, ExpectedPeer::Node(node), Alpn::Relay)
                .await?;
            Ok(Box::new(RelayedStream::new(stream, HopEnd::Client, grace)?) as Stream)
        }
        .boxed()
    }
}

impl Connect for TlsDialer {
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<connect::Stream>> {
        let stream = self.dial(&peer.address, ExpectedPeer::Node(peer.node_id), Alpn::Grpc);
        stream
            .map_ok(|stream| Box::new(stream) as connect::Stream)
            .boxed()
    }
}
