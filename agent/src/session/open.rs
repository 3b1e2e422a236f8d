//! Opens a session with a manager at a given address: the connection, the greeting, and the
//! manager's first message.

use std::{error::Error as _, time::Duration};

use hyper_util::rt::TokioIo;
use muster_proto::{
    metadata::{LEADER_METADATA, ORIGINAL_METADATA},
    v1::{
        self,
        agent_message::{Hello, Message},
        dispatcher_client::DispatcherClient,
        manager_message::{self, Welcome},
    },
};
use muster_types::{
    assignment::{AGENT_MESSAGE_BYTES_MAX, MANAGER_MESSAGE_BYTES_MAX, SESSION_PROTOCOL},
    endpoint::ClosedPort,
    lock::MutexExt,
    node::{NodeDescription, NodeOrders},
};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status, Streaming,
    transport::{Channel, Endpoint, Uri},
};
use tower::service_fn;

use super::Sessions;
use crate::challenge;

/// Maximum time for the connection, and again for the welcome on it. Other managers are tried in
/// the meantime. The time allows for a lost packet, and for an election, during which a manager
/// holds its response.
const OPEN_MAX: Duration = Duration::from_secs(2);
/// Limit for the grace that a manager names. It is far above that of this version's managers.
const GRACE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of messages handed to the connection that it has not sent. The number is small,
/// because messages that wait behind them can still be reordered.
const OUT_MAX: usize = 4;

/// Reason why a session was not opened or has closed.
#[derive(Clone, Debug)]
pub(super) struct SessionError {
    pub(super) why: String,
    pub(super) by: ErrorOrigin,
    /// Manager to try instead.
    pub(super) leader: Option<String>,
    /// This host is a clone of the one at this address.
    pub(super) original: Option<String>,
}

/// Origin of a [`SessionError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorOrigin {
    Manager,
    /// This node itself. It received nothing from the manager, or nothing that it could use.
    Node,
}

impl From<String> for SessionError {
    fn from(why: String) -> Self {
        Self {
            why,
            by: ErrorOrigin::Node,
            leader: None,
            original: None,
        }
    }
}

impl From<&str> for SessionError {
    fn from(why: &str) -> Self {
        why.to_owned().into()
    }
}

impl From<Status> for SessionError {
    fn from(status: Status) -> Self {
        let by = if status.source().is_none() {
            ErrorOrigin::Manager
        } else {
            ErrorOrigin::Node
        };
        Self {
            why: status_message(&status),
            by,
            leader: address_in(&status, LEADER_METADATA),
            original: address_in(&status, ORIGINAL_METADATA),
        }
    }
}

fn address_in(status: &Status, key: &'static str) -> Option<String> {
    let address = status.metadata().get(key)?.to_str().ok()?;
    Some(address.to_owned())
}

pub(super) struct OpenSession {
    pub(super) manager: String,
    /// Connection to the manager, for calls beside the session.
    pub(super) channel: Channel,
    pub(super) out: mpsc::Sender<v1::AgentMessage>,
    pub(super) inbound: Streaming<v1::ManagerMessage>,
    pub(super) welcome: Welcome,
    /// Changes since the greeting still have to be sent.
    pub(super) description: watch::Receiver<NodeDescription>,
    /// Changes since the greeting still have to be sent, too.
    pub(super) closed_ports: watch::Receiver<Vec<ClosedPort>>,
}

/// Returns `None` if the manager does not respond in time.
pub(super) async fn connect(
    sessions: &Sessions,
    manager: &str,
) -> Option<Result<Channel, SessionError>> {
    let connected = timeout(OPEN_MAX + sessions.grace(), channel(sessions, manager))
        .await
        .ok()?;
    Some(connected.map_err(SessionError::from))
}

/// Returns `None` if the manager does not respond in time.
pub(super) async fn greet(
    sessions: &Sessions,
    manager: &str,
    channel: Channel,
) -> Option<Result<OpenSession, SessionError>> {
    timeout(
        OPEN_MAX + sessions.grace(),
        welcomed(sessions, manager, channel),
    )
    .await
    .ok()
}

