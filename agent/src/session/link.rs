//! One session with one manager. Everything that can wake it is an [`Event`]. Handling an event
//! only takes data in. Outgoing messages wait in a queue until the connection has room, heartbeats
//! first and log lines last.

use muster_types::assignment::AGENT_MESSAGE_BYTES_MAX;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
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
    logs::Readers,
    open::{Opened, SessionError},
};
use crate::shutdown::Successors;

/// Statuses that follow one another faster than this go out together.
const REPORT_PAUSE: Duration = Duration::from_millis(5);
/// In-flight limit: maximum number of report messages without an ack. Beyond it, reports gather in
/// the outbox.
const REPORTS_IN_FLIGHT_MAX: usize = 8;
/// Maximum number of messages that wait for the connection. Beyond it, reports stay in the outbox.
const QUEUE_MAX: usize = 16;
/// Minimum for the periods that a manager asks for, as a protection against impossible values.
const PERIOD_MIN: Duration = Duration::from_millis(50);

/// A session that ended.
pub(super) struct Ended {
    pub(super) why: SessionError,
    /// The session lasted longer than a lease.
    pub(super) was_stable: bool,
}

/// Everything that can wake a session.
enum Event {
    Heard(Result<Option<v1::ManagerMessage>, Status>),
    /// No ack from the manager for longer than [`patience`].
    Silence,
    Beat,
    Described,
    PortsChanged,
    Filled,
    ReportsDue,
    Log(LogChunk),
    Volumes(v1::VolumeResponse),
    MaySend,
    ConnectionLost,
    /// The roster has room for changes again.
    TakenIn,
    /// The roster has ended, and with it the agent.
    Stopping,
}

pub(super) struct Link<'a> {
    sessions: &'a Sessions,
    out: mpsc::Sender<v1::AgentMessage>,
    queue: VecDeque<Message>,
    patience: Duration,
    acked_at: Instant,
    heartbeats: u64,
    /// Send times of the heartbeats that have no answer yet, on the boot clock.
    beats_sent: BTreeMap<u64, Duration>,
    lease: Duration,
    reports: u64,
    reports_due: Option<Instant>,
    in_flight: BTreeSet<u64>,
    /// Changes of assignments that the roster has no room for yet.
    deltas: VecDeque<Delta>,
    readers: Readers,
    volume_requests: JoinSet<v1::VolumeResponse>,
}

