//! A client of the ledgers in `tests/ledger`, which records the rows that they have acknowledged.
//!
//! A ledger stores each row in its databases, after a file in a second volume to which the row refers.
//!
//! | Request | Response |
//! |---|---|
//! | `?ROW` | once the row is durable: the uptime at the start of the task, and the present uptime |
//! | `?check` | `intact` and all rows, or `damaged` and the finding of an integrity check |
//!
//! All test hosts share one kernel, so their uptimes can be compared.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use crate::{machine::Machine, wait};

const PORT: u16 = 8080;
/// Delay between two rows of a client. It leaves the CPU to the cluster.
const THINKING: Duration = Duration::from_millis(200);
const ROW_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the `max_pause` of any test.
const SILENCE: Duration = Duration::from_secs(6);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_MS: u64 = 100;

/// Identifies a task of the ledger by the uptime at its start, in hundredths of a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskStart(u64);

#[derive(Clone, Copy, Debug)]
struct AcknowledgedRow {
    id: u64,
    task: TaskStart,
    /// The uptime at which the task responded, in hundredths of a second.
    responded: u64,
    sent: Instant,
    received: Instant,
}

#[derive(Debug, Default)]
struct Record {
    next_id: AtomicU64,
    rows: Mutex<Vec<AcknowledgedRow>>,
    is_stopped: AtomicBool,
}

/// The acknowledged rows that a ledger has lost since its last check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    pub rows: Vec<u64>,
    /// From the first to the last of them.
    pub period: Duration,
}

/// Adds rows through the published port of each host, until it is dropped.
#[derive(Debug)]
pub struct LedgerClient {
    addresses: Vec<Ipv4Addr>,
    record: Arc<Record>,
    threads: Vec<JoinHandle<()>>,
    /// The rows that earlier checks have found to be lost.
    lost: BTreeSet<u64>,
    /// The managers have reported a copy with all writes from before this time.
    copied_until: Instant,
}

impl LedgerClient {
    #[must_use]
    pub fn start(machines: &[Machine]) -> Self {
        let addresses: Vec<_> = machines.iter().map(Machine::address).collect();
        let record = Arc::<Record>::default();
        let threads = addresses
            .iter()
            .map(|&address| {
                let record = Arc::clone(&record);
                thread::spawn(move || {
                    while !record.is_stopped.load(Ordering::Relaxed) {
                        record.add_row(address);
                        thread::sleep(THINKING);
                    }
                })
            })
            .collect();
        Self {
            addresses,
            record,
            threads,
            lost: BTreeSet::new(),
            copied_until: Instant::now(),
        }
    }

    /// Records that a copy has all writes from before this time. Later checks expect those rows.
    pub fn note_copy(&mut self, until: Instant) {
        self.copied_until = until;
    }

    /// Adds a row through one host. Returns the task that has acknowledged it.
    #[must_use]
    pub fn add_row(&self, host: usize) -> Option<TaskStart> {
        self.record.add_row(self.addresses[host])
    }

    /// Waits until a row is acknowledged through this host, and returns the task that has done so.
    #[track_caller]
    pub fn wait_serving(&self, host: usize) -> TaskStart {
        wait::retry(POLL_MS, || self.add_row(host).ok_or(()))
            .expect("the ledger acknowledges a row")
    }

    /// Waits until a later task than `task` acknowledges a row through this host.
    #[track_caller]
    pub fn wait_successor(&self, host: usize, task: TaskStart) -> TaskStart {
        wait::retry(POLL_MS, || {
            self.add_row(host).filter(|other| *other > task).ok_or(())
        })
        .expect("a new task of the ledger acknowledges a row")
    }

    /// Requests one row after the other for this time, and returns the tasks that have acknowledged any.
    #[must_use]
    pub fn tasks_during(&self, host: usize, span: Duration) -> BTreeSet<TaskStart> {
        let began = Instant::now();
        let mut tasks = BTreeSet::new();
        while began.elapsed() < span {
            tasks.extend(self.add_row(host));
            thread::sleep(THINKING);
        }
        tasks
    }

