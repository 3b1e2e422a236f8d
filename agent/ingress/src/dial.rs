//! Connects waiting clients to backends. The relay calls this module for a new client, and whenever
//! a client's next request needs another backend.
//!
//! A backend of this node is dialled directly. A backend of another node is dialled through that
//! node's agent ([`super::hop`]), which may respond that the task is about to leave. No byte has
//! been sent at that point, so another backend is tried.

use std::{io, net::SocketAddr, pin::pin, time::Duration};

use futures_util::FutureExt;
use muster_types::{
    endpoint::Protocol,
    id::{NodeId, TaskId},
};
use tokio::{
    io::Interest,
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    hop::{
        self, HopHeader, HopMode,
        pool::{NodeStream, ReusableHop},
    },
    rotation::{BackendChoice, BackendPath, Destination, FailedBackends, PickResult},
    shared::ProxyState,
};
use crate::{
    hop::HopResult,
    nodes::IdleGrace,
    upstream::{Link, Upstream},
};

/// Maximum time to connect to another node. It allows for one lost SYN but not for two, because
/// there may be other nodes.
pub(super) const NODE_CONNECT_TIMEOUT: Duration = Duration::from_millis(1_300);

/// Time without a response on a reused stream, after which the node is also dialled. The rest of
/// [`NODE_CONNECT_TIMEOUT`] still allows for one lost SYN.
const REDIAL_DELAY: Duration = Duration::from_millis(100);

/// Maximum time for the other node to report whether the task accepts the connection. It includes
/// that node's own connection to the task.
const NODE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time that a client waits while no backend accepts connections. It is long enough for an
/// agent to restart, and for a replacement to become ready after a node has died. The replacement
/// takes up to 7 s plus the container's own start. It is short enough for the client to still get a
/// useful response.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(15);

/// Maximum wait if there are backends but none of them can be reached. Only a change of the list
/// can help then.
const HOLD_UNREACHABLE_MAX: Duration = Duration::from_secs(1);

/// Maximum wait for a client that has closed its sending half. Nearly all such clients have given
/// up. Few of them have sent everything and are waiting for the response.
const HOLD_AFTER_EOF_MAX: Duration = Duration::from_secs(1);

/// Interval between checks whether a waiting client has closed its sending half.
const EOF_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between attempts to reach a task whose node did not respond or did not know the task.
const RETRY: Duration = Duration::from_millis(250);

/// Maximum number of backends tried for one client before the client has to wait.
const ATTEMPTS_MAX: usize = 8;

/// Returns a connection to a backend of `port`. Returns None if there is no backend and the client
/// must be disconnected.
pub(super) async fn upstream(
    shared: &ProxyState,
    port: u16,
    client: &TcpStream,
) -> Option<Upstream<Link>> {
    let connector = Connection {
        shared,
        client: client.peer_addr().ok(),
        mode: HopMode::Framed,
    };
    wait_for_backend(
        shared,
        (Protocol::Tcp, port).into(),
        &connector,
        given_up(client),
    )
    .await
}

/// Repeats rounds until one reaches a backend, or until the client has waited long enough.
pub(super) async fn wait_for_backend<L>(
    shared: &ProxyState,
    destination: Destination,
    client: &impl BackendConnector<Link = L>,
    given_up: impl Future<Output = ()>,
) -> Option<Upstream<L>> {
    let begin = Instant::now();
    let mut changed = shared.changed.subscribe();
    let mut given_up = pin!(given_up);
    let mut place = None;
    loop {
        changed.mark_unchanged();
        let (hold, retry) = match round(shared, destination, client).await {
            RoundResult::Connected(upstream) => return Some(upstream),
            RoundResult::NoRoute => return None,
            RoundResult::InVain(RoundFailure::NoBackend) => (HOLD_MAX, HOLD_MAX),
            RoundResult::InVain(
                RoundFailure::Starting | RoundFailure::Leaving | RoundFailure::NodeAway,
            ) => (HOLD_MAX, RETRY),
            RoundResult::InVain(RoundFailure::Unreachable) => {
                (HOLD_UNREACHABLE_MAX, HOLD_UNREACHABLE_MAX)
            }
        };
        if place.is_none() {
            place = Some(shared.waiting_permits.try_acquire().ok()?);
        }
        let wait = async {
            tokio::select! {
                changed = changed.changed() => changed.is_ok(),
                () = sleep(retry) => true,
                () = &mut given_up => false,
            }
        };
        match timeout_at(begin + hold, wait).await {
            Ok(true) => {}
            Ok(false) | Err(_) => return None,
        }
    }
}

