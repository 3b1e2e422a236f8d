//! Tests nodes that respond, respond late, or do not respond.

use std::{future::pending, io};

use futures_util::FutureExt;
use muster_ca::{
    Alpn, Authority, CertifiedRole, Credentials, ExpectedPeer, IdentityKeeper, NODE_VALIDITY,
};
use muster_core::{
    apply::apply,
    command::{Command, CommandEntry},
    state::LogPosition,
};
use muster_proto::v1::{
    RaftRequest, RaftResponse, SnapshotPiece,
    raft_server::{Raft, RaftServer},
};
use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    node::{NodeSpec, Role},
    version::{RaftId, Term},
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::Instant,
};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Streaming, metadata::MetadataValue, transport::Server};

use super::*;
use crate::platform::{
    clock::{Clock, WallClock},
    connect::Stream,
    network::HostNetwork,
};

const CLUSTER: ClusterId = ClusterId::from_bits(1);
const NODE: NodeId = NodeId::from_bits(1);

/// Returns the state of a cluster whose only node has this address.
fn copy(address: &str) -> State {
    let found = Command::CreateCluster {
        id: CLUSTER,
        spec: ClusterSpec::default(),
        node_id: NODE,
        node: NodeSpec {
            role: Role::Manager,
            ..NodeSpec::default()
        },
        address: address.to_owned(),
        trust: muster_fixtures::initial_trust(),
    };
    let mut state = State::default();
    apply(
        &mut state,
        LogPosition {
            term: Term(1),
            index: 1,
        },
        &CommandEntry::new(Timestamp::EPOCH, None, found),
    );
    state
}

async fn found_at(address: &str, connect: impl Connect, network: impl Network) -> ProbeReport {
    managers(
        &copy(address),
        Timestamp::EPOCH,
        Arc::new(connect),
        Arc::new(network),
    )
    .await
}

fn running(address: &str) -> ProbeReport {
    ProbeReport {
        running: vec![address.to_owned()],
        unclear: Vec::new(),
    }
}

