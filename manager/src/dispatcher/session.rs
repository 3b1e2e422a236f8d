//! One session: a loop over all events that can happen to it. The arms of the loop only take input.
//! Output goes to the [`Outbox`] and leaves when the connection has room, so that a slow connection
//! never delays a heartbeat.

mod description;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::FuturesOrdered};
use muster_core::{
    assign, command::Outcome, lease_timing::LeaseTiming, plan::shutdown, rejection::Rejection,
    state::State,
};
use muster_proto::{
    convert::ConvertError,
    v1::{self, agent_message, manager_message::Welcome},
};
use muster_types::{
    assignment::TaskReport,
    endpoint::ClosedPort,
    id::NodeId,
    node::{NodeDescription, NodeOrders},
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout_at},
};
use tonic::Status;
use tracing::{debug, info};

use super::{
    diff::View,
    hello,
    log_streams::{LogStreams, Request},
    outbox::Outbox,
    placeholders,
    sessions::Seated,
};
use crate::{
    api::{
        status,
        streams::{Streams, stopping},
    },
    changes::debounce::Debounce,
    dispatcher::reports::ReportBatcher,
    leader::leases::Leases,
    manager::Handle,
    raft::leadership::{Leadership, QuorumContact},
    replica::{ProposeError, Replica},
};

/// Debounce interval. Changes that follow one another faster reach a node together.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum messages of one agent on their way to the log, plus acknowledgements on their way back.
/// At the limit the session stops reading, so that an agent that reports faster than the log
/// accepts is slowed down by its own connection.
const UNSETTLED_MAX: usize = 64;
/// Maximum heartbeats that wait for a majority of the managers. The majority answers several times
/// in the shortest interval between two heartbeats.
const BEATS_MAX: usize = 64;
/// Maximum silence of an agent. After this time the agent is gone, although the end of its
/// connection was not noticed. Its lease expired long before, and the end of the session frees its
/// resources.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Session {
    node: NodeId,
    replica: Replica,
    quorum_contact: QuorumContact,
    leases: Leases,
    batcher: ReportBatcher,
    streams: Streams,
    seated: Seated,
    /// Address at which others reach the node, as the node advertises it.
    address: String,
    /// The node's description at that address, including one that is proposed but not applied yet.
    described: Option<NodeDescription>,
    /// The latest description, as long as nobody uses networks, or secrets and configs.
    held_back: Option<NodeDescription>,
    told: Option<View>,
    orders: NodeOrders,
    /// Lease timing that the agent was told. The agent relies on it while this session lasts.
    timing: LeaseTiming,
    outbox: Outbox,
    /// In order of arrival.
    unsettled: FuturesOrdered<BoxFuture<'static, Result<Settled, ProposeError>>>,
    /// Sequence numbers of heartbeats whose lease is not granted yet.
    beats: FuturesOrdered<BoxFuture<'static, u64>>,
    logs: LogStreams,
    debounce: Debounce,
    down: watch::Receiver<Arc<BTreeSet<NodeId>>>,
    shutting_down: watch::Receiver<Arc<BTreeSet<NodeId>>>,
}

/// An agent's message that is committed to the log.
enum Settled {
    Description(Outcome),
    Reports { sequence: u64 },
}

/// Every event that can wake a session.
enum Event {
    Stopping,
    Replaced,
    LeadershipLost(Leadership),
    Heard(Option<Result<Box<v1::AgentMessage>, Status>>),
    Settled(Result<Settled, ProposeError>),
    /// A majority has confirmed that this manager led when the heartbeat with this number arrived.
    Backed(u64),
    Look,
    /// The set of nodes that are down or shutting down has changed.
    Down,
    LogRequest(Request),
    LogAbandoned(v1::manager_message::Message),
    VolumeRequest(v1::VolumeRequest),
    MaySend,
    ConnectionLost,
    Silent,
}

impl Session {
    pub(super) fn begin(
        handle: &Handle,
        node: NodeId,
        address: String,
        hello: agent_message::Hello,
    ) -> Result<Self, Status> {
        let replica = handle.replica.clone();
        let (welcome, orders, timing) = replica.read(|state| welcome(state, node))?;
        let mut session = Self {
            node,
            quorum_contact: handle.quorum_contact.clone(),
            leases: handle.leases.clone(),
            batcher: handle.reports.clone(),
            streams: handle.streams.clone(),
            seated: handle.sessions.take_seat(node, hello.reports_volumes),
            described: replica.read(|state| {
                let known = state.node(node).filter(|node| node.address == address);
                known.and_then(|node| node.description.clone())
            }),
            address,
            held_back: None,
            told: None,
            orders,
            timing,
            outbox: Outbox::new(welcome),
            unsettled: FuturesOrdered::new(),
            beats: FuturesOrdered::new(),
            logs: LogStreams::default(),
            down: handle.leases.down(),
            shutting_down: handle.leases.shutting_down(),
            debounce: Debounce::new(replica.watch(), LOOK_INTERVAL, move |touched| {
                touched.ingress
                    || touched.networks
                    || touched.orders
                    || touched.nodes.contains(&node)
            }),
            replica,
        };
        session.describe(hello.description)?;
        session.note_closed_ports(hello.closed_ports)?;
        (session.leases).set_shutting_down(node, hello.is_shutting_down);
        session.leases.welcome(node, timing.lease);
        Ok(session)
    }

