//! The events on disk, in a sled database. The only file that knows sled.
//!
//! Sled keeps most of a database in memory. The limits below keep the whole history at about 6 MB there.
//! Sled can lose or damage its files when the power fails. That costs old events only.
//!
//! New events wait in memory until they are saved. In a long burst, most of them are dropped for newer ones
//! before that, and never reach sled.

use std::{
    collections::{BTreeMap, VecDeque},
    io, panic,
    panic::AssertUnwindSafe,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use muster_proto::v1;
use muster_types::time::Timestamp;
use prost::Message;

use super::{Page, Position};

/// Maximum number of events.
const EVENTS_MAX: usize = 10_000;
/// Maximum size of all events. One takes 150 to 300 bytes, and up to 3 KiB with long labels and errors.
const BYTES_MAX: usize = 2 << 20;
/// Maximum number of events in one response.
const PAGE_MAX: usize = 256;
const CACHE_BYTES: u64 = 100_000;
const SEGMENT_BYTES: usize = 64 << 10;
/// Maximum time until an earlier process or manager has released the database.
const LOCKED_MAX: Duration = Duration::from_secs(5);
const LOCKED_DELAY: Duration = Duration::from_millis(20);

/// Format of the database. Another one is rejected.
const FORMAT: &[u8] = b"1";
/// Keys after those of all events.
const FORMAT_KEY: &[u8] = &[0xff, 0];
const KEPT_KEY: &[u8] = &[0xff, 1];
const FLOOR_KEY: &[u8] = &[0xff, 2];

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(transparent)]
    Sled(#[from] sled::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Damaged(&'static str),
}

impl StoreError {
    pub(super) fn is_disk_full(&self) -> bool {
        matches!(self, Self::Sled(sled::Error::Io(error)) | Self::Io(error)
            if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}

/// Key and value.
type Row = (Vec<u8>, Vec<u8>);

enum Table {
    Disk(sled::Db),
    /// In place of a disk that cannot be used.
    Memory(BTreeMap<Vec<u8>, Vec<u8>>),
}

pub(super) struct Store {
    table: Table,
    /// Encoded events that follow those of the table.
    unsaved: VecDeque<(Position, Timestamp, Vec<u8>)>,
    /// Number of events, with the unsaved ones.
    events: usize,
    bytes: usize,
    newest: Position,
    /// All events up to this command are here, or were dropped for lack of room.
    kept: u64,
    floor: (Position, Timestamp),
}

/// Turns a panic into an error. Sled panics when it reads some kinds of damage.
pub(super) fn survived<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    panic::catch_unwind(AssertUnwindSafe(work))
        .unwrap_or(Err(StoreError::Damaged("its files contradict each other")))
}

fn key(Position { command, number }: Position) -> Vec<u8> {
    [command.to_be_bytes().as_slice(), &number.to_be_bytes()].concat()
}

fn position(key: &[u8]) -> Result<Position, StoreError> {
    let parts = key.split_first_chunk::<8>().and_then(|(command, rest)| {
        let number = rest.try_into().ok()?;
        Some((u64::from_be_bytes(*command), u32::from_be_bytes(number)))
    });
    let (command, number) = parts.ok_or(StoreError::Damaged("it has an invalid key"))?;
    Ok(Position { command, number })
}

fn number(value: &[u8]) -> Result<u64, StoreError> {
    let bytes = value.try_into().ok().map(u64::from_be_bytes);
    bytes.ok_or(StoreError::Damaged("it has an invalid number"))
}

impl Store {
    pub(super) fn in_memory() -> Self {
        Self {
            table: Table::Memory(BTreeMap::new()),
            unsaved: VecDeque::new(),
            events: 0,
            bytes: 0,
            newest: Position::default(),
            kept: 0,
            floor: Default::default(),
        }
    }

