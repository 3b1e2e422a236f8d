//! A port on loopback with a roll that tests write, and callers of every kind.

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use muster_agent::dial::Stream;
use muster_ca::{
    Alpn, Authority, CertifiedRole, Credentials, ExpectedPeer, IdentityKeeper, NODE_VALIDITY,
    PeerIdentity, PresentedCertificate, dial_pinned, digest,
};
use muster_manager::api::authorization::{MemberList, NodeMembership};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::{
    id::{ClusterId, NodeId},
    node::Role,
    version::RaftId,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Mutex, mpsc, watch},
    task::JoinHandle,
};
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status,
    body::Body,
    transport::{Channel, server::TcpConnectInfo},
};
use tower::{Service, ServiceExt};

use super::super::{HttpService, Options, Port};

pub(super) const CLUSTER: ClusterId = ClusterId::from_bits(1);
pub(super) const MYSELF: NodeId = NodeId::from_bits(10);
pub(super) const MANAGER: NodeId = NodeId::from_bits(11);
pub(super) const WORKER: NodeId = NodeId::from_bits(12);
pub(super) const REMOVED: NodeId = NodeId::from_bits(13);
pub(super) const DEMOTED: NodeId = NodeId::from_bits(14);
pub(super) const ANOTHER_WORKER: NodeId = NodeId::from_bits(16);
/// A node that the roll does not contain.
pub(super) const NEW: NodeId = NodeId::from_bits(15);
/// Raft id of every manager in these tests.
const RAFT_ID: RaftId = RaftId(7);
/// Timeout for every expected event. It is far longer than any event takes so that only a hang
/// reaches it.
const DEADLINE: Duration = Duration::from_secs(60);

pub(super) async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, happens)
        .await
        .unwrap_or_else(|_| panic!("{what} did not happen in {DEADLINE:?}"))
}

/// A roll that tests write.
#[derive(Debug)]
pub(super) struct FakeRoll(watch::Sender<BTreeMap<NodeId, NodeMembership>>);

impl FakeRoll {
    pub(super) fn write(&self, node: NodeId, membership: NodeMembership) {
        self.0.send_modify(|rows| {
            rows.insert(node, membership);
        });
    }
}

impl MemberList for FakeRoll {
    fn membership(&self, node: NodeId) -> NodeMembership {
        self.0
            .borrow()
            .get(&node)
            .copied()
            .unwrap_or(NodeMembership::Unlisted)
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut rows = self.0.subscribe();
        Box::pin(async move { drop(rows.changed().await) })
    }
}

pub(super) struct TestPort {
    pub(super) address: SocketAddr,
    pub(super) authority: Authority,
    pub(super) roll: Arc<FakeRoll>,
    /// Identity of this host.
    pub(super) keeper: IdentityKeeper,
    pub(super) relayed: Mutex<mpsc::UnboundedReceiver<(NodeId, Stream)>>,
    pub(super) shutdown: CancellationToken,
    pub(super) running: JoinHandle<anyhow::Result<()>>,
}

/// Responds to each call with the identity of its caller. A call with the header `hold` never gets
/// a response.
pub(super) fn reached() -> HttpService {
    HttpService::new(tower::service_fn(
        |request: http::Request<Body>| async move {
            if request.headers().contains_key("hold") {
                std::future::pending::<()>().await;
            }
            if request.extensions().get::<PresentedCertificate>().is_some() {
                let from = request
                    .extensions()
                    .get()
                    .and_then(TcpConnectInfo::remote_addr);
                assert!(
                    from.is_some_and(|from| from.ip().is_loopback()),
                    "services receive the origin of a call"
                );
            }
            let by = request
                .extensions()
                .get()
                .map(|peer: &PeerIdentity| format!("{} {}", peer.node_id, peer.role));
            Ok::<_, Infallible>(
                Status::ok(format!("reached by {}", by.as_deref().unwrap_or("nobody"))).into_http(),
            )
        },
    ))
}

impl TestPort {
    pub(super) async fn start() -> Self {
        Self::start_with(
            Authority::create(CLUSTER, WallClock.now()).expect("a CA"),
            reached(),
        )
        .await
    }

