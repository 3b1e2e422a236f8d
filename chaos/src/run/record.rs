//! What the clients and observers of a run have seen. Times are seconds since its start.

use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    io::Write,
    path::Path,
    sync::{Mutex, MutexGuard},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};

use super::clients::requests::Entry;
use crate::{
    history::{self, Event},
    lab::{HOSTS, lock},
};

/// Violations of one invariant that are kept. One cause can fail thousands of requests.
const VIOLATIONS_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invariant {
    Durability,
    Linearizability,
    History,
    SingleWriter,
    Generation,
    ExactlyOnce,
    Availability,
    Convergence,
    Reporting,
    Prediction,
    Observation,
    Identity,
    NextStep,
    Leftovers,
    NoPanic,
    FlatUsage,
    Coverage,
    Completion,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Durability => "durability",
            Self::Linearizability => "linearizability",
            Self::History => "history",
            Self::SingleWriter => "single-writer",
            Self::Generation => "generation",
            Self::ExactlyOnce => "exactly-once",
            Self::Availability => "availability",
            Self::Convergence => "convergence",
            Self::Reporting => "reporting",
            Self::Prediction => "prediction",
            Self::Observation => "observation",
            Self::Identity => "identity",
            Self::NextStep => "next-step",
            Self::Leftovers => "leftovers",
            Self::NoPanic => "no-panic",
            Self::FlatUsage => "flat-usage",
            Self::Coverage => "coverage",
            Self::Completion => "completion",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpanKind {
    Fault,
    /// From the undo of the faults until the cluster has converged.
    Recovery,
    /// From the undo of the faults until each manager of a preset responds.
    Restart,
    /// An operation without faults, until the cluster has converged.
    Planned,
    /// An operation during faults.
    Disturbed,
}

#[derive(Clone, Debug)]
pub(super) struct Span {
    pub kind: SpanKind,
    pub name: &'static str,
    pub host: Option<usize>,
    pub began: f64,
    pub ended: f64,
}

impl Span {
    pub(super) fn overlaps(&self, from: f64, to: f64) -> bool {
        self.began <= to && from <= self.ended
    }
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub entry: Entry,
    pub host: usize,
    pub began: f64,
    pub seconds: f64,
    pub error: Option<String>,
}

/// A call of the API on the register, whose values are unique.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub began: f64,
    pub ended: f64,
    pub effect: CallEffect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum CallEffect {
    Read(u64),
    /// `applied` is `None` if the response was lost.
    Swap {
        from: u64,
        to: u64,
        applied: Option<bool>,
    },
}

/// One start of a job's command.
#[derive(Clone, Debug)]
pub(super) struct Execution {
    pub at: f64,
    pub job: String,
    pub slot: String,
    pub task: String,
    pub host: usize,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// Unix time of the start.
    pub origin: f64,
    pub spans: Vec<Span>,
    pub requests: Vec<Request>,
    /// Start of the request that each client waits for.
    pub in_flight: BTreeMap<(Entry, usize), f64>,
    pub calls: Vec<Call>,
    /// Acknowledged rows.
    pub rows: Vec<u64>,
    /// Start and error of each write that was not acknowledged.
    pub failed_writes: Vec<(f64, String)>,
    /// Number of rows that were acknowledged when the last backup began.
    pub backed_up: Option<usize>,
    /// By the random id that each execution draws.
    pub executions: BTreeMap<String, Execution>,
    /// Jobs that Muster has reported as complete.
    pub jobs: Vec<String>,
    /// Times at which the cluster had converged.
    pub converged: Vec<f64>,
    /// Start and end of each `muster status` that found no problem.
    pub all_is_well: Vec<(f64, f64)>,
    pub leaders: Vec<(f64, Option<usize>)>,
    pub tasks: Vec<(f64, [usize; HOSTS])>,
    /// Samples by resource, and by process or directory.
    pub usage: BTreeMap<Resource, BTreeMap<String, Vec<(f64, f64)>>>,
    pub violations: Vec<(Invariant, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Memory,
    Descriptors,
    Disk,
}

impl Resource {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Memory => "anonymous memory, MiB",
            Self::Descriptors => "descriptors",
            Self::Disk => "disk use, MiB",
        }
    }
}

impl Record {
    pub(super) fn spans(&self, kind: SpanKind) -> impl Iterator<Item = &Span> {
        self.spans.iter().filter(move |span| span.kind == kind)
    }

    pub(super) fn violations_of(&self, invariant: Invariant) -> impl Iterator<Item = &String> {
        let violations = self.violations.iter();
        violations.filter_map(move |(of, message)| (*of == invariant).then_some(message))
    }