    /// Opens or creates the database, and reads all of it.
    pub(super) fn open(dir: &Path) -> Result<Self, StoreError> {
        let mut store = Self {
            table: Table::Disk(unlocked(dir)?),
            ..Self::in_memory()
        };
        match store.get(FORMAT_KEY)? {
            None => store.write(vec![(FORMAT_KEY.to_owned(), Some(FORMAT.to_owned()))])?,
            Some(format) if format == FORMAT => {}
            Some(_) => return Err(StoreError::Damaged("another version of muster wrote it")),
        }
        if let Some(kept) = store.get(KEPT_KEY)? {
            store.kept = number(&kept)?;
        }
        if let Some(floor) = store.get(FLOOR_KEY)? {
            let parts = floor.split_at_checked(12);
            let (at, time) = parts.ok_or(StoreError::Damaged("it has an invalid beginning"))?;
            store.floor = (position(at)?, Timestamp::from_millis(number(time)?));
            // The table is empty if the process was killed in a burst. The log does not refill it
            // with events that were dropped.
            store.newest = store.floor.0;
        }
        for (key, value) in store.range(Position::default(), usize::MAX)? {
            read(&value)?;
            store.count(position(&key)?, value.len());
        }
        Ok(store)
    }

    /// Opens the database, and stores the events in it that only this store has.
    pub(super) fn merged_into(&mut self, dir: &Path) -> Result<Self, StoreError> {
        let mut store = Self::open(dir)?;
        self.save()?;
        if store.known() < self.floor.0.command {
            store.floor = self.floor;
        }
        let next = Position {
            command: store.known() + 1,
            number: 0,
        };
        let rows = self.range(next, usize::MAX)?;
        let events: Result<Vec<_>, _> = rows.iter().map(|(_, value)| read(value)).collect();
        store.add(&events?)?;
        store.keep(self.kept)?;
        Ok(store)
    }

    pub(super) fn newest(&self) -> Position {
        self.newest
    }

    /// Returns the command up to which nothing is missing.
    pub(super) fn known(&self) -> u64 {
        self.kept.max(self.newest.command)
    }