    pub(super) async fn start_with(authority: Authority, services: HttpService) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("loopback");
        let address = listener.local_addr().expect("bound");
        let rows = BTreeMap::from([
            (MYSELF, NodeMembership::Member(Role::Manager)),
            (MANAGER, NodeMembership::Member(Role::Manager)),
            (WORKER, NodeMembership::Member(Role::Worker)),
            (ANOTHER_WORKER, NodeMembership::Member(Role::Worker)),
            (REMOVED, NodeMembership::Removed),
            (DEMOTED, NodeMembership::Member(Role::Worker)),
        ]);
        let roll = Arc::new(FakeRoll(watch::Sender::new(rows)));
        let (sender, relayed) = mpsc::unbounded_channel();
        let keeper = IdentityKeeper::new(issue(&authority, MYSELF, Role::Manager, NODE_VALIDITY))
            .expect("a keeper");
        let options = Options {
            keeper: keeper.clone(),
            roll: roll.clone(),
            services: Some(services),
            volumes: None,
            access: None,
            hops: crate::transport::port::RelayTarget::Serve(Arc::new(move |node, stream, _| {
                drop(sender.send((node, stream)))
            })),
            network: Arc::new(|_| {}),
        };
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(Port::new(options, listener).run(shutdown.clone()));
        Self {
            address,
            authority,
            roll,
            keeper,
            relayed: Mutex::new(relayed),
            shutdown,
            running,
        }
    }

    pub(super) fn keeper(&self, node: NodeId, role: Role) -> IdentityKeeper {
        IdentityKeeper::new(issue(&self.authority, node, role, NODE_VALIDITY)).expect("a keeper")
    }

    /// Returns a keeper that trusts this cluster and has a certificate from another CA. The
    /// certificate names the same cluster and one of its managers.
    pub(super) fn foreign(&self) -> IdentityKeeper {
        let other = Authority::create(CLUSTER, WallClock.now()).expect("a CA");
        let mut forged = issue(&other, MANAGER, Role::Manager, NODE_VALIDITY);
        forged.ca_pem.push_str(self.authority.cert_pem());
        IdentityKeeper::new(forged).expect("a keeper")
    }

    /// Returns a keeper whose certificate has expired, but so recently that it can be renewed.
    pub(super) async fn expired(&self, node: NodeId) -> IdentityKeeper {
        let credentials = issue(&self.authority, node, Role::Worker, Duration::ZERO);
        let finished = async {
            while credentials.identity().expect("its own").expires_at >= WallClock.now() {
                tokio::task::yield_now().await;
            }
        };
        soon("the expiry of the certificate", finished).await;
        IdentityKeeper::new(credentials).expect("a keeper")
    }

    pub(super) fn channel(&self, keeper: &IdentityKeeper) -> Channel {
        keeper
            .channel(&self.address.to_string(), ExpectedPeer::AnyManager)
            .expect("an address")
    }

    /// Connects as an agent does to relay a client's connection.
    pub(super) async fn relay(&self, keeper: &IdentityKeeper) -> TlsStream<TcpStream> {
        let address = self.address.to_string();
        soon(
            "dialling",
            keeper.dial(&address, ExpectedPeer::Node(MYSELF), Alpn::Relay),
        )
        .await
        .expect("is secured")
    }

    pub(super) async fn nobody(&self) -> Channel {
        let ca = digest(self.authority.cert_pem()).expect("its own");
        soon("joining", dial_pinned(&self.address.to_string(), ca))
            .await
            .expect("the cluster of the token")
            .0
    }

    /// Checks that a legitimate peer is still served.
    pub(super) async fn still_serves(&self) {
        let reply = call(&self.channel(&self.keeper(WORKER, Role::Worker)), SESSION).await;
        assert_eq!(
            (reply.code(), reply.message()),
            (Code::Ok, &*format!("reached by {WORKER} worker"))
        );
    }

    pub(super) async fn stop(self) {
        self.shutdown.cancel();
        soon("stopping", self.running)
            .await
            .expect("no panic")
            .expect("a clean exit");
    }
}

/// Metadata of a call that a manager forwards.
pub(super) const PASSED_ON: (&str, &str) = ("muster-passed-on", "1");
pub(super) const ORIGIN: &str = "muster-origin";

/// Returns the origin of a call that the worker made.
pub(super) fn name_of(worker: NodeId) -> String {
    format!("{worker} worker {}", u64::MAX)
}

pub(super) const SESSION: &str = "muster.v1.Dispatcher/Session";

pub(super) fn issue(
    authority: &Authority,
    node: NodeId,
    role: Role,
    validity: Duration,
) -> Credentials {
    let part = match role {
        Role::Worker => CertifiedRole::Worker,
        Role::Manager => CertifiedRole::Manager(RAFT_ID),
    };
    Credentials::issue(authority, node, part, WallClock.now(), validity).expect("issued")
}

/// Returns the status of the response. The message is empty, because authorization does not depend on
/// it.
pub(super) async fn call(channel: &Channel, rpc: &str) -> Status {
    send(channel, rpc, &[]).await
}

pub(super) async fn hold(channel: &Channel) -> Status {
    send(channel, SESSION, &[("hold", "yes")]).await
}

pub(super) async fn send(channel: &Channel, rpc: &str, headers: &[(&str, &str)]) -> Status {
    let mut channel = channel.clone();
    let mut request =
        http::Request::post(format!("/{rpc}")).header("content-type", "application/grpc");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let responded = async {
        let request = request.body(Body::empty()).expect("a request");
        channel.ready().await?.call(request).await
    };
    match soon("a response", responded).await {
        Ok(response) => Status::from_header_map(response.headers()).unwrap_or_else(|| {
            Status::unknown(format!("HTTP status {}", response.status().as_u16()))
        }),
        Err(error) => Status::unavailable(error.to_string()),
    }
}
