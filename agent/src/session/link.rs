//! One session with one manager. Everything that can wake it is an [`SessionEvent`]. Handling an event
//! only takes data in. Outgoing messages wait in a queue until the connection has room, heartbeats
//! first and log lines last. A [`LogWindow`] limits the log lines that are already on their way.

use muster_types::{
    assignment::AGENT_MESSAGE_BYTES_MAX,
    observation::MonitorOrders,
    route::{report::RouteReport, table::RouteTable},
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;

use muster_proto::v1::{
    self,
    agent_message::{ClosedPorts, Heartbeat, LogChunk, Message, Reports},
    manager_message,
};
use tokio::{
    sync::mpsc,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep_until},
};
use tonic::Status;

use super::{
    Sessions,
    delta::Delta,
    log_window::LogWindow,
    logs::LogReaders,
    open::{OpenSession, SessionError},
};
use crate::clock::{Clock, SystemClock};
use crate::shutdown::SuccessorState;

/// Statuses that follow one another faster than this go out together.
const REPORT_INTERVAL: Duration = Duration::from_millis(5);
/// In-flight limit: maximum number of report messages without an ack. Beyond it, reports gather in
/// the outbox.
const REPORTS_IN_FLIGHT_MAX: usize = 8;
/// Maximum number of messages that wait for the connection. Beyond it, reports stay in the outbox.
const QUEUE_MAX: usize = 16;
/// Maximum number of routes in a report. It fits into a message with the longest names.
const REPORTED_ROUTES_MAX: usize = 5_000;
/// Commands and challenges wait for these reports, so they do not follow a slow heartbeat.
const ROUTE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum for the periods that a manager requests, as a protection against impossible values.
const PERIOD_MIN: Duration = Duration::from_millis(50);

/// A session that has closed.
pub(super) struct ClosedSession {
    pub(super) why: SessionError,
    /// The session lasted longer than a lease.
    pub(super) was_stable: bool,
}

/// Everything that can wake a session.
enum SessionEvent {
    Received(Result<Option<v1::ManagerMessage>, Status>),
    /// No ack from the manager for longer than [`ack_timeout`].
    Silence,
    Beat,
    RoutesDue,
    Described,
    PortsChanged,
    Observed,
    Filled,
    ReportsDue,
    Log(LogChunk),
    Volumes(v1::VolumeResponse),
    MaySend,
    ConnectionLost,
    /// The roster has room for changes again.
    TakenIn,
    /// The roster has stopped, and with it the agent.
    Stopping,
}

pub(super) struct SessionLink<'a> {
    sessions: &'a Sessions,
    out: mpsc::Sender<v1::AgentMessage>,
    queue: VecDeque<Message>,
    ack_timeout: Duration,
    acked_at: Instant,
    heartbeats: u64,
    /// Send times of the heartbeats that have no ack yet, on the boot clock.
    beats_sent: BTreeMap<u64, Duration>,
    lease: Duration,
    reports: u64,
    reports_due: Option<Instant>,
    in_flight: BTreeSet<u64>,
    /// Changes of assignments that the roster has no room for yet.
    deltas: VecDeque<Delta>,
    readers: LogReaders,
    log_window: LogWindow,
    volume_requests: JoinSet<v1::VolumeResponse>,
    /// As received and sent in this session.
    route_table: Arc<RouteTable>,
    route_report: RouteReport,
}