    /// Waits until the requests through this host have failed for a longer time than a round may freeze the ledger.
    #[track_caller]
    pub fn wait_silent(&self, host: usize) {
        wait::retry(POLL_MS, || {
            let tasks = self.tasks_during(host, SILENCE);
            tasks.is_empty().then_some(()).ok_or(tasks)
        })
        .expect("the ledger stops serving");
    }

    /// Checks the ledger through this host, and returns what it has lost since the last check.
    ///
    /// # Errors
    /// If it is damaged, if its rows are no prefix of the acknowledged ones, if it lacks a row that a copy was reported
    /// to have, if it has rows again that it had lost, or if a task has acknowledged a row after a later one started.
    pub fn check(&mut self, host: usize) -> Result<Loss> {
        let rows = self.record.rows().clone();
        let stored = self.stored_rows(host)?;
        let revived: Vec<_> = self.lost.intersection(&stored).collect();
        ensure!(revived.is_empty(), "outdated data is in use: {revived:?}");

        let tasks: BTreeSet<_> = rows.iter().map(|row| row.task).collect();
        for row in &rows {
            let successor = tasks.iter().find(|task| **task > row.task);
            ensure!(
                successor.is_none_or(|task| row.responded <= task.0),
                "{row:?} was acknowledged after {successor:?}"
            );
        }

        let lost: Vec<_> = rows
            .iter()
            .filter(|row| !stored.contains(&row.id) && !self.lost.contains(&row.id))
            .collect();
        let (Some(first), Some(last)) = (lost.first(), lost.last()) else {
            return Ok(Loss::default());
        };
        let later = rows.iter().find(|row| {
            row.task == first.task && row.sent > first.received && stored.contains(&row.id)
        });
        ensure!(later.is_none(), "{first:?} is lost, but {later:?} is not");
        ensure!(
            first.received > self.copied_until,
            "{first:?} is lost, although the copy was reported to be newer"
        );
        self.lost.extend(lost.iter().map(|row| row.id));
        Ok(Loss {
            rows: lost.iter().map(|row| row.id).collect(),
            period: last.received.saturating_duration_since(first.received),
        })
    }

    fn stored_rows(&self, host: usize) -> Result<BTreeSet<u64>> {
        let response = wait::retry(POLL_MS, || -> Result<String> {
            let body = request(self.addresses[host], "check", CHECK_TIMEOUT)?;
            let is_checked = body.starts_with("intact") || body.starts_with("damaged");
            ensure!(is_checked, "{body}");
            Ok(body)
        });
        let response = response.context("the ledger does not check itself")?;
        ensure!(response.starts_with("intact"), "the ledger is {response}");
        let ids = response.split_whitespace().skip(1);
        ids.map(|id| {
            id.parse::<u64>()
                .with_context(|| format!("the ledger has the row {id:?}"))
        })
        .collect()
    }
}

impl Drop for LedgerClient {
    fn drop(&mut self) {
        self.record.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

impl Record {
    fn rows(&self) -> MutexGuard<'_, Vec<AcknowledgedRow>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_row(&self, address: Ipv4Addr) -> Option<TaskStart> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let sent = Instant::now();
        let body = request(address, &id.to_string(), ROW_TIMEOUT).ok()?;
        let (started, responded) = body.trim().split_once(' ')?;
        let task = TaskStart(hundredths(started)?);
        let responded = hundredths(responded)?;
        let mut rows = self.rows();
        rows.push(AcknowledgedRow {
            id,
            task,
            responded,
            sent,
            received: Instant::now(),
        });
        Some(task)
    }
}

/// Parses an uptime, which has two decimals.
fn hundredths(uptime: &str) -> Option<u64> {
    let (seconds, decimals) = uptime.split_once('.')?;
    if decimals.len() != 2 {
        return None;
    }
    format!("{seconds}{decimals}").parse().ok()
}

/// Returns the body of the response.
fn request(address: Ipv4Addr, query: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&(address, PORT).into(), ROW_TIMEOUT)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET /cgi-bin/ledger?{query} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    Ok(body.to_owned())
}