    pub(super) fn summary(&self) -> String {
        let counts = |kind| {
            let mut counts = BTreeMap::<_, usize>::new();
            self.spans(kind)
                .for_each(|span| *counts.entry(span.name).or_default() += 1);
            let list: Vec<_> = counts
                .iter()
                .map(|(name, count)| format!("{name} {count}"))
                .collect();
            format!("{} ({})", self.spans(kind).count(), list.join(", "))
        };
        let failed = self
            .requests
            .iter()
            .filter(|request| request.error.is_some())
            .count();
        let recovery = self
            .spans(SpanKind::Recovery)
            .map(|span| span.ended - span.began)
            .fold(0.0, f64::max);
        let lines = [
            format!("faults: {}", counts(SpanKind::Fault)),
            format!("planned operations: {}", counts(SpanKind::Planned)),
            format!("operations during faults: {}", counts(SpanKind::Disturbed)),
            format!("requests: {} ({failed} failed)", self.requests.len()),
            format!("acknowledged rows: {}", self.rows.len()),
            format!("calls of the API: {}", self.calls.len()),
            format!("executions of jobs: {}", self.executions.len()),
            format!("longest recovery: {recovery:.1} s"),
        ];
        lines.join("\n") + "\n"
    }
}

#[derive(Debug)]
pub(super) struct Recorder {
    began: Instant,
    record: Mutex<Record>,
    files: Option<Mutex<RecordFiles>>,
    /// Also keeps repeated violations, and those beyond [`VIOLATIONS_MAX`].
    keeps_all_violations: bool,
}

#[derive(Debug)]
struct RecordFiles {
    history: File,
    progress: File,
}

impl Recorder {
    pub(super) fn new() -> Self {
        let origin = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs_f64();
        Self {
            began: Instant::now(),
            record: Mutex::new(Record {
                origin,
                ..Record::default()
            }),
            files: None,
            keeps_all_violations: false,
        }
    }

    /// Creates a recorder that keeps a history, and writes its progress to a file instead of the terminal.
    pub(super) fn in_files(dir: &Path) -> Result<Self> {
        let create = |name| {
            let path = dir.join(name);
            File::create_new(&path).with_context(|| format!("cannot create {}", path.display()))
        };
        let files = RecordFiles {
            history: create(history::FILE)?,
            progress: create("progress.log")?,
        };
        Ok(Self {
            files: Some(Mutex::new(files)),
            // The output of a preset has a line for each violation.
            keeps_all_violations: true,
            ..Self::new()
        })
    }

    /// Appends an event to the history.
    pub(super) fn event(&self, event: &Event) -> Result<()> {
        let line = serde_json::to_string(event)? + "\n";
        let files = self.files.as_ref().context("this run has no history")?;
        let written = lock(files).history.write_all(line.as_bytes());
        written.context("cannot write the history")
    }

    pub(super) fn now(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    /// Prints progress, with the time of day as in the daemons' logs.
    pub(super) fn print(&self, message: &str) {
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let line = format!("{} {:6.1} s  {message}\n", &time[11..21], self.now());
        match &self.files {
            // No check reads the progress.
            Some(files) => drop(lock(files).progress.write_all(line.as_bytes())),
            None => print!("{line}"),
        }
    }

    /// Records a span that is over now.
    pub(super) fn span(&self, kind: SpanKind, name: &'static str, host: Option<usize>, began: f64) {
        let ended = self.now();
        self.record().spans.push(Span {
            kind,
            name,
            host,
            began,
            ended,
        });
    }

    pub(super) fn violation(&self, invariant: Invariant, message: &str) {
        let mut record = self.record();
        let known: Vec<_> = record.violations_of(invariant).collect();
        let is_new = known.len() < VIOLATIONS_MAX && known.iter().all(|known| *known != message);
        if is_new || self.keeps_all_violations {
            self.print(&format!("violation of {invariant}: {message}"));
            record.violations.push((invariant, message.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::DaemonPhase, model};

    #[test]
    fn recorded_events_are_read_back_in_order() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let recorder = Recorder::in_files(dir.path()).expect("the directory is empty");
        let events = [
            Event::Invoke {
                call: 1,
                service: "w1".into(),
                write: model::Write::SetEnv {
                    key: "K".into(),
                    value: "1".into(),
                },
            },
            Event::Killed {
                round: 1,
                moment: DaemonPhase::Starting,
            },
        ];
        for event in &events {
            recorder.event(event).expect("written");
        }
        let file = File::open(dir.path().join(history::FILE)).expect("it is there");
        assert_eq!(history::read(file).expect("it is whole"), events);
        assert!(
            Recorder::in_files(dir.path()).is_err(),
            "a history is never overwritten"
        );
    }
}