impl<'a> SessionLink<'a> {
    pub(super) async fn serve(sessions: &'a Sessions, opened: OpenSession) -> ClosedSession {
        let OpenSession {
            out,
            mut inbound,
            welcome,
            mut description,
            mut closed_ports,
            ..
        } = opened;
        let began = Instant::now();
        let lease = Duration::from_millis(welcome.lease_ms);
        sessions.outbox.rewind();
        sessions.standbys.begin_session();
        sessions.directory.sink_readers.expect_setting();
        if !welcome.has_routes {
            sessions.routes.set(Arc::default());
        }
        let (readers, mut chunks) =
            LogReaders::new(sessions.executor.clone(), sessions.directory.clone());
        let mut link = Self {
            sessions,
            out,
            queue: VecDeque::new(),
            ack_timeout: ack_timeout(lease + sessions.grace()),
            acked_at: Instant::now(),
            heartbeats: 0,
            beats_sent: BTreeMap::new(),
            lease,
            reports: 0,
            reports_due: Some(Instant::now()),
            in_flight: BTreeSet::new(),
            deltas: VecDeque::new(),
            readers,
            log_window: LogWindow::default(),
            volume_requests: JoinSet::new(),
            route_table: Arc::default(),
            route_report: RouteReport::default(),
        };
        let mut route_ticks = beats(ROUTE_REPORT_INTERVAL);
        let mut new_listeners = sessions.routes.ingress.new_listeners();
        let mut beats = beats(Duration::from_millis(welcome.heartbeat_ms).max(PERIOD_MIN));
        let mut observation = sessions.monitor.observation.subscribe();
        observation.mark_changed();
        let why = loop {
            let reports_due = link.reports_due;
            let out = link.out.clone();
            let may_report =
                link.in_flight.len() < REPORTS_IN_FLIGHT_MAX && link.queue.len() < QUEUE_MAX;
            let may_send_log = link.queue.is_empty() && link.log_window.has_room();
            let event = tokio::select! {
                received = inbound.message(), if link.may_listen() => SessionEvent::Received(received),
                room = sessions.deltas.reserve(), if !link.deltas.is_empty() => match room {
                    Ok(room) => {
                        if let Some(delta) = link.deltas.pop_front() {
                            room.send(delta);
                        }
                        SessionEvent::TakenIn
                    }
                    Err(_closed) => SessionEvent::Stopping,
                },
                () = sleep_until(link.acked_at + link.ack_timeout) => SessionEvent::Silence,
                _ = beats.tick() => SessionEvent::Beat,
                _ = route_ticks.tick(), if link.has_routes() => SessionEvent::RoutesDue,
                Ok(()) = new_listeners.changed() => SessionEvent::RoutesDue,
                Ok(()) = description.changed() => SessionEvent::Described,
                Ok(()) = closed_ports.changed() => SessionEvent::PortsChanged,
                Ok(()) = observation.changed(), if link.queue.len() < QUEUE_MAX => SessionEvent::Observed,
                () = sessions.outbox.filled() => SessionEvent::Filled,
                () = due(reports_due), if may_report => SessionEvent::ReportsDue,
                Some(chunk) = chunks.recv(), if may_send_log => SessionEvent::Log(chunk),
                Some(Ok(response)) = link.volume_requests.join_next() => SessionEvent::Volumes(response),
                room = out.reserve(), if !link.queue.is_empty() => match room {
                    Ok(room) => {
                        room.send(v1::AgentMessage { message: link.queue.pop_front() });
                        SessionEvent::MaySend
                    }
                    Err(_closed) => SessionEvent::ConnectionLost,
                },
            };
            if let Err(rejection) = link.handle(event) {
                break rejection;
            }
        };
        link.hand_over_deltas();
        ClosedSession {
            why,
            was_stable: began.elapsed() > lease,
        }
    }

    fn handle(&mut self, event: SessionEvent) -> Result<(), SessionError> {
        match event {
            SessionEvent::Received(Ok(Some(message))) => self.receive(message)?,
            SessionEvent::Received(Ok(None)) | SessionEvent::ConnectionLost => {
                return Err("the manager closed the session".into());
            }
            SessionEvent::Received(Err(status)) => return Err(status.into()),
            SessionEvent::Silence => {
                return Err(format!(
                    "no message from the manager for {} ms",
                    self.ack_timeout.as_millis()
                )
                .into());
            }
            SessionEvent::Beat => self.beat(None, None),
            SessionEvent::RoutesDue => self.report_routes(),
            SessionEvent::Described => {
                let description = v1::NodeDescription::from(&*self.sessions.description.borrow());
                self.beat(Some(description), None);
            }
            SessionEvent::PortsChanged => {
                let ports = self
                    .sessions
                    .closed_ports
                    .borrow()
                    .iter()
                    .map(Into::into)
                    .collect();
                self.beat(None, Some(ClosedPorts { ports }));
            }
            SessionEvent::Observed => {
                let json = serde_json::to_vec(&*self.sessions.monitor.observation.borrow());
                self.queue.extend(json.map(Message::Observation));
            }
            SessionEvent::Filled => {
                let soon = Instant::now() + REPORT_INTERVAL;
                self.reports_due = Some(self.reports_due.map_or(soon, |due| due.min(soon)));
            }
            SessionEvent::ReportsDue => self.report(),
            SessionEvent::Log(chunk) => {
                self.log_window.note_sent(chunk.encoded_len());
                self.queue.push_back(Message::Log(chunk));
            }
            SessionEvent::Volumes(response) => {
                self.queue.push_back(Message::Volumes(limited(response)))
            }
            SessionEvent::Stopping => return Err("the agent is stopping".into()),
            SessionEvent::MaySend | SessionEvent::TakenIn => {}
        }
        self.probe_logs();
        Ok(())
    }

