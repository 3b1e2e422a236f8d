//! The released format of `history.jsonl`, which the presets write and `check` reads. The file has one JSON object a
//! line, in order, and each is written before anyone acts on the event.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read},
};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::model::{Env, Write, WriteError};

pub(crate) const FILE: &str = "history.jsonl";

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
        fault: ManagerFault,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ManagerFault {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// Disconnected from the network, then connected again.
    Cut,
    /// Receives nothing from the other managers, which still receive its messages.
    Deaf,
    /// The other managers receive nothing from it, but it still receives their messages.
    Mute,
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
    fn a_damaged_line_is_named() {
        let error = read(&b"{\"event\":\"ok\",\"call\":1}\n{\"event\":\"o"[..])
            .expect_err("the second line is cut");
        assert!(error.to_string().contains("line 2"), "{error}");
    }
}