impl<'a> Link<'a> {
    pub(super) async fn serve(sessions: &'a Sessions, opened: Opened) -> Ended {
        let Opened {
            out,
            mut inbound,
            welcome,
            mut description,
            mut closed_ports,
            ..
        } = opened;
        let (began, lease) = (Instant::now(), Duration::from_millis(welcome.lease_ms));
        sessions.outbox.rewind();
        let (readers, mut chunks) =
            Readers::new(sessions.executor.clone(), sessions.directory.clone());
        let mut link = Self {
            sessions,
            out,
            queue: VecDeque::new(),
            patience: patience(lease),
            acked_at: Instant::now(),
            heartbeats: 0,
            beats_sent: BTreeMap::new(),
            lease,
            reports: 0,
            reports_due: Some(Instant::now()),
            in_flight: BTreeSet::new(),
            deltas: VecDeque::new(),
            readers,
            volume_requests: JoinSet::new(),
        };
        let mut beats = beats(Duration::from_millis(welcome.heartbeat_ms).max(PERIOD_MIN));
        let why = loop {
            let (reports_due, out) = (link.reports_due, link.out.clone());
            let may_report =
                link.in_flight.len() < REPORTS_IN_FLIGHT_MAX && link.queue.len() < QUEUE_MAX;
            let event = tokio::select! {
                heard = inbound.message(), if link.may_listen() => Event::Heard(heard),
                room = sessions.deltas.reserve(), if !link.deltas.is_empty() => match room {
                    Ok(room) => {
                        if let Some(delta) = link.deltas.pop_front() {
                            room.send(delta);
                        }
                        Event::TakenIn
                    }
                    Err(_closed) => Event::Stopping,
                },
                () = sleep_until(link.acked_at + link.patience) => Event::Silence,
                _ = beats.tick() => Event::Beat,
                Ok(()) = description.changed() => Event::Described,
                Ok(()) = closed_ports.changed() => Event::PortsChanged,
                () = sessions.outbox.filled() => Event::Filled,
                () = due(reports_due), if may_report => Event::ReportsDue,
                Some(chunk) = chunks.recv(), if link.queue.is_empty() => Event::Log(chunk),
                Some(Ok(response)) = link.volume_requests.join_next() => Event::Volumes(response),
                room = out.reserve(), if !link.queue.is_empty() => match room {
                    Ok(room) => {
                        room.send(v1::AgentMessage { message: link.queue.pop_front() });
                        Event::MaySend
                    }
                    Err(_closed) => Event::ConnectionLost,
                },
            };
            if let Err(refusal) = link.handle(event) {
                break refusal;
            }
        };
        link.hand_over_deltas();
        Ended {
            why,
            was_stable: began.elapsed() > lease,
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), SessionError> {
        match event {
            Event::Heard(Ok(Some(message))) => self.hear(message)?,
            Event::Heard(Ok(None)) | Event::ConnectionLost => {
                return Err("the manager ended the session".into());
            }
            Event::Heard(Err(status)) => return Err(status.into()),
            Event::Silence => {
                return Err(format!(
                    "no message from the manager for {} ms",
                    self.patience.as_millis()
                )
                .into());
            }
            Event::Beat => self.beat(None, None),
            Event::Described => {
                let description = v1::NodeDescription::from(&*self.sessions.description.borrow());
                self.beat(Some(description), None);
            }
            Event::PortsChanged => {
                let ports = self
                    .sessions
                    .closed_ports
                    .borrow()
                    .iter()
                    .map(Into::into)
                    .collect();
                self.beat(None, Some(ClosedPorts { ports }));
            }
            Event::Filled => {
                let soon = Instant::now() + REPORT_PAUSE;
                self.reports_due = Some(self.reports_due.map_or(soon, |due| due.min(soon)));
            }
            Event::ReportsDue => self.report(),
            Event::Log(chunk) => self.queue.push_back(Message::Log(chunk)),
            Event::Volumes(response) => self.queue.push_back(Message::Volumes(limited(response))),
            Event::Stopping => return Err("the agent is stopping".into()),
            Event::MaySend | Event::TakenIn => {}
        }
        Ok(())
    }

    /// Gives the roster the deltas that it has room for. The next session sends the others again.
    fn hand_over_deltas(&mut self) {
        for delta in self.deltas.drain(..) {
            if self.sessions.deltas.try_send(delta).is_err() {
                break;
            }
        }
    }

    /// Returns false while the roster is behind, so that the connection fills up and the manager
    /// sends fewer and larger changes. Answers to heartbeats come on the same stream, and the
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
        self.beats_sent
            .insert(self.heartbeats, self.sessions.isolation.now());
        let mut beat = Heartbeat {
            sequence: self.heartbeats,
            description,
            closed_ports,
            is_shutting_down: self.sessions.shutdown.begun.is_cancelled(),
        };
        // Merge with a heartbeat that still waits. The manager needs only the newest value of each
        // part.
        self.queue.retain_mut(|message| match message {
            Message::Heartbeat(earlier) => {
                beat.description = beat.description.take().or(earlier.description.take());
                beat.closed_ports = beat.closed_ports.take().or(earlier.closed_ports.take());
                false
            }
            Message::Hello(_) | Message::Reports(_) | Message::Volumes(_) | Message::Log(_) => true,
        });
        self.queue.push_front(Message::Heartbeat(beat));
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

    fn hear(&mut self, message: v1::ManagerMessage) -> Result<(), String> {
        match message.message {
            Some(manager_message::Message::Welcome(_)) => {
                return Err("the manager welcomed this node twice".to_owned());
            }
            Some(manager_message::Message::HeartbeatAck(ack)) => {
                self.acked_at = Instant::now();
                if ack.may_shut_down {
                    let successors = &self.sessions.shutdown.successors;
                    successors.send_replace(Successors::Settled);
                }
                // An answer to a heartbeat also answers the earlier ones.
                let later = self.beats_sent.split_off(&(ack.sequence.saturating_add(1)));
                let answered = std::mem::replace(&mut self.beats_sent, later);
                if let Some(sent_at) = answered.get(&ack.sequence) {
                    self.sessions.isolation.renew(*sent_at, self.lease);
                }
            }
            Some(manager_message::Message::ReportsAck(ack)) => {
                self.acked_at = Instant::now();
                self.in_flight.remove(&ack.sequence);
                self.sessions.outbox.ack(ack.sequence);
            }
            Some(manager_message::Message::Assignments(assignments)) => {
                let heard_after = self.sessions.isolation.held();
                let delta = Delta::hear(assignments, heard_after)
                    .map_err(|error| format!("assignments refused: {error}"))?;
                let apart = match self.deltas.back_mut() {
                    Some(waiting) => waiting.merge(delta).err().map(|later| *later),
                    None => Some(delta),
                };
                self.deltas.extend(apart);
            }
            Some(manager_message::Message::OpenLog(open)) => self.readers.open(open),
            Some(manager_message::Message::LogCredit(credit)) => {
                self.readers.credit(credit.stream, credit.chunks)
            }
            Some(manager_message::Message::CloseLog(close)) => self.readers.close(close.stream),
            Some(manager_message::Message::Volumes(request)) => {
                let volumes = self.sessions.volumes.clone();
                self.volume_requests
                    .spawn(async move { volumes.respond(request).await });
            }
            Some(manager_message::Message::Orders(orders)) => self.sessions.take_orders(orders)?,
            // Message of a later minor version, which this version cannot act on.
            None => {}
        }
        Ok(())
    }
}

/// Replaces a response that would end the session by its size.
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
fn patience(lease: Duration) -> Duration {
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