async fn welcomed(
    sessions: &Sessions,
    manager: &str,
    channel: Channel,
) -> Result<OpenSession, SessionError> {
    let mut client = DispatcherClient::new(channel.clone())
        .max_decoding_message_size(MANAGER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(AGENT_MESSAGE_BYTES_MAX);
    let (out, outbound) = mpsc::channel(OUT_MAX);
    let mut description = sessions.description.clone();
    description.mark_unchanged();
    let mut closed_ports = sessions.closed_ports.clone();
    closed_ports.mark_unchanged();
    let hello = Hello {
        cluster_id: sessions.identity.cluster_id.to_string(),
        node_id: sessions.identity.node_id.to_string(),
        description: Some((&*description.borrow()).into()),
        protocol: SESSION_PROTOCOL,
        incarnation: sessions.known_managers.incarnation(),
        advertise_addr: sessions.advertise_addr.clone(),
        reports_volumes: true,
        serves_routes: true,
        challenge: challenge::issue(),
        is_shutting_down: sessions.shutdown.begun.is_cancelled(),
        closed_ports: closed_ports.borrow().iter().map(Into::into).collect(),
    };
    let sent_at = sessions.isolation.now();
    let hello = v1::AgentMessage {
        message: Some(Message::Hello(hello)),
    };
    out.try_send(hello)
        .map_err(|_full| "cannot queue the first message".to_owned())?;
    let mut inbound = client
        .session(ReceiverStream::new(outbound))
        .await?
        .into_inner();
    match inbound.message().await?.and_then(|message| message.message) {
        Some(manager_message::Message::Welcome(mut welcome)) => {
            sessions.meet(&mut welcome)?;
            sessions.set_grace(welcome.grace_ms);
            sessions
                .isolation
                .renew(sent_at, Duration::from_millis(welcome.lease_ms));
            Ok(OpenSession {
                manager: manager.to_owned(),
                channel,
                out,
                inbound,
                welcome,
                description,
                closed_ports,
            })
        }
        Some(_) | None => Err("the manager did not welcome this node".into()),
    }
}

impl Sessions {
    pub(super) fn grace(&self) -> Duration {
        *self.grace.locked()
    }

    pub(super) fn set_grace(&self, millis: u64) {
        *self.grace.locked() = Duration::from_millis(millis).min(GRACE_MAX);
    }

    fn meet(&self, welcome: &mut Welcome) -> Result<(), String> {
        let seen = self.known_managers.incarnation();
        let now = welcome.incarnation;
        if now < seen {
            return Err(format!(
                "the manager was left behind when the cluster was recovered (its incarnation is {now}, this node has \
                 seen {seen}); run `muster leave --force` there and join it again"
            ));
        }
        self.known_managers.meet(now);
        welcome
            .orders
            .take()
            .map_or(Ok(()), |orders| self.take_orders(orders))
    }

    pub(super) fn take_orders(&self, orders: v1::NodeOrders) -> Result<(), String> {
        let orders =
            NodeOrders::try_from(orders).map_err(|error| format!("orders rejected: {error}"))?;
        self.known_managers.ordered(orders);
        Ok(())
    }
}

async fn channel(sessions: &Sessions, manager: &str) -> Result<Channel, String> {
    // HTTP sees an unencrypted connection. The daemon protects it on a lower layer.
    let endpoint = Endpoint::from_shared(format!("http://{manager}"))
        .map_err(|_invalid| format!("{manager} is not a valid address of a manager"))?;
    let dial = sessions.dial.clone();
    let address = manager.to_owned();
    let connector = service_fn(move |_uri: Uri| {
        let dialled = dial.manager(&address);
        async move { dialled.await.map(TokioIo::new) }
    });
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|error| format!("no connection: {}", chain(&error)))
}

/// Formats an error with its sources. tonic says "transport error" and leaves the reason to the
/// sources.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

fn status_message(status: &Status) -> String {
    match status.source() {
        Some(source) => chain(source),
        None => status.message().to_owned(),
    }
}