    /// Adds the events of commands that the store does not have yet, and drops the oldest ones for them.
    pub(super) fn add(&mut self, events: &[v1::Event]) -> Result<(), StoreError> {
        let before = self.newest.command;
        for event in events {
            let position = event.position.map(Position::from).unwrap_or_default();
            // After a restart, the log brings the last events again.
            if position.command <= before {
                continue;
            }
            let value = event.encode_to_vec();
            self.count(position, value.len());
            let at = Timestamp::from_millis(event.at);
            self.unsaved.push_back((position, at, value));
        }
        self.trim_table()?;
        self.trim_unsaved();
        Ok(())
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Moves the new events into the table.
    pub(super) fn save(&mut self) -> Result<(), StoreError> {
        if !self.has_unsaved() {
            return Ok(());
        }
        let unsaved = std::mem::take(&mut self.unsaved).into_iter();
        let rows = unsaved.map(|(position, _, value)| (key(position), Some(value)));
        self.write(rows.chain([self.floor_row()]).collect())
    }

    fn floor_row(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let (at, time) = self.floor;
        let floor = [key(at), time.millis().to_be_bytes().to_vec()].concat();
        (FLOOR_KEY.to_owned(), Some(floor))
    }

    fn count(&mut self, position: Position, bytes: usize) {
        self.newest = self.newest.max(position);
        self.events += 1;
        self.bytes += bytes;
    }

    fn is_too_large(&self) -> bool {
        self.events > EVENTS_MAX || self.bytes > BYTES_MAX
    }

    /// Accounts for the removal of the oldest event.
    fn raise_floor(&mut self, position: Position, at: Timestamp, bytes: usize) {
        self.events = self.events.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.floor = self.floor.max((position, at));
    }

    fn trim_unsaved(&mut self) {
        while self.is_too_large()
            && let Some((position, at, value)) = self.unsaved.pop_front()
        {
            self.raise_floor(position, at, value.len());
        }
    }

    fn trim_table(&mut self) -> Result<(), StoreError> {
        while self.is_too_large() && self.events > self.unsaved.len() {
            // Each write is expensive, so one write drops as many events as are probably needed.
            let average = (self.bytes / self.events.max(1)).max(1);
            let by_size = self.bytes.saturating_sub(BYTES_MAX).div_ceil(average);
            let excess = self.events.saturating_sub(EVENTS_MAX).max(by_size);
            let mut writes = Vec::new();
            for (key, value) in self.range(Position::default(), excess)? {
                if !self.is_too_large() {
                    break;
                }
                let at = Timestamp::from_millis(read(&value)?.at);
                self.raise_floor(position(&key)?, at, value.len());
                writes.push((key, None));
            }
            if writes.is_empty() {
                return Err(StoreError::Damaged("events are missing"));
            }
            writes.push(self.floor_row());
            self.write(writes)?;
        }
        Ok(())
    }

    pub(super) fn page(&mut self, after: Position) -> Result<Page, StoreError> {
        self.save()?;
        let next = match after.number.checked_add(1) {
            Some(number) => Position { number, ..after },
            None => Position {
                command: after.command.saturating_add(1),
                number: 0,
            },
        };
        let rows = self.range(next, PAGE_MAX)?;
        let events = rows.iter().map(|(_, value)| read(value));
        Ok(Page {
            events: events.collect::<Result<_, _>>()?,
            floor: self.floor,
        })
    }

    /// Notes that nothing is missing up to this command, and writes everything to the disk.
    pub(super) fn keep(&mut self, command: u64) -> Result<(), StoreError> {
        self.save()?;
        if command > self.kept {
            self.kept = command;
            let value = command.to_be_bytes().to_vec();
            self.write(vec![(KEPT_KEY.to_owned(), Some(value))])?;
        }
        match &self.table {
            Table::Disk(db) => db.flush().map(drop).map_err(StoreError::from),
            Table::Memory(_) => Ok(()),
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match &self.table {
            Table::Disk(db) => Ok(db.get(key)?.map(|value| value.to_vec())),
            Table::Memory(rows) => Ok(rows.get(key).cloned()),
        }
    }

    /// Writes or removes rows, all of them or none.
    fn write(&mut self, rows: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Result<(), StoreError> {
        match &mut self.table {
            Table::Disk(db) => {
                let mut batch = sled::Batch::default();
                for (key, value) in rows {
                    match value {
                        Some(value) => batch.insert(key, value),
                        None => batch.remove(key),
                    }
                }
                db.apply_batch(batch)?;
            }
            Table::Memory(held) => {
                for (key, value) in rows {
                    match value {
                        Some(value) => drop(held.insert(key, value)),
                        None => drop(held.remove(&key)),
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns at most `most` events from a position on.
    fn range(&self, from: Position, most: usize) -> Result<Vec<Row>, StoreError> {
        let from = key(from);
        let to = FORMAT_KEY.to_owned();
        if from >= to {
            return Ok(Vec::new());
        }
        match &self.table {
            Table::Disk(db) => {
                let rows = db.range(from..to).take(most);
                rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())))
                    .collect::<Result<_, _>>()
                    .map_err(StoreError::from)
            }
            Table::Memory(held) => {
                let rows = held.range(from..to).take(most);
                Ok(rows
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect())
            }
        }
    }
}

fn read(value: &[u8]) -> Result<v1::Event, StoreError> {
    v1::Event::decode(value).map_err(|_| StoreError::Damaged("it has an unreadable event"))
}

/// Opens the database. A manager that has just stopped may hold it for a moment.
fn unlocked(dir: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(dir)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .flush_every_ms(None);
    let give_up = Instant::now() + LOCKED_MAX;
    loop {
        match config.open() {
            Err(sled::Error::Io(why)) if is_locked(&why) && Instant::now() < give_up => {
                thread::sleep(LOCKED_DELAY);
            }
            opened => return Ok(opened?),
        }
    }
}

/// Sled has no error of its own for this.
fn is_locked(why: &io::Error) -> bool {
    why.kind() == io::ErrorKind::WouldBlock || why.to_string().contains("could not acquire lock")
}