    /// Runs until either side ends the session. The agent sends unsettled messages again in its
    /// next session.
    pub(super) async fn run(
        mut self,
        inbound: impl Stream<Item = Result<v1::AgentMessage, Status>> + Unpin + Send,
        out: mpsc::Sender<Result<v1::ManagerMessage, Status>>,
    ) {
        info!(node = %self.node, "session begins");
        match self.serve(inbound, &out).await {
            Ok(()) => info!(node = %self.node, "session ended by the agent"),
            Err(why) => {
                info!(node = %self.node, reason = why.message(), "session ends");
                if out.try_send(Err(why)).is_err() {
                    debug!(node = %self.node, "the agent was not told why: its connection is gone or full");
                }
            }
        }
    }

    async fn serve(
        &mut self,
        mut inbound: impl Stream<Item = Result<v1::AgentMessage, Status>> + Unpin + Send,
        out: &mpsc::Sender<Result<v1::ManagerMessage, Status>>,
    ) -> Result<(), Status> {
        let mut leadership = self.replica.leadership();
        let mut silent_at = Instant::now() + SILENCE_MAX;
        loop {
            let event = tokio::select! {
                () = self.streams.stop().cancelled() => Event::Stopping,
                () = self.seated.replaced.cancelled() => Event::Replaced,
                now = lost(&mut leadership) => Event::LeadershipLost(now),
                heard = timeout_at(silent_at, inbound.next()), if self.may_listen() => {
                    heard.map_or(Event::Silent, |heard| Event::Heard(heard.map(|heard| heard.map(Box::new))))
                }
                Some(settled) = self.unsettled.next() => Event::Settled(settled),
                Some(sequence) = self.beats.next() => Event::Backed(sequence),
                Ok(()) = self.down.changed() => Event::Down,
                Ok(()) = self.shutting_down.changed() => Event::Down,
                () = self.debounce.changed(), if self.outbox.may_take_delta() => Event::Look,
                Some(request) = self.seated.log_requests.recv(), if self.outbox.may_take_log() => {
                    Event::LogRequest(request)
                }
                Some(request) = self.seated.volume_requests.next(), if self.outbox.may_take_log() => {
                    Event::VolumeRequest(request)
                }
                message = self.logs.abandoned(), if self.outbox.may_take_log() => Event::LogAbandoned(message),
                room = out.reserve(), if !self.outbox.is_empty() => match room {
                    Ok(room) => {
                        if let Some(message) = self.outbox.next() {
                            room.send(Ok(message));
                        }
                        Event::MaySend
                    }
                    Err(_closed) => Event::ConnectionLost,
                },
            };
            match event {
                Event::Stopping => return Err(stopping()),
                Event::Replaced => return Err(Status::aborted("the node has a newer session")),
                Event::LeadershipLost(now) => return Err(status::not_leading(&now)),
                Event::Heard(None) | Event::ConnectionLost => return Ok(()),
                Event::Heard(Some(message)) => {
                    silent_at = Instant::now() + SILENCE_MAX;
                    self.hear(*message?)?;
                }
                Event::Silent => {
                    return Err(Status::deadline_exceeded(
                        "the agent sent nothing for too long",
                    ));
                }
                Event::Settled(settled) => self.settle(settled)?,
                Event::Backed(sequence) => {
                    self.outbox.ack_heartbeat(sequence, self.may_shut_down())
                }
                Event::Look => self.look()?,
                Event::Down => self.debounce.wake(),
                Event::LogRequest(request) => {
                    self.logs
                        .asked(request)
                        .into_iter()
                        .for_each(|message| self.outbox.put_log(message));
                }
                Event::LogAbandoned(message) => self.outbox.put_log(message),
                Event::VolumeRequest(request) => self
                    .outbox
                    .put_log(v1::manager_message::Message::Volumes(request)),
                Event::MaySend => {}
            }
        }
    }

    fn may_shut_down(&self) -> bool {
        let is_shutting_down = self.shutting_down.borrow().contains(&self.node);
        let awaits_successors = |state: &State| shutdown::awaits_successors(state, self.node);
        is_shutting_down && !self.replica.read(awaits_successors)
    }

    fn may_listen(&self) -> bool {
        self.unsettled.len() + self.outbox.reports_acks() < UNSETTLED_MAX
            && self.beats.len() < BEATS_MAX
    }