    /// Sends a message without reports behind the log lines. Managers of all versions acknowledge it without a commit.
    fn probe_logs(&mut self) {
        if !self.log_window.needs_probe() {
            return;
        }
        self.reports += 1;
        self.log_window.note_probe(self.reports, Instant::now());
        self.queue.push_back(Message::Reports(Reports {
            sequence: self.reports,
            reports: Vec::new(),
        }));
    }

    /// Gives the roster the deltas that it has room for. The next session sends the others again.
    fn hand_over_deltas(&mut self) {
        for delta in self.deltas.drain(..) {
            if self.sessions.deltas.try_send(delta).is_err() {
                break;
            }
        }
    }

    /// Returns false while the roster is behind so that the connection fills up and the manager
    /// sends fewer and larger changes. Heartbeat acks come on the same stream, and the
    /// node's lease depends on them. The session therefore reads on until it has the last one.
    fn may_listen(&self) -> bool {
        self.deltas.is_empty() || !self.beats_sent.is_empty()
    }

    fn beat(
        &mut self,
        description: Option<v1::NodeDescription>,
        closed_ports: Option<ClosedPorts>,
    ) {
        self.heartbeats += 1;
        self.log_window.note_heartbeat(self.heartbeats);
        self.beats_sent
            .insert(self.heartbeats, self.sessions.isolation.now());
        let mut beat = Heartbeat {
            sequence: self.heartbeats,
            description,
            closed_ports,
            is_shutting_down: self.sessions.shutdown.begun.is_cancelled(),
            fences: self.sessions.fence.requests(),
            sent_at: Some(SystemClock.now().millis()),
        };
        // Merge with a heartbeat that still waits. The manager needs only the newest value of each
        // part.
        self.queue.retain_mut(|message| match message {
            Message::Heartbeat(earlier) => {
                beat.description = beat.description.take().or(earlier.description.take());
                beat.closed_ports = beat.closed_ports.take().or(earlier.closed_ports.take());
                false
            }
            Message::Hello(_)
            | Message::Reports(_)
            | Message::Volumes(_)
            | Message::Routes(_)
            | Message::Observation(_)
            | Message::Log(_) => true,
        });
        self.queue.push_front(Message::Heartbeat(beat));
    }

    fn has_routes(&self) -> bool {
        !self.route_table.services.is_empty()
            || self.route_report != RouteReport::default()
            || self.sessions.routes.ingress.has_listeners()
    }

    fn report_routes(&mut self) {
        let mut report = self.sessions.routes.ingress.route_report();
        if report == self.route_report || self.queue.len() >= QUEUE_MAX {
            return;
        }
        self.route_report.clone_from(&report);
        report.routes = report
            .routes
            .into_iter()
            .take(REPORTED_ROUTES_MAX)
            .collect();
        self.queue
            .extend(serde_json::to_vec(&report).map(Message::Routes));
    }

    fn report(&mut self) {
        self.reports += 1;
        let (reports, later) = self.sessions.outbox.take(self.reports);
        self.reports_due = later;
        if reports.is_empty() {
            return;
        }
        self.in_flight.insert(self.reports);
        let reports = reports.iter().map(Into::into).collect();
        self.queue.push_back(Message::Reports(Reports {
            sequence: self.reports,
            reports,
        }));
    }

