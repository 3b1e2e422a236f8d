//! One session: a loop over all events that can happen to it. The arms of the loop only take input.
//! Output goes to the [`Outbox`] and leaves when the connection has room, so a slow connection
//! never delays a heartbeat.

mod description;
mod monitor;

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesOrdered,
};
use muster_core::{
    assign,
    cluster::{lease_timing::LeaseTiming, liveness::ClusterView},
    plan::shutdown,
    rejection::Rejection,
    services::sidecar_owners::SidecarOwners,
    state::{CommandOutcome, State},
    volumes::{
        operations::standbys,
        standby_leases::{self, LeaseVerdict},
    },
};
use muster_proto::{
    convert::ConvertError,
    v1::{
        self, agent_message,
        manager_message::{HeartbeatAck, Welcome},
    },
};
use muster_raft::{
    changes::debounce::Debouncer,
    consensus::leadership::{Leadership, QuorumContact},
    platform::clock::Clock,
    replica::{ProposeError, Replica},
};
use muster_types::{
    assignment::TaskReport,
    endpoint::ClosedPort,
    id::NodeId,
    node::{NodeDescription, NodeOrders, NodeState},
    route::table::RouteTable,
    time::Timestamp,
};
use tokio::{
    sync::{OwnedMutexGuard, mpsc, watch},
    time::{Instant, sleep_until, timeout_at},
};
use tonic::Status;
use tracing::{debug, info};

use super::{
    diff::{self, View},
    hello,
    log_streams::{LogStreams, Request},
    outbox::Outbox,
    placeholders,
    route_table::RouteTables,
    sessions::SessionGuard,
    views::{self, SharedViews},
};
use crate::{
    dispatcher::{Dispatcher, reports::ReportBatcher},
    leases::Leases,
    status,
    streams::{Streams, stopping},
};

/// Debounce interval. Changes that follow one another faster reach a node together.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time between two checks while a task has undecided ports. The reports that decide them change no state.
const PORTS_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum messages of one agent on their way to the log, plus acknowledgements on their way back.
/// At the limit the session stops reading so that an agent that reports faster than the log
/// accepts is slowed down by its own connection.
const UNSETTLED_MAX: usize = 64;
/// Maximum heartbeats that wait for a majority of the managers. The majority responds several times
/// in the shortest interval between two heartbeats.
const BEATS_MAX: usize = 64;
/// Maximum silence of an agent. After this time the agent is gone, although the loss of its
/// connection was not noticed. Its lease expired long before, and closing the session frees its
/// resources.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Session {
    node: NodeId,
    replica: Replica,
    quorum_contact: QuorumContact,
    leases: Leases,
    clock: Arc<dyn Clock>,
    batcher: ReportBatcher,
    streams: Streams,
    seated: SessionGuard,
    /// Address at which others reach the node, as the node advertises it.
    address: String,
    /// The node's description at that address, including one that is proposed but not applied yet.
    described: Option<NodeDescription>,
    /// The latest description, if a full disk has kept it out of the log.
    unwritten: Option<NodeDescription>,
    /// `None` until the agent has sent an observation.
    monitor: Option<monitor::NodeMonitor>,
    sent: Option<View>,
    /// Set while a task has undecided ports.
    ports_due: Option<Instant>,
    views: Arc<SharedViews>,
    /// Set while a check is due.
    turn: Option<BoxFuture<'static, OwnedMutexGuard<()>>>,
    route_tables: Arc<RouteTables>,
    /// `None` while the node keeps the table of its last session.
    sent_routes: Option<Arc<RouteTable>>,
    orders: NodeOrders,
    /// Lease timing that the agent was sent. The agent relies on it while this session lasts.
    timing: LeaseTiming,
    outbox: Outbox,
    /// In order of arrival.
    unsettled: FuturesOrdered<BoxFuture<'static, Result<CommittedMessage, ProposeError>>>,
    /// Heartbeats whose lease is not granted yet.
    beats: FuturesOrdered<BoxFuture<'static, LeaseRequest>>,
    logs: LogStreams,
    debounce: Debouncer,
    down: watch::Receiver<Arc<BTreeSet<NodeId>>>,
    shutting_down: watch::Receiver<Arc<BTreeSet<NodeId>>>,
}

/// The part of a heartbeat that its acknowledgement depends on.
struct LeaseRequest {
    sequence: u64,
    fences: Vec<agent_message::StandbyFence>,
}

