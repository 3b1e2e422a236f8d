//! Problems that users can solve, as sentences.

use std::{collections::BTreeMap, sync::Mutex};

use muster_types::{
    id::{NetworkId, NodeId},
    lock::MutexExt,
};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemSource {
    Device(NetworkId),
    Peer(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Problems {
    open: Mutex<BTreeMap<ProblemSource, String>>,
    sentences: watch::Sender<Vec<String>>,
}

impl Problems {
    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<String>> {
        self.sentences.subscribe()
    }

    pub(super) fn report(&self, subject: ProblemSource, sentence: String) {
        self.change(|open| {
            open.insert(subject, sentence);
        });
    }

    pub(super) fn solve(&self, subject: ProblemSource) {
        self.change(|open| {
            open.remove(&subject);
        });
    }

    /// Forgets the problems of subjects that do not exist any more.
    pub(super) fn retain(&self, exists: impl Fn(ProblemSource) -> bool) {
        self.change(|open| open.retain(|subject, _| exists(*subject)));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<ProblemSource, String>)) {
        let mut open = self.open.locked();
        change(&mut open);
        let sentences: Vec<String> = open.values().cloned().collect();
        self.sentences.send_if_modified(|current| {
            let is_new = *current != sentences;
            *current = sentences;
            is_new
        });
    }
}