    fn hear(&mut self, message: v1::AgentMessage) -> Result<(), Status> {
        match message.message {
            Some(agent_message::Message::Hello(_)) => {
                Err(Status::invalid_argument("a session has one Hello"))
            }
            Some(agent_message::Message::Heartbeat(heartbeat)) => {
                self.leases
                    .set_shutting_down(self.node, heartbeat.is_shutting_down);
                self.leases.renew(self.node, self.timing.lease);
                self.grant(heartbeat.sequence);
                self.describe(heartbeat.description)?;
                heartbeat
                    .closed_ports
                    .map_or(Ok(()), |closed| self.note_closed_ports(closed.ports))
            }
            Some(agent_message::Message::Reports(reports)) => self.report(reports),
            Some(agent_message::Message::Volumes(response)) => {
                self.seated.volume_requests.responded(response);
                Ok(())
            }
            Some(agent_message::Message::Log(chunk)) => {
                self.logs
                    .heard(chunk)
                    .into_iter()
                    .for_each(|message| self.outbox.put_log(message));
                Ok(())
            }
            // A message of a later minor version. It requires nothing that this version could do.
            None => Ok(()),
        }
    }

    /// Acknowledges a heartbeat once a majority has confirmed that no other leader had been elected
    /// when the heartbeat arrived. The node counts its lease from when it sent the heartbeat, and a
    /// new leader counts from its election. The confirmation is valid however long this manager was
    /// paused or cut off meanwhile. The leader's own record of the lease needs no such care,
    /// because an error there only makes it wait longer for the node.
    fn grant(&mut self, sequence: u64) {
        let confirmed = self.quorum_contact.clone().since(Instant::now());
        self.beats
            .push_back(confirmed.map(move |()| sequence).boxed());
    }

    /// Keeps the ports in memory only, because the node reports them again to the next leader.
    fn note_closed_ports(&self, ports: Vec<v1::ClosedPort>) -> Result<(), Status> {
        let ports: Result<Vec<ClosedPort>, ConvertError> =
            ports.into_iter().map(ClosedPort::try_from).collect();
        self.seated
            .set_closed_ports(ports.map_err(|error| status::malformed(&error))?);
        Ok(())
    }

    fn report(&mut self, message: agent_message::Reports) -> Result<(), Status> {
        let reports: Result<Vec<TaskReport>, ConvertError> = message
            .reports
            .into_iter()
            .map(TaskReport::try_from)
            .collect();
        let reports = reports.map_err(|error| status::malformed(&error))?;
        let (batcher, node, sequence) = (self.batcher.clone(), self.node, message.sequence);
        self.unsettled.push_back(
            async move {
                batcher
                    .submit(node, reports)
                    .await
                    .map(|()| Settled::Reports { sequence })
            }
            .boxed(),
        );
        Ok(())
    }

    /// Ends the session if a message could not be committed. The agent sends the message again in
    /// the next session.
    fn settle(&mut self, settled: Result<Settled, ProposeError>) -> Result<(), Status> {
        match settled.map_err(|error| status::unproposed(&error))? {
            Settled::Description(outcome) => status::accepted(outcome).map(|_version| ()),
            Settled::Reports { sequence } => {
                self.outbox.ack_reports(sequence);
                Ok(())
            }
        }
    }

    fn look(&mut self) -> Result<(), Status> {
        let (node, down) = (self.node, self.down.borrow_and_update().clone());
        let shutting_down = self.shutting_down.borrow_and_update().clone();
        let (next, orders, timing) = self
            .replica
            .read(|state| {
                let orders = assign::orders(state, node)?;
                let view = View::of(state, node, &down, &shutting_down);
                Some((view, orders, LeaseTiming::of(state)))
            })
            .ok_or_else(|| hello::not_a_member(node))?;
        if timing != self.timing {
            return Err(Status::aborted(
                "the heartbeat or the lease has changed; the next session begins with the new ones",
            ));
        }
        if orders != self.orders {
            self.outbox.put_orders(&orders);
            self.orders = orders;
        }
        let mut delta = match &self.told {
            None => Some(next.whole()),
            Some(told) => told.delta_to(&next),
        };
        self.told = Some(next);
        if let Some(delta) = &mut delta {
            self.replica
                .read(|state| placeholders::fill_in(state, &mut delta.assign));
        }
        delta
            .into_iter()
            .for_each(|delta| self.outbox.put_delta(delta));
        Ok(())
    }
}

/// Returns once this manager no longer leads.
async fn lost(leadership: &mut watch::Receiver<Leadership>) -> Leadership {
    match leadership.wait_for(|now| now.leading().is_none()).await {
        Ok(now) => now.clone(),
        Err(_closed) => Leadership::Nobody,
    }
}

fn welcome(state: &State, node: NodeId) -> Result<(Welcome, NodeOrders, LeaseTiming), Status> {
    let cluster = state
        .cluster()
        .ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
    let timing = LeaseTiming::of(state);
    let orders = assign::orders(state, node).ok_or_else(|| hello::not_a_member(node))?;
    let welcome = Welcome {
        heartbeat_ms: millis(timing.heartbeat),
        lease_ms: millis(timing.lease),
        orders: Some((&orders).into()),
        incarnation: cluster.incarnation,
        handles_shutdown: true,
    };
    Ok((welcome, orders, timing))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