/// An agent's message that is committed to the log.
enum CommittedMessage {
    Description(CommandOutcome),
    Reports { sequence: u64 },
}

/// Every event that can wake a session.
enum Event {
    Stopping,
    Replaced,
    LeadershipLost(Leadership),
    Received(Option<Result<Box<v1::AgentMessage>, Status>>),
    Settled(Result<CommittedMessage, ProposeError>),
    /// A majority has confirmed that this manager led when this heartbeat arrived.
    Backed(LeaseRequest),
    Changed,
    Check(OwnedMutexGuard<()>),
    /// The set of nodes that are down or shutting down has changed.
    Down,
    PortsDue,
    LogRequest(Request),
    LogAbandoned(v1::manager_message::Message),
    VolumeRequest(v1::VolumeRequest),
    MaySend,
    ConnectionLost,
    Silent,
}

impl Session {
    pub(super) fn begin(
        dispatcher: &Dispatcher,
        node: NodeId,
        address: String,
        hello: agent_message::Hello,
    ) -> Result<Self, Status> {
        let replica = dispatcher.replica.clone();
        let has_routes = !replica
            .read(|state| dispatcher.route_tables.of(state))
            .services
            .is_empty();
        let grace = dispatcher.leases.promise_grace();
        let (welcome, orders, timing) =
            replica.read(|state| welcome(state, node, has_routes, grace))?;
        let tables = dispatcher.route_tables.clone();
        let mut session = Self {
            node,
            quorum_contact: dispatcher.quorum_contact.clone(),
            leases: dispatcher.leases.clone(),
            clock: Arc::clone(&dispatcher.clock),
            batcher: dispatcher.reports.clone(),
            streams: dispatcher.streams.clone(),
            seated: dispatcher.sessions.take_seat(node),
            described: replica.read(|state| {
                let known = state.node(node).filter(|node| node.address == address);
                known.and_then(|node| node.description.clone())
            }),
            address,
            unwritten: None,
            monitor: None,
            sent: None,
            ports_due: None,
            views: dispatcher.views.clone(),
            turn: None,
            route_tables: dispatcher.route_tables.clone(),
            sent_routes: (!has_routes).then(Arc::default),
            orders,
            timing,
            outbox: Outbox::new(welcome),
            unsettled: FuturesOrdered::new(),
            beats: FuturesOrdered::new(),
            logs: LogStreams::default(),
            down: dispatcher.leases.down(),
            shutting_down: dispatcher.leases.shutting_down(),
            debounce: Debouncer::new(
                replica.watch_for(move |touched| {
                    touched.ingress
                        || touched.backends && tables.may_authenticate()
                        || touched.networks
                        || touched.orders
                        || touched.nodes.contains(&node)
                }),
                CHECK_INTERVAL,
            ),
            replica,
        };
        session.describe(hello.description)?;
        session.note_closed_ports(hello.closed_ports)?;
        (session.leases).set_shutting_down(node, hello.is_shutting_down);
        session.leases.welcome(node, timing.lease);
        Ok(session)
    }