/// Returns when a client that has closed its sending half has waited long enough. Unread data hides
/// the end of the stream from a read, but not from the socket's readiness.
async fn given_up(client: &TcpStream) {
    while !matches!(client.ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
    {
        sleep(EOF_POLL_INTERVAL).await;
    }
    sleep(HOLD_AFTER_EOF_MAX).await;
}

/// A client that needs a backend.
pub(super) trait BackendConnector: Sync {
    type Link: Send;

    /// Of the working backends, those with the lowest penalty are chosen.
    fn penalty(&self, _task: TaskId) -> u8 {
        0
    }

    fn reach(
        &self,
        choice: &BackendChoice,
    ) -> impl Future<Output = Result<Self::Link, DialFailure>> + Send;
}

pub(super) enum RoundResult<L> {
    Connected(Upstream<L>),
    NoRoute,
    InVain(RoundFailure),
}

/// The result of a round without a connection. The greatest value of a round counts, because it
/// gives the most hope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoundFailure {
    /// No listed backend accepts connections. The list is about to change.
    NoBackend,
    Unreachable,
    /// The task of a route does not listen yet.
    Starting,
    /// A node does not know the task. The task has left that node, or the node's agent has just
    /// started and has not found it yet.
    Leaving,
    /// A node does not respond.
    NodeAway,
}

/// The reason why a backend was not reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialFailure {
    #[error("it accepts no connection: {0}")]
    Task(io::Error),
    #[error("its node does not respond: {0}")]
    Node(io::Error),
    /// This node's list is outdated.
    #[error("it is stopping or gone")]
    Leaving,
}

/// Tries each backend at most once, and only one backend of a node that does not respond.
pub(super) async fn round<L>(
    shared: &ProxyState,
    destination: impl Into<Destination> + Copy,
    client: &impl BackendConnector<Link = L>,
) -> RoundResult<L> {
    let mut tried = FailedBackends::default();
    let mut found = RoundFailure::NoBackend;
    while tried.tasks.len() < ATTEMPTS_MAX {
        let choice = match shared
            .rotation()
            .pick(destination, &tried, Instant::now(), |task| {
                client.penalty(task)
            }) {
            PickResult::Backend(choice) => choice,
            PickResult::NoRoute => return RoundResult::NoRoute,
            PickResult::NoBackend => return RoundResult::InVain(found),
        };
        let task = choice.task_id;
        let node = choice.way.node();
        let failure = match client.reach(&choice).await {
            Ok(link) => {
                shared.rotation().reached(task, node);
                return RoundResult::Connected(Upstream {
                    link,
                    lease: choice.lease,
                });
            }
            Err(failure) => failure,
        };
        tracing::debug!(%task, way = ?choice.way, reason = %failure, "backend not reached, trying another");
        tried.tasks.push(task);
        let mut rotation = shared.rotation();
        match (failure, node) {
            (DialFailure::Node(_), Some(node)) => {
                rotation.node_failed(node, Instant::now());
                tried.nodes.push(node);
                found = found.max(RoundFailure::NodeAway);
            }
            (DialFailure::Task(_) | DialFailure::Node(_), _) => {
                rotation.failed(task, Instant::now());
                let is_starting = matches!(destination.into(), Destination::Routed(..))
                    && rotation.is_starting(task, Instant::now());
                found = found.max(if is_starting {
                    RoundFailure::Starting
                } else {
                    RoundFailure::Unreachable
                });
            }
            (DialFailure::Leaving, _) => {
                rotation.failed(task, Instant::now());
                found = found.max(RoundFailure::Leaving);
            }
        }
    }
    RoundResult::InVain(found)
}

pub(super) struct Connection<'a> {
    pub(super) shared: &'a ProxyState,
    pub(super) client: Option<SocketAddr>,
    pub(super) mode: HopMode,
}

