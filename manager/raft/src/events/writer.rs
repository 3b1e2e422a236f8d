//! The thread that owns the history. It carries out one order after the other. If the database fails, it
//! begins an empty one, and continues in memory if that fails, too. On a full disk, it keeps the files and
//! returns to them later.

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
    Position, PositionedEvent, WriterRequest,
    store::{Store, StoreError, survived},
};
use crate::storage::files::remove_dir;

/// Minimum time between two additions to the store, unless somebody reads them, and the time without events
/// after which the store is saved. A write costs far more than an event in it, and takes that time from the log.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of events from which a write does not wait for further ones.
pub(super) const GATHERED_MAX: usize = 1_000;
const DISK_RETRY: Duration = Duration::from_secs(10);

pub(super) struct Writer {
    dir: PathBuf,
    store: Store,
    newest: watch::Sender<Position>,
    /// Time of the newest event.
    last: Timestamp,
    /// Set while the events are in memory because of a full disk.
    retry_at: Option<Instant>,
}

impl Writer {
    pub(super) fn open(dir: PathBuf, newest: watch::Sender<Position>) -> Self {
        let mut writer = Self {
            dir,
            store: Store::in_memory(),
            newest,
            last: Timestamp::EPOCH,
            retry_at: None,
        };
        match survived(|| Store::open(&writer.dir)) {
            Ok(store) => writer.store = store,
            Err(why) => writer.replace_store(&why),
        }
        writer
    }

    pub(super) fn run(mut self, mut orders: mpsc::Receiver<WriterRequest>, waiting: &AtomicUsize) {
        self.publish();
        let mut next = None;
        let mut due = Instant::now();
        while let Some(order) = next.take().or_else(|| self.next_order(&mut orders, due)) {
            self.return_to_disk();
            match order {
                WriterRequest::Add {
                    mut positioned,
                    is_late,
                } => {
                    next = gather(&mut positioned, &mut orders);
                    while next.is_none() && positioned.len() < GATHERED_MAX && Instant::now() < due
                    {
                        thread::park_timeout(due.saturating_duration_since(Instant::now()));
                        next = gather(&mut positioned, &mut orders);
                    }
                    waiting.fetch_sub(positioned.len(), Ordering::Relaxed);
                    self.add(positioned, is_late);
                    due = Instant::now() + WRITE_INTERVAL;
                }
                WriterRequest::Begin { command, at } => {
                    self.last = self.last.max(at);
                    if self.store.known() < command {
                        tracing::info!(
                            "the history of events begins now, or lacks some before now"
                        );
                        self.note_gap(Position::after(command), at);
                    }
                    self.attempt(|store| store.keep(command));
                }
                WriterRequest::Keep { command } => self.attempt(|store| store.keep(command)),
                WriterRequest::Read { after, tx } => {
                    due = Instant::now();
                    // An error means that the reader has gone.
                    let _ = tx.send(self.attempt(|store| store.page(after)));
                }
                WriterRequest::Close { tx } => {
                    self.retry_at = self.retry_at.map(|_| Instant::now());
                    self.return_to_disk();
                    self.attempt(Store::save);
                    drop(self.store);
                    let _ = tx.send(());
                    return;
                }
            }
        }
    }

    /// Waits for an order. Saves the new events if none has come by `due`, because their burst is over.
    fn next_order(
        &mut self,
        orders: &mut mpsc::Receiver<WriterRequest>,
        due: Instant,
    ) -> Option<WriterRequest> {
        while self.store.has_unsaved() {
            if let Ok(order) = orders.try_recv() {
                return Some(order);
            }
            match due.checked_duration_since(Instant::now()) {
                Some(left) => thread::park_timeout(left),
                None => self.attempt(Store::save),
            }
        }
        orders.blocking_recv()
    }