    /// Runs until either side closes the session. The agent sends unsettled messages again in its
    /// next session.
    pub(super) async fn run(
        mut self,
        inbound: impl Stream<Item = Result<v1::AgentMessage, Status>> + Unpin + Send,
        out: mpsc::Sender<Result<v1::ManagerMessage, Status>>,
    ) {
        info!(node = %self.node, "session begins");
        match self.serve(inbound, &out).await {
            Ok(()) => info!(node = %self.node, "session closed by the agent"),
            Err(why) => {
                info!(node = %self.node, reason = why.message(), "closing the session");
                if out.try_send(Err(why)).is_err() {
                    debug!(node = %self.node, "the agent was not sent the reason: its connection is gone or full");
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
        // All sessions share these channels, so each waits at them once and not for each event.
        let mut stopping_now = pin!(self.streams.stop().clone().cancelled_owned());
        let mut leadership_lost = pin!(lost(&mut leadership));
        let mut silent_at = Instant::now() + SILENCE_MAX;
        loop {
            let event = tokio::select! {
                () = &mut stopping_now => Event::Stopping,
                () = self.seated.replaced.cancelled() => Event::Replaced,
                now = &mut leadership_lost => Event::LeadershipLost(now),
                received = timeout_at(silent_at, inbound.next()), if self.may_listen() => {
                    received.map_or(
                        Event::Silent, |received| Event::Received(
                            received.map(|received| received.map(Box::new))
                        )
                    )
                }
                Some(settled) = self.unsettled.next() => Event::Settled(settled),
                Some(request) = self.beats.next() => Event::Backed(request),
                Ok(()) = self.down.changed() => Event::Down,
                Ok(()) = self.shutting_down.changed() => Event::Down,
                Some(()) = OptionFuture::from(self.ports_due.map(sleep_until)) => Event::PortsDue,
                () = self.debounce.changed(), if self.turn.is_none() && self.outbox.may_take_delta() => Event::Changed,
                Some(turn) = OptionFuture::from(self.turn.as_mut()) => Event::Check(turn),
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
                Event::Received(None) | Event::ConnectionLost => return Ok(()),
                Event::Received(Some(message)) => {
                    silent_at = Instant::now() + SILENCE_MAX;
                    self.receive(*message?)?;
                }
                Event::Silent => {
                    return Err(Status::deadline_exceeded(
                        "the agent sent nothing for too long",
                    ));
                }
                Event::Settled(settled) => self.settle(settled)?,
                Event::Backed(request) => {
                    let mut ack = HeartbeatAck {
                        sequence: request.sequence,
                        may_shut_down: self.may_shut_down(),
                        grace_ms: millis(self.leases.promise_grace()),
                        ..HeartbeatAck::default()
                    };
                    self.judge_fences(request.fences, &mut ack);
                    self.outbox.ack_heartbeat(ack);
                }
                Event::Changed => self.turn = Some(self.views.clone().turn().boxed()),
                Event::Check(_turn) => {
                    self.turn = None;
                    self.check()?;
                }
                Event::Down => self.debounce.wake(),
                Event::PortsDue => {
                    self.ports_due = None;
                    self.debounce.wake();
                }
                Event::LogRequest(request) => {
                    self.logs
                        .handle_request(request)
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

    /// Adds the leases of standbys to an acknowledgement. A node is Ready only once this leader has applied the entries
    /// of earlier terms, which may include a promotion.
    fn judge_fences(&self, fences: Vec<agent_message::StandbyFence>, ack: &mut HeartbeatAck) {
        if fences.is_empty() || self.leases.state(self.node) != NodeState::Ready {
            return;
        }
        for fence in fences {
            let Ok(id) = fence.id.parse() else {
                continue;
            };
            let verdict = self
                .replica
                .read(|state| standby_leases::verdict(state, self.node, id, &fence.volumes));
            match verdict {
                LeaseVerdict::Granted => ack.granted_fences.push(fence.id),
                LeaseVerdict::Released => ack.released_fences.push(fence.id),
                LeaseVerdict::Obsolete => ack.obsolete_fences.push(fence.id),
                LeaseVerdict::Withheld => {}
            }
        }
    }

    fn may_shut_down(&self) -> bool {
        if !self.shutting_down.borrow().contains(&self.node) {
            return false;
        }
        let liveness = self.leases.liveness();
        let now = self.clock.now();
        self.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            !shutdown::awaits_successors(state, self.node)
                && !standbys::delays_shutdown(view, self.node)
        })
    }

    fn may_listen(&self) -> bool {
        self.unsettled.len() + self.outbox.reports_acks() < UNSETTLED_MAX
            && self.beats.len() < BEATS_MAX
    }

    fn receive(&mut self, message: v1::AgentMessage) -> Result<(), Status> {
        match message.message {
            Some(agent_message::Message::Hello(_)) => {
                Err(Status::invalid_argument("a session has one Hello"))
            }
            Some(agent_message::Message::Heartbeat(heartbeat)) => {
                if let Some(sent_at) = heartbeat.sent_at {
                    self.leases
                        .note_time(self.node, Timestamp::from_millis(sent_at));
                }
                self.leases
                    .set_shutting_down(self.node, heartbeat.is_shutting_down);
                self.leases.renew(self.node, self.timing.lease);
                self.seated.note_heartbeat();
                self.grant(LeaseRequest {
                    sequence: heartbeat.sequence,
                    fences: heartbeat.fences,
                });
                self.update_monitor();
                self.describe(heartbeat.description)?;
                heartbeat
                    .closed_ports
                    .map_or(Ok(()), |closed| self.note_closed_ports(closed.ports))
            }
            Some(agent_message::Message::Reports(reports)) => self.report(reports),
            Some(agent_message::Message::Observation(json)) => self.observe(&json),
            Some(agent_message::Message::Routes(report)) => {
                self.seated.set_route_report(
                    serde_json::from_slice(&report).map_err(|error| status::malformed(&error))?,
                    self.clock.now(),
                );
                Ok(())
            }
            Some(agent_message::Message::Volumes(response)) => {
                self.seated.volume_requests.responded(response);
                Ok(())
            }
            Some(agent_message::Message::Log(chunk)) => {
                self.logs
                    .handle_chunk(chunk)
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
    fn grant(&mut self, request: LeaseRequest) {
        let confirmed = self.quorum_contact.clone().since(Instant::now());
        self.beats
            .push_back(confirmed.map(move |()| request).boxed());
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
        let batcher = self.batcher.clone();
        let node = self.node;
        let sequence = message.sequence;
        self.unsettled.push_back(
            async move {
                batcher
                    .submit(node, reports)
                    .await
                    .map(|()| CommittedMessage::Reports { sequence })
            }
            .boxed(),
        );
        Ok(())
    }

    /// Closes the session if a message could not be committed. The agent sends the message again in
    /// the next session.
    fn settle(&mut self, settled: Result<CommittedMessage, ProposeError>) -> Result<(), Status> {
        // Only a description fails like this. The next heartbeat repeats it.
        if matches!(settled, Err(ProposeError::DiskFull)) {
            self.unwritten = self.described.take().or(self.unwritten.take());
            return Ok(());
        }
        match settled.map_err(|error| status::unproposed(&error))? {
            CommittedMessage::Description(outcome) => status::accepted(outcome).map(|_version| ()),
            CommittedMessage::Reports { sequence } => {
                self.outbox.ack_reports(sequence);
                Ok(())
            }
        }
    }

    fn check(&mut self) -> Result<(), Status> {
        let node = self.node;
        let down = self.down.borrow_and_update().clone();
        let shutting_down = self.shutting_down.borrow_and_update().clone();
        let (next, orders, timing, routes) = self
            .replica
            .read(|state| {
                let orders = assign::orders(state, node)?;
                let ingress = self.views.ingress(state, &down, &shutting_down);
                let mut view = View::of(state, node, &down, &shutting_down, ingress);
                let sidecar_owners = SidecarOwners::new(state);
                for (task, assignment) in &mut view.assignments {
                    let awaited =
                        assign::awaited_ports::of(state, &sidecar_owners, *task, |predecessor| {
                            self.seated.listeners_of(predecessor)
                        });
                    assignment.awaited_ports = awaited.unwrap_or_default();
                }
                self.debounce.hold_for(views::interval(state));
                let routes = self.route_tables.of(state);
                Some((view, orders, LeaseTiming::of(state), routes))
            })
            .ok_or_else(|| hello::not_a_member(node))?;
        let has_undecided_ports = next
            .assignments
            .values()
            .any(|one| !one.awaited_ports.undecided.is_empty());
        self.ports_due = has_undecided_ports.then(|| Instant::now() + PORTS_INTERVAL);
        if timing != self.timing {
            return Err(Status::aborted(
                "the heartbeat or the lease has changed; the next session begins with the new ones",
            ));
        }
        if orders != self.orders {
            self.outbox.put_orders(&orders);
            self.orders = orders;
        }
        if !routes.services.is_empty() {
            self.route_tables.in_use.notify_one();
        }
        let before = self.sent_routes.replace(routes.clone());
        if before.as_ref() != Some(&routes) {
            self.outbox
                .put_routes(&before.unwrap_or_default().delta_to(&routes));
        }
        let mut delta = match &self.sent {
            None => Some(diff::Delta {
                running: self.replica.read(|state| diff::running_tasks(state, node)),
                ..next.whole()
            }),
            Some(sent) => sent.delta_to(&next),
        };
        self.sent = Some(next);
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

fn welcome(
    state: &State,
    node: NodeId,
    has_routes: bool,
    grace: Duration,
) -> Result<(Welcome, NodeOrders, LeaseTiming), Status> {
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
        has_routes,
        grace_ms: millis(grace),
    };
    Ok((welcome, orders, timing))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