impl BackendConnector for Connection<'_> {
    type Link = Link;

    async fn reach(&self, choice: &BackendChoice) -> Result<Link, DialFailure> {
        self.open(choice.task_id, &choice.way).await
    }
}

impl Connection<'_> {
    pub(super) async fn open(
        &self,
        task_id: TaskId,
        path: &BackendPath,
    ) -> Result<Link, DialFailure> {
        match path {
            BackendPath::Here(address) => {
                let stream = self.shared.clients.connect(self.client, *address).await;
                stream.map(Link::Here).map_err(DialFailure::Task)
            }
            BackendPath::Through {
                node,
                address,
                target,
            } => {
                let header = HopHeader {
                    protocol: Protocol::Tcp,
                    task_id,
                    target: *target,
                    client: self.client,
                    mode: self.mode,
                };
                through(self.shared, *node, address, header).await
            }
        }
    }
}

/// Connects to a task of another node.
pub(super) async fn through(
    shared: &ProxyState,
    node: NodeId,
    address: &str,
    header: HopHeader,
) -> Result<Link, DialFailure> {
    let exchanged = exchange(shared, node, address, header).await;
    let (opened, response) = exchanged.map_err(DialFailure::Node)?;
    if let HopResult::Accepted { clients } = response {
        let is_routed = header.mode == HopMode::Routed;
        let now = Instant::now();
        shared
            .rotation()
            .note_peer_clients(header.task_id, header.target, is_routed, clients, now);
    }
    // Only the rejections that concern all tasks of the node count against the node. Flows have permits
    // of their own there, so the rejection of a flow says nothing about connections.
    let rejected = |why| match header.protocol {
        Protocol::Tcp => DialFailure::Node(io::Error::other(why)),
        Protocol::Udp => DialFailure::Task(io::Error::other(why)),
    };
    match response {
        HopResult::Accepted { .. } if header.mode == HopMode::Framed => {
            let hop = ReusableHop::new(opened, node, shared.hops.clone());
            Ok(Link::Reusable(Box::new(hop)))
        }
        HopResult::Connected | HopResult::Accepted { .. } => {
            Ok(Link::Through(opened.stream, opened.grace))
        }
        HopResult::NotHere => Err(DialFailure::Leaving),
        HopResult::Unreachable => Err(DialFailure::Task(io::Error::other(
            "the port is closed on its node",
        ))),
        HopResult::Full => Err(rejected("its node accepts no more connections")),
        HopResult::OtherVersion => Err(rejected("its node runs another version of muster")),
    }
}

/// Sends the header on an idle stream or a new one, and returns that stream with the response.
///
/// Silence on an idle stream may mean a slow task or a dead host. Only a new connection distinguishes them, so
/// one is opened meanwhile, with the deadline that it would have had without the idle stream.
async fn exchange(
    shared: &ProxyState,
    node: NodeId,
    address: &str,
    header: HopHeader,
) -> io::Result<(NodeStream, HopResult)> {
    let opened_at = Instant::now();
    let mut dial = pin!(async {
        let grace = IdleGrace::default();
        let dialled = shared.dial.node(node, address, grace.clone());
        let stream = timeout_at(opened_at + NODE_CONNECT_TIMEOUT, dialled).await??;
        Ok::<_, io::Error>(NodeStream {
            stream,
            grace,
            opened_at,
        })
    });
    let request = |mut opened: NodeStream| async move {
        let response = hop::request(&mut opened.stream, header).await?;
        Ok::<_, io::Error>((opened, response))
    };
    let mut redialled = None;
    if header.mode == HopMode::Framed
        && let Some(idle) = shared.hops.take(node)
    {
        let redial = async {
            sleep(REDIAL_DELAY).await;
            dial.as_mut().await
        };
        tokio::select! {
            biased;
            result = request(idle) => match result {
                Ok(exchanged) => return Ok(exchanged),
                Err(error) => tracing::debug!(%node, %error, "an idle stream was closed, opening another"),
            },
            result = redial => redialled = Some(result?),
        }
    }
    let opened = match redialled {
        Some(opened) => opened,
        None => dial.await?,
    };
    timeout(NODE_RESPONSE_TIMEOUT, request(opened)).await?
}