fn unclear(address: &str, why: ProbeError) -> ProbeReport {
    ProbeReport {
        running: Vec::new(),
        unclear: vec![(address.to_owned(), why)],
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind(muster_lab::reserve_address())
        .await
        .unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Connects without encryption.
#[derive(Debug)]
struct PlainConnector;

impl Connect for PlainConnector {
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Stream>> {
        let address = peer.address.clone();
        async move { Ok(Box::new(TcpStream::connect(address).await?) as Stream) }.boxed()
    }
}

/// Presents a manager's certificate and expects that of a node.
#[derive(Debug)]
struct TlsConnector(IdentityKeeper);

impl Connect for TlsConnector {
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Stream>> {
        let keeper = self.0.clone();
        let address = peer.address.clone();
        async move {
            let stream = keeper
                .dial(&address, ExpectedPeer::Node(NODE), Alpn::Grpc)
                .await;
            stream
                .map(|stream| Box::new(stream) as Stream)
                .map_err(io::Error::other)
        }
        .boxed()
    }
}

fn keeper(authority: &Authority) -> IdentityKeeper {
    let part = CertifiedRole::Manager(RaftId(1));
    let credentials =
        Credentials::issue(authority, NODE, part, WallClock.now(), NODE_VALIDITY).unwrap();
    IdentityKeeper::new(credentials).unwrap()
}

fn authority() -> Authority {
    Authority::create(CLUSTER, WallClock.now()).unwrap()
}

/// The response to a vote request. None: there is never a response.
#[derive(Debug)]
struct StubRaft(Option<Result<(), Status>>);

#[tonic::async_trait]
impl Raft for StubRaft {
    async fn vote(&self, _: Request<RaftRequest>) -> Result<Response<RaftResponse>, Status> {
        match self.0.clone() {
            Some(response) => response.map(|()| Response::new(RaftResponse::default())),
            None => pending().await,
        }
    }

    async fn append(&self, _: Request<RaftRequest>) -> Result<Response<RaftResponse>, Status> {
        unreachable!("nobody is stopped by the query")
    }

    async fn elect(&self, _: Request<RaftRequest>) -> Result<Response<RaftResponse>, Status> {
        unreachable!("nobody is stopped by the query")
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<SnapshotPiece>>,
    ) -> Result<Response<RaftResponse>, Status> {
        unreachable!("nobody is stopped by the query")
    }
}

/// Starts a server with this response and returns its address.
async fn serve(response: Option<Result<(), Status>>) -> String {
    let (listener, address) = listen().await;
    let server = Server::builder().add_service(RaftServer::new(StubRaft(response)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

#[tokio::test]
async fn an_address_that_refuses_connections_has_no_manager() {
    let closed = muster_lab::reserve_address().to_string();
    assert_eq!(
        found_at(&closed, PlainConnector, HostNetwork).await,
        ProbeReport::default()
    );
}

/// Behaves like a host without power.
#[derive(Debug)]
struct SilentHost;

impl Network for SilentHost {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        pending().boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_host_has_no_manager() {
    let begun = Instant::now();
    assert_eq!(
        found_at("10.0.0.1:7377", PlainConnector, SilentHost).await,
        ProbeReport::default()
    );
    assert!(begun.elapsed() <= RESPONSE_TIMEOUT + RETRY_DELAY);
}

/// Accepts connections at once, and takes a second for a handshake. It has no socket, so the clock can be paused.
#[derive(Debug)]
struct SlowManager;

impl Network for SlowManager {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        async { Ok(Box::new(tokio::io::duplex(1).0) as Stream) }.boxed()
    }
}

impl Connect for SlowManager {
    fn connect(&self, _peer: &Peer) -> BoxFuture<'static, io::Result<Stream>> {
        async {
            sleep(Duration::from_secs(1)).await;
            let (near, far) = tokio::io::duplex(1 << 16);
            let incoming = stream::iter([Ok::<_, io::Error>(far)]).chain(stream::pending());
            let server = Server::builder().add_service(RaftServer::new(StubRaft(Some(Ok(())))));
            tokio::spawn(server.serve_with_incoming(incoming));
            Ok(Box::new(near) as Stream)
        }
        .boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_manager_is_found() {
    let address = "10.0.0.1:7377";
    assert_eq!(
        found_at(address, SlowManager, SlowManager).await,
        running(address)
    );
}

#[tokio::test]
async fn a_node_that_does_not_know_the_call_is_no_manager() {
    let mut no_manager = Status::failed_precondition("this node is a worker");
    no_manager
        .metadata_mut()
        .insert(NO_MANAGER_METADATA, MetadataValue::from_static("1"));
    for response in [Status::unimplemented("what"), no_manager] {
        let address = serve(Some(Err(response))).await;
        assert_eq!(
            found_at(&address, PlainConnector, HostNetwork).await,
            ProbeReport::default()
        );
    }
}

#[tokio::test]
async fn a_host_that_accepts_connections_without_a_clear_response_is_reported() {
    let address = serve(None).await;
    assert_eq!(
        found_at(&address, PlainConnector, HostNetwork).await,
        unclear(&address, ProbeError::Silent)
    );
    let address = serve(Some(Err(Status::unavailable("it stops")))).await;
    let said = ProbeError::Said("it stops".to_owned());
    assert_eq!(
        found_at(&address, PlainConnector, HostNetwork).await,
        unclear(&address, said)
    );
    let (_never_accepts, address) = listen().await;
    let secured = TlsConnector(keeper(&authority()));
    assert_eq!(
        found_at(&address, secured, HostNetwork).await,
        unclear(&address, ProbeError::Silent)
    );
}

#[tokio::test]
async fn a_host_with_another_root_certificate_is_reported() {
    let (listener, address) = listen().await;
    let other = keeper(&authority());
    tokio::spawn(async move {
        loop {
            let (stream, _from) = listener.accept().await.unwrap();
            drop(
                TlsAcceptor::from(other.server_config())
                    .accept(stream)
                    .await,
            );
        }
    });
    let secured = TlsConnector(keeper(&authority()));
    assert_eq!(
        found_at(&address, secured, HostNetwork).await,
        unclear(&address, ProbeError::Unproven)
    );
}
