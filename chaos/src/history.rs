//! History of a run as the clients saw it. The file has one JSON object a line, in order, and each
//! is written before anyone acts on the event.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead, BufReader, Read, Write as _},
    path::Path,
    sync::{Mutex, PoisonError},
};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::{
    fault::Fault,
    model::{Env, Write, WriteError},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// A client is about to send a write. Each service has only one client that ever writes to it.
    Invoke {
        call: u64,
        service: String,
        write: Write,
    },
    Ok {
        call: u64,
    },
    #[serde(rename = "refused")]
    Rejected {
        call: u64,
        rejection: WriteError,
        text: String,
    },
    /// The response was lost, so the write may have happened.
    Unknown {
        call: u64,
        text: String,
    },
    Killed {
        round: u32,
        moment: DaemonPhase,
    },
    /// A fault struck one of several managers.
    Struck {
        round: u32,
        /// Number of the manager, from 1.
        manager: usize,
        fault: Fault,
    },
    /// Applied index and state digest of each manager, read while no client writes.
    Compared {
        managers: Vec<Progress>,
    },
    /// All services, read while no client writes.
    Observed {
        services: BTreeMap<String, Env>,
    },
}

/// Applied index and digest of one manager's copy of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub applied: u64,
    pub digest: String,
}

/// The daemon's activity when it was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DaemonPhase {
    Serving,
    Starting,
}

/// Writes the history. The clients share it, and the order of the file is the order of the history.
#[derive(Debug)]
pub(crate) struct Recorder {
    file: Mutex<HistoryFile>,
}

#[derive(Debug)]
struct HistoryFile {
    file: File,
    calls: u64,
}

impl Recorder {
    pub(crate) fn create(path: &Path) -> anyhow::Result<Self> {
        let file =
            File::create_new(path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self {
            file: Mutex::new(HistoryFile { file, calls: 0 }),
        })
    }

    /// Records a call and returns its number, by which the response refers to it.
    pub(crate) fn invoke(&self, service: &str, write: &Write) -> anyhow::Result<u64> {
        let mut open = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        open.calls += 1;
        let call = open.calls;
        open.append(&Event::Invoke {
            call,
            service: service.to_owned(),
            write: write.clone(),
        })?;
        Ok(call)
    }

    pub(crate) fn record(&self, event: &Event) -> anyhow::Result<()> {
        self.file
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .append(event)
    }
}

impl HistoryFile {
    fn append(&mut self, event: &Event) -> anyhow::Result<()> {
        let mut line = serde_json::to_vec(event)?;
        line.push(b'\n');
        self.file
            .write_all(&line)
            .context("cannot write the history")
    }
}

pub(crate) fn read(from: impl Read) -> anyhow::Result<Vec<Event>> {
    let lines = BufReader::new(from).lines().enumerate();
    lines
        .map(|(at, line)| {
            serde_json::from_str(&line?)
                .with_context(|| format!("line {} of the history is not an event", at + 1))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_events_are_read_back_in_order() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("history.jsonl");
        let recorder = Recorder::create(&path).expect("the directory is empty");
        let write = Write::SetEnv {
            key: "K".into(),
            value: "1".into(),
        };
        let call = recorder.invoke("w1", &write).expect("written");
        let killed = Event::Killed {
            round: 1,
            moment: DaemonPhase::Starting,
        };
        recorder.record(&killed).expect("written");
        let events = read(File::open(&path).expect("it is there")).expect("it is whole");
        assert_eq!(
            events,
            [
                Event::Invoke {
                    call,
                    service: "w1".into(),
                    write
                },
                killed
            ]
        );
        assert!(
            Recorder::create(&path).is_err(),
            "a history is never overwritten"
        );
    }

    #[test]
    fn a_damaged_line_is_named() {
        let error = read(&b"{\"event\":\"ok\",\"call\":1}\n{\"event\":\"o"[..])
            .expect_err("the second line is cut");
        assert!(error.to_string().contains("line 2"), "{error}");
    }
}