    fn receive(&mut self, message: v1::ManagerMessage) -> Result<(), String> {
        match message.message {
            Some(manager_message::Message::Welcome(_)) => {
                return Err("the manager welcomed this node twice".to_owned());
            }
            Some(manager_message::Message::HeartbeatAck(ack)) => {
                self.acked_at = Instant::now();
                self.log_window.ack_heartbeat(ack.sequence);
                self.sessions.set_grace(ack.grace_ms);
                self.ack_timeout = ack_timeout(self.lease + self.sessions.grace());
                if ack.may_shut_down {
                    let successors = &self.sessions.shutdown.successors;
                    successors.send_replace(SuccessorState::Settled);
                }
                // The ack of a heartbeat also covers the earlier ones.
                let later = self.beats_sent.split_off(&(ack.sequence.saturating_add(1)));
                let acked = std::mem::replace(&mut self.beats_sent, later);
                if let Some(sent_at) = acked.get(&ack.sequence) {
                    self.sessions.isolation.renew(*sent_at, self.lease);
                    self.sessions.fence.acknowledge(*sent_at, &ack);
                }
            }
            // It does not count as a sign of life, because a leader without a majority sends it too.
            Some(manager_message::Message::ReportsAck(ack))
                if self.log_window.is_probe(ack.sequence) =>
            {
                self.log_window.ack_probe(Instant::now());
            }
            Some(manager_message::Message::ReportsAck(ack)) => {
                self.acked_at = Instant::now();
                self.in_flight.remove(&ack.sequence);
                self.sessions.outbox.ack(ack.sequence);
            }
            Some(manager_message::Message::Assignments(assignments)) => {
                let received_after = self.sessions.isolation.held();
                let delta = Delta::receive(assignments, received_after)
                    .map_err(|error| format!("assignments rejected: {error}"))?;
                let apart = match self.deltas.back_mut() {
                    Some(waiting) => waiting.merge(delta).err().map(|later| *later),
                    None => Some(delta),
                };
                self.deltas.extend(apart);
            }
            Some(manager_message::Message::Routes(delta)) => {
                // The parser's message can quote a key.
                let delta = serde_json::from_slice(&delta.bytes)
                    .map_err(|_| "the routes are of a later version; upgrade this node")?;
                Arc::make_mut(&mut self.route_table).apply(delta);
                self.sessions.routes.set(self.route_table.clone());
            }
            Some(manager_message::Message::Monitor(json)) => {
                let orders: MonitorOrders = serde_json::from_slice(&json)
                    .map_err(|error| format!("orders rejected: {error}"))?;
                let readers = &self.sessions.directory.sink_readers;
                readers.note_setting(orders.log_sink.is_some());
                self.sessions.monitor.orders.send_replace(orders);
            }
            Some(manager_message::Message::OpenLog(open)) => self.readers.open(open),
            Some(manager_message::Message::LogCredit(credit)) => {
                self.readers.credit(credit.stream, credit.chunks)
            }
            Some(manager_message::Message::CloseLog(close)) => self.readers.close(close.stream),
            Some(manager_message::Message::Volumes(request)) => {
                let volumes = self.sessions.volumes.clone();
                let jobs = self.sessions.volume_jobs.clone();
                let standbys = self.sessions.standbys.clone();
                self.volume_requests
                    .spawn(async move { volumes.respond(request, &jobs, &standbys).await });
            }
            Some(manager_message::Message::Orders(orders)) => self.sessions.take_orders(orders)?,
            // Message of a later minor version, which this version cannot act on.
            None => {}
        }
        Ok(())
    }
}

/// Replaces a response that would break the session by its size.
fn limited(mut response: v1::VolumeResponse) -> v1::VolumeResponse {
    if response.encoded_len() + 16 > AGENT_MESSAGE_BYTES_MAX {
        let count = std::mem::take(&mut response.volumes).len();
        response.error = Some(format!(
            "its {count} named volumes do not fit into one report; remove those that are not needed"
        ));
    }
    response
}

/// Returns the time after which a silent manager is given up. If a manager vanishes without a word,
/// or a network comes back, half a lease is left to find the next manager.
fn ack_timeout(lease: Duration) -> Duration {
    (lease / 2).max(PERIOD_MIN)
}

/// Waits until `at`. Pending while nothing is due.
async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn beats(period: Duration) -> Interval {
    let mut beats = interval(period);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    beats
}