    fn add(&mut self, positioned: Vec<PositionedEvent>, is_late: bool) {
        let Some((first, last)) = positioned.first().zip(positioned.last()) else {
            return;
        };
        self.last = last.at;
        if is_late && first.position.command > self.store.known() {
            let before = Position::after(first.position.command - 1);
            self.note_gap(before, first.at);
        }
        let events: Vec<v1::Event> = positioned.iter().map(message).collect();
        self.attempt(|store| store.add(&events));
        self.publish();
    }

    /// Notes that events before this position are missing.
    fn note_gap(&mut self, position: Position, at: Timestamp) {
        self.attempt(|store| store.add(&[gap(position, at)]));
        self.publish();
    }

    fn publish(&self) {
        self.newest.send_replace(self.store.newest());
    }

    fn replace_store(&mut self, why: &StoreError) {
        // The database has to be closed before its files are removed.
        self.store = Store::in_memory();
        if why.is_disk_full() {
            tracing::warn!("new events are kept in memory until the disk has room: {why}");
            self.retry_at = Some(Instant::now() + DISK_RETRY);
        } else {
            self.store = renewed(&self.dir, why);
        }
    }

    fn return_to_disk(&mut self) {
        if self.retry_at.take_if(|at| *at <= Instant::now()).is_none() {
            return;
        }
        match survived(|| self.store.merged_into(&self.dir)) {
            Ok(store) => self.store = store,
            Err(why) => {
                if !why.is_disk_full() {
                    drop(renewed(&self.dir, &why));
                }
                self.retry_at = Some(Instant::now() + DISK_RETRY);
            }
        }
    }

    /// Repeats the work with an empty store if it fails.
    fn attempt<T: Default>(&mut self, work: impl Fn(&mut Store) -> Result<T, StoreError>) -> T {
        // Work that fails half-way may have counted events that are now repeated.
        let newest = self.store.newest();
        let why = match survived(|| work(&mut self.store)) {
            Ok(done) => return done,
            Err(why) => why,
        };
        self.replace_store(&why);
        let lost = gap(Position::after(newest.command), self.last);
        let again = survived(|| {
            self.store.add(&[lost])?;
            work(&mut self.store)
        });
        again.unwrap_or_else(|why| {
            tracing::warn!("an event is lost: {why}");
            T::default()
        })
    }
}

/// Appends the waiting events that follow without a gap. Returns the first other order.
fn gather(
    positioned: &mut Vec<PositionedEvent>,
    orders: &mut mpsc::Receiver<WriterRequest>,
) -> Option<WriterRequest> {
    let command = |positioned: Option<&PositionedEvent>| {
        positioned.map(|positioned| positioned.position.command)
    };
    while positioned.len() < GATHERED_MAX {
        match orders.try_recv().ok()? {
            WriterRequest::Add {
                positioned: more,
                is_late: false,
            } if command(more.first()) > command(positioned.last()) => positioned.extend(more),
            other => return Some(other),
        }
    }
    None
}

/// Returns an empty store in place of one that cannot be used.
fn renewed(dir: &Path, why: &StoreError) -> Store {
    tracing::warn!(
        "the history of events in {} cannot be used and begins anew: {why}",
        dir.display()
    );
    let emptied = survived(|| {
        remove_dir(dir)?;
        Store::open(dir)
    });
    emptied.unwrap_or_else(|why| {
        tracing::warn!("events are kept in memory until the daemon starts again: {why}");
        Store::in_memory()
    })
}

fn message(positioned: &PositionedEvent) -> v1::Event {
    v1::Event {
        position: Some(positioned.position.into()),
        at: positioned.at.millis(),
        from_snapshot: positioned.from_snapshot,
        ..v1::Event::from(&positioned.event)
    }
}

/// Returns an event that says that others are missing before it.
pub fn gap(position: Position, at: Timestamp) -> v1::Event {
    v1::Event {
        position: Some(position.into()),
        at: at.millis(),
        r#type: "cluster".to_owned(),
        action: Action::Gap.as_str().to_owned(),
        ..v1::Event::default()
    }
}
