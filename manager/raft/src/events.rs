//! History of the cluster's events on this manager. `muster_manager::api::events` shows it.
//!
//! `muster_core` derives the events from the commands in the log, so all managers have the same ones under
//! the same positions. The state machine passes them to [`History`], where a thread of its own stores them. A
//! slow disk therefore never delays the log. The history holds no state: if it is lost or cannot be used, the
//! manager begins a new one and notes the gap ([ADR 27](../../../docs/adr/0027-events-from-the-log.md)).

pub(crate) mod attribution;
mod store;
mod writer;

use std::{
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
};

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{event::Event, time::Timestamp};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::writer::gap;
use self::writer::{GATHERED_MAX, Writer};

/// Maximum number of orders that wait for the thread.
const ORDERS_MAX: usize = 4_096;
/// Maximum number of events that wait for the thread, which is twice as many as the history has. If the disk is
/// slower than that, events are lost and the gap is noted. An event takes up to 3 KiB.
const WAITING_MAX: usize = 20_000;

/// Position of an event: the number of its command in the log, and its own number among the events of that
/// command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub command: u64,
    pub number: u32,
}

impl Position {
    /// Returns a position after all events of the command.
    fn after(command: u64) -> Self {
        Self {
            command,
            number: u32::MAX,
        }
    }
}

impl From<v1::EventPosition> for Position {
    fn from(wire: v1::EventPosition) -> Self {
        Self {
            command: wire.command,
            number: wire.number,
        }
    }
}

impl From<Position> for v1::EventPosition {
    fn from(position: Position) -> Self {
        Self {
            command: position.command,
            number: position.number,
        }
    }
}

/// An event with its place and time.
#[derive(Clone, Debug)]
pub(crate) struct PositionedEvent {
    position: Position,
    at: Timestamp,
    /// It comes from the comparison of two states.
    from_snapshot: bool,
    event: Event,
}

/// Numbers the events of the command that the state has applied last.
pub(crate) fn of_command(
    state: &State,
    events: Vec<Event>,
) -> impl Iterator<Item = PositionedEvent> + use<> {
    let command = state.applied().index;
    let at = state.stamped();
    (0..)
        .zip(events)
        .map(move |(number, event)| PositionedEvent {
            position: Position { command, number },
            at,
            from_snapshot: false,
            event,
        })
}

/// Events of the history, in order.
#[derive(Debug, Default)]
pub struct Page {
    pub events: Vec<v1::Event>,
    /// Where the history begins, and when. Earlier events are not known any more.
    pub floor: (Position, Timestamp),
}

enum WriterRequest {
    Add {
        positioned: Vec<PositionedEvent>,
        /// Events before these were lost.
        is_late: bool,
    },
    /// The state contains everything up to this command. The thread notes a gap if it does not know all
    /// events up to there.
    Begin {
        command: u64,
        at: Timestamp,
    },
    /// The state is about to be saved. Commands up to this one will not be applied again.
    Keep {
        command: u64,
    },
    Read {
        after: Position,
        tx: oneshot::Sender<Page>,
    },
    Close {
        tx: oneshot::Sender<()>,
    },
}

/// The history as the other parts of a manager use it. It does nothing on a disk that has no place for it.
#[derive(Clone, Default)]
pub struct History(Option<Queue>);

#[derive(Clone)]
struct Queue {
    orders: mpsc::Sender<WriterRequest>,
    newest: watch::Receiver<Position>,
    waiting: Arc<AtomicUsize>,
    has_lost: Arc<AtomicBool>,
    /// Sleeps between writes of events, and must be woken for anything more urgent.
    writer: thread::Thread,
}

impl fmt::Debug for History {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("History").field(&self.0.is_some()).finish()
    }
}

