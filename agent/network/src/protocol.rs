//! Messages between the daemon and its network process, over a Unix socket.
//!
//! Both directions are level-triggered: each message has the whole state of its sender.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_types::id::{NetworkId, TaskId};
use serde::{Deserialize, Serialize};

use crate::view::View;

/// Maximum number of repairs in a message. One check of the host rarely finds more.
const REPAIRS_MAX: usize = 16;

/// Request from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DaemonRequest {
    /// Acts on this view until the next one. `number` grows with every view and every request to
    /// check the host again.
    Follow { number: u64, view: Arc<View> },
    /// Exits and leaves everything as it is, because another process has taken over.
    #[serde(rename = "End")]
    Exit,
}

/// State of the node's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Identifies the executable of the process.
    pub(crate) program: String,
    /// Number of the last view that was carried out.
    pub number: u64,
    /// Networks that containers can be attached to.
    pub ready: BTreeSet<NetworkId>,
    /// Reasons why networks do not work completely, each with the next step.
    pub problems: BTreeMap<NetworkId, String>,
    /// Reasons why names or traffic between hosts fail, each with the next step.
    pub other_problems: Vec<String>,
    /// Those of the other problems that are caused by this host's settings.
    pub host_problems: Vec<String>,
    /// Number of connections that hold up each leaving task.
    pub connections: BTreeMap<TaskId, usize>,
    /// Leaving tasks that get no new connections, and whose address carries none for other tasks.
    #[serde(default)]
    pub out_of_rotation: BTreeSet<TaskId>,
    pub(crate) repairs: Repairs,
}

/// The latest things that the process has repaired, for the daemon's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repairs {
    /// Number of all repairs since the process began.
    count: usize,
    /// Sentences about the last ones.
    latest: VecDeque<String>,
}

impl Repairs {
    pub(crate) fn note(&mut self, sentences: Vec<String>) {
        for sentence in sentences {
            tracing::info!("repaired: {sentence}");
            self.count += 1;
            self.latest.push_back(sentence);
            if self.latest.len() > REPAIRS_MAX {
                self.latest.pop_front();
            }
        }
    }

    /// Returns the sentences that an earlier state of the same process lacks.
    pub(crate) fn since(&self, earlier: &Self) -> impl Iterator<Item = &String> {
        let new = self.count.saturating_sub(earlier.count);
        self.latest
            .iter()
            .skip(self.latest.len().saturating_sub(new))
    }
}

/// The part of [`Status`] that processes of all versions report.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct BriefStatus {
    pub(crate) program: String,
    /// Zero until the process has carried out a view.
    pub(crate) number: u64,
}

pub(crate) fn socket(dir: &Path) -> PathBuf {
    dir.join("network.sock")
}

/// Socket that takes the connections of other nodes.
pub(crate) fn peers_socket(dir: &Path) -> PathBuf {
    dir.join("network-peers.sock")
}
