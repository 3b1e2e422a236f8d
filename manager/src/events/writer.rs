//! The thread that owns the history. It carries out one order after the other. If the database fails, it
//! begins an empty one, and continues in memory if that fails, too.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use muster_proto::v1;
use muster_types::{event::Action, time::Timestamp};
use tokio::sync::{mpsc, watch};

use super::{
    Order, Position, Told,
    store::{Store, StoreError, survived},
};
use crate::storage::files::remove_folder;

/// Minimum time between two writes of events, unless somebody reads them. A write costs far more than
/// an event in it, and takes that time from the log.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of events from which a write does not wait for further ones.
pub(super) const GATHERED_MAX: usize = 1_000;

pub(super) struct Writer {
    folder: PathBuf,
    store: Store,
    newest: watch::Sender<Position>,
    /// Time of the newest event.
    last: Timestamp,
}

impl Writer {
    pub(super) fn open(folder: PathBuf, newest: watch::Sender<Position>) -> Self {
        let store = survived(|| Store::open(&folder)).unwrap_or_else(|why| renewed(&folder, &why));
        Self {
            folder,
            store,
            newest,
            last: Timestamp::EPOCH,
        }
    }

    pub(super) fn run(mut self, mut orders: mpsc::Receiver<Order>, waiting: &AtomicUsize) {
        self.tell();
        let (mut next, mut due) = (None, Instant::now());
        while let Some(order) = next.take().or_else(|| orders.blocking_recv()) {
            match order {
                Order::Add { mut told, is_late } => {
                    next = gather(&mut told, &mut orders);
                    while next.is_none() && told.len() < GATHERED_MAX && Instant::now() < due {
                        thread::park_timeout(due.saturating_duration_since(Instant::now()));
                        next = gather(&mut told, &mut orders);
                    }
                    waiting.fetch_sub(told.len(), Ordering::Relaxed);
                    self.add(told, is_late);
                    due = Instant::now() + WRITE_INTERVAL;
                }
                Order::Begin { command, at } => {
                    self.last = self.last.max(at);
                    if self.store.known() < command {
                        tracing::info!(
                            "the history of events begins now, or lacks some before now"
                        );
                        self.note_gap(Position::after(command), at);
                    }
                    self.attempt(|store| store.keep(command));
                }
                Order::Keep { command } => self.attempt(|store| store.keep(command)),
                Order::Read { after, tell } => {
                    due = Instant::now();
                    // An error means that the reader has gone.
                    let _ = tell.send(self.attempt(|store| store.page(after)));
                }
                Order::Close { tell } => {
                    drop(self.store);
                    let _ = tell.send(());
                    return;
                }
            }
        }
    }

    fn add(&mut self, told: Vec<Told>, is_late: bool) {
        let Some((first, last)) = told.first().zip(told.last()) else {
            return;
        };
        self.last = last.at;
        if is_late && first.position.command > self.store.known() {
            let before = Position::after(first.position.command - 1);
            self.note_gap(before, first.at);
        }
        let events: Vec<v1::Event> = told.iter().map(message).collect();
        self.attempt(|store| store.add(events.clone()));
        self.tell();
    }

    /// Notes that events before this position are missing.
    fn note_gap(&mut self, position: Position, at: Timestamp) {
        self.attempt(|store| store.add(vec![gap(position, at)]));
        self.tell();
    }

    fn tell(&self) {
        self.newest.send_replace(self.store.newest());
    }

    /// Repeats the work with an empty store if it fails.
    fn attempt<T: Default>(&mut self, work: impl Fn(&mut Store) -> Result<T, StoreError>) -> T {
        // Work that fails half-way may have counted events that are now repeated.
        let newest = self.store.newest();
        let why = match survived(|| work(&mut self.store)) {
            Ok(done) => return done,
            Err(why) => why,
        };
        // The database has to be closed before its files are removed.
        self.store = Store::in_memory();
        self.store = renewed(&self.folder, &why);
        let lost = gap(Position::after(newest.command), self.last);
        let again = survived(|| {
            self.store.add(vec![lost])?;
            work(&mut self.store)
        });
        again.unwrap_or_else(|why| {
            tracing::warn!("an event is lost: {why}");
            T::default()
        })
    }
}

/// Appends the waiting events that follow without a gap. Returns the first other order.
fn gather(told: &mut Vec<Told>, orders: &mut mpsc::Receiver<Order>) -> Option<Order> {
    let command = |told: Option<&Told>| told.map(|told| told.position.command);
    while told.len() < GATHERED_MAX {
        match orders.try_recv().ok()? {
            Order::Add {
                told: more,
                is_late: false,
            } if command(more.first()) > command(told.last()) => told.extend(more),
            other => return Some(other),
        }
    }
    None
}

/// Returns an empty store in place of one that cannot be used.
fn renewed(folder: &Path, why: &StoreError) -> Store {
    tracing::warn!(
        "the history of events in {} cannot be used and begins anew: {why}",
        folder.display()
    );
    let emptied = survived(|| {
        remove_folder(folder)?;
        Store::open(folder)
    });
    emptied.unwrap_or_else(|why| {
        tracing::warn!("events are kept in memory until the daemon starts again: {why}");
        Store::in_memory()
    })
}

fn message(told: &Told) -> v1::Event {
    v1::Event {
        position: Some(told.position.into()),
        at: told.at.millis(),
        from_snapshot: told.from_snapshot,
        ..v1::Event::from(&told.event)
    }
}

/// Returns an event that says that others are missing before it.
pub(super) fn gap(position: Position, at: Timestamp) -> v1::Event {
    v1::Event {
        position: Some(position.into()),
        at: at.millis(),
        r#type: "cluster".to_owned(),
        action: Action::Gap.as_str().to_owned(),
        ..v1::Event::default()
    }
}
