//! Reduces the events of a run to one hash. Two runs that did the same have the same hash.

use std::{
    fmt,
    hash::{DefaultHasher, Hasher},
    sync::{Arc, Mutex, MutexGuard},
};

use muster_types::lock::MutexExt;
use tokio::time::Instant;

/// Selects the lines that are also printed as they happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verbosity {
    Nothing,
    /// Decisions and findings, without the messages.
    Events,
    Everything,
}

#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    began: Instant,
    print: Verbosity,
    hasher: DefaultHasher,
    lines: u64,
}

impl Trace {
    #[must_use]
    pub fn new(print: Verbosity) -> Self {
        let inner = Inner {
            began: Instant::now(),
            print,
            hasher: DefaultHasher::new(),
            lines: 0,
        };
        Self(Arc::new(Mutex::new(inner)))
    }

    pub fn event(&self, line: fmt::Arguments<'_>) {
        self.note(line, Verbosity::Events);
    }

    /// Records a message on its way or another of the thousands of small events.
    pub fn detail(&self, line: fmt::Arguments<'_>) {
        self.note(line, Verbosity::Everything);
    }

    fn note(&self, line: fmt::Arguments<'_>, from: Verbosity) {
        let mut inner = self.inner();
        let line = format!("{:>10.3} {line}", inner.began.elapsed().as_secs_f64());
        let printed = match inner.print {
            Verbosity::Nothing => false,
            Verbosity::Events => from == Verbosity::Events,
            Verbosity::Everything => true,
        };
        if printed {
            println!("{line}");
        }
        inner.hasher.write(line.as_bytes());
        inner.lines += 1;
    }

    /// Returns the hash of all lines so far, and their number.
    #[must_use]
    pub fn hash(&self) -> (u64, u64) {
        let inner = self.inner();
        (inner.hasher.finish(), inner.lines)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.locked()
    }
}