impl History {
    /// Starts the thread that keeps the history in this directory.
    pub(crate) fn open(dir: Option<PathBuf>) -> io::Result<Self> {
        let Some(dir) = dir else {
            return Ok(Self::default());
        };
        let (orders, queue) = mpsc::channel(ORDERS_MAX);
        let (tx, newest) = watch::channel(Position::default());
        let waiting = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&waiting);
        let writer = thread::Builder::new()
            .name("events".to_owned())
            .spawn(move || Writer::open(dir, tx).run(queue, &counter))?;
        Ok(Self(Some(Queue {
            orders,
            newest,
            waiting,
            has_lost: Arc::default(),
            writer: writer.thread().clone(),
        })))
    }

    /// Adds events without waiting.
    pub(crate) fn add(&self, mut positioned: Vec<PositionedEvent>) {
        let Some(queue) = self.0.as_ref().filter(|_| !positioned.is_empty()) else {
            return;
        };
        if positioned.len() > WAITING_MAX {
            positioned.drain(..positioned.len() - WAITING_MAX);
            queue.has_lost.store(true, Ordering::Relaxed);
        }
        let count = positioned.len();
        let is_late = queue.has_lost.swap(false, Ordering::Relaxed);
        let waiting = queue.waiting.fetch_add(count, Ordering::Relaxed);
        let has_room = waiting < WAITING_MAX;
        if !has_room
            || queue
                .orders
                .try_send(WriterRequest::Add {
                    positioned,
                    is_late,
                })
                .is_err()
        {
            queue.waiting.fetch_sub(count, Ordering::Relaxed);
            queue.has_lost.store(true, Ordering::Relaxed);
        }
        if waiting + count >= GATHERED_MAX {
            queue.writer.unpark();
        }
    }

    /// Notes that the manager continues with this state, which it has not derived from the log by itself.
    pub(crate) fn begin(&self, state: &State) {
        self.note(WriterRequest::Begin {
            command: state.applied().index,
            at: state.stamped(),
        });
    }

    /// Adds the differences between the former state and the one of a snapshot.
    pub(crate) fn bridge(&self, former: &State, state: &State) {
        if self.0.is_none() {
            return;
        }
        if former.cluster().is_some() && former.applied() < state.applied() {
            let events = muster_core::cluster::events::between(former, state);
            let positioned = of_command(state, events).map(|positioned| PositionedEvent {
                from_snapshot: true,
                ..positioned
            });
            self.add(positioned.collect());
            self.keep(state);
        } else {
            self.begin(state);
        }
    }

    /// Makes the events up to this state outlive the process. The log will not bring them again.
    pub(crate) fn keep(&self, state: &State) {
        // Lost events would otherwise count as known after a restart.
        let has_lost = |queue: &Queue| queue.has_lost.load(Ordering::Relaxed);
        if !self.0.as_ref().is_some_and(has_lost) {
            self.note(WriterRequest::Keep {
                command: state.applied().index,
            });
        }
    }

    fn note(&self, order: WriterRequest) {
        let Some(queue) = &self.0 else { return };
        if queue.orders.try_send(order).is_err() {
            queue.has_lost.store(true, Ordering::Relaxed);
        }
        queue.writer.unpark();
    }

    /// Returns some of the events after a position. None if there is no history.
    pub async fn read(&self, after: Position) -> Option<Page> {
        let (tx, positioned) = oneshot::channel();
        let queue = self.0.as_ref()?;
        queue
            .orders
            .send(WriterRequest::Read { after, tx })
            .await
            .ok()?;
        queue.writer.unpark();
        positioned.await.ok()
    }

    /// Returns the position of the newest event that was added before this call.
    pub async fn newest(&self) -> Option<Position> {
        self.read(Position::after(u64::MAX)).await?;
        Some(*self.0.as_ref()?.newest.borrow())
    }

    /// Returns once there are events after this position.
    pub async fn grown(&self, beyond: Position) {
        let newest = self.0.as_ref().map(|queue| queue.newest.clone());
        let Some(mut newest) = newest else {
            return std::future::pending().await;
        };
        if newest.wait_for(|newest| *newest > beyond).await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns once the thread has released the directory.
    pub(crate) async fn close(&self) {
        let (tx, positioned) = oneshot::channel();
        if let Some(queue) = &self.0
            && queue.orders.send(WriterRequest::Close { tx }).await.is_ok()
        {
            queue.writer.unpark();
            // An error means that the thread has exited already.
            let _ = positioned.await;
        }
    }
}

#[cfg(test)]
mod tests;
