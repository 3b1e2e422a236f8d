//! Information from managers about the cluster that must outlast the daemon, such as the addresses
//! of the managers and the incarnation, which shows how recent a manager is.

use std::collections::BTreeSet;

use muster_types::{id::NodeId, node::NodeOrders};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::store::kept::PersistedValue;

/// The information as stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredManagers {
    /// Addresses as `host:port`.
    pub(crate) managers: Vec<String>,
    /// Highest incarnation that a manager has named. A manager that names a lower one was left
    /// behind by a recovery of the cluster.
    pub(crate) incarnation: u64,
    /// Nodes that were removed from the cluster. This node accepts nothing from them, whatever
    /// certificates they have.
    #[serde(default)]
    pub(crate) removed: Vec<NodeId>,
}

#[derive(Debug)]
pub(crate) struct KnownManagers {
    pub(crate) known: PersistedValue<StoredManagers>,
    /// `None` until a manager has spoken to this agent.
    pub(crate) orders: watch::Sender<Option<NodeOrders>>,
    /// Same value as in `known`.
    pub(crate) managers: watch::Sender<Vec<String>>,
    pub(crate) removed: watch::Sender<BTreeSet<NodeId>>,
    pub(crate) calls: ManagerHints,
    /// The address of the host of which this one is a clone, once a manager has found that.
    pub(crate) original: watch::Sender<Option<String>>,
}

impl KnownManagers {
    pub(crate) fn new(known: PersistedValue<StoredManagers>) -> Self {
        let StoredManagers {
            managers, removed, ..
        } = known.get();
        Self {
            orders: watch::Sender::new(None),
            managers: watch::Sender::new(managers),
            removed: watch::Sender::new(removed.into_iter().collect()),
            calls: ManagerHints::new(known.clone()),
            original: watch::Sender::new(None),
            known,
        }
    }
}

/// Addresses that a manager without a session named when it called at this node's port. Everybody
/// with a manager's certificate can call, so a call only adds managers to try.
#[derive(Clone, Debug)]
pub(crate) struct ManagerHints {
    known: PersistedValue<StoredManagers>,
    /// `None` while there is a session. Calls are then ignored.
    named: watch::Sender<Option<Vec<String>>>,
}

/// Error for a manager that a recovery of the cluster has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the manager that called belongs to incarnation {called} of the cluster, but this node has seen {known}; run \
     `muster leave --force` on the manager's host and join it again"
)]
pub struct LeftBehind {
    known: u64,
    called: u64,
}

impl ManagerHints {
    fn new(known: PersistedValue<StoredManagers>) -> Self {
        Self {
            known,
            named: watch::Sender::new(None),
        }
    }

    pub(crate) fn take(&self, incarnation: u64, managers: Vec<String>) -> Result<(), LeftBehind> {
        let known = self.known.get().incarnation;
        if incarnation < known {
            return Err(LeftBehind {
                known,
                called: incarnation,
            });
        }
        self.named.send_if_modified(|named| {
            let is_news = named.as_ref().is_some_and(|named| *named != managers);
            if is_news {
                *named = Some(managers);
            }
            is_news
        });
        Ok(())
    }

    /// Begins to accept calls, because there is no session. The receiver wakes when a call brings
    /// news.
    pub(super) fn begin(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.named.send_replace(Some(Vec::new()));
        self.named.subscribe()
    }

    pub(super) fn close(&self) {
        self.named.send_replace(None);
    }

    fn named(&self) -> Vec<String> {
        self.named.borrow().clone().unwrap_or_default()
    }
}

impl KnownManagers {
    /// Returns addresses from a call and from the last session alternately so that neither group
    /// keeps the other from being tried.
    pub(super) fn managers(&self) -> Vec<String> {
        let mut called = self.calls.named().into_iter();
        let mut known = self.known.get().managers.into_iter();
        let mut managers = Vec::new();
        loop {
            let turn = [called.next(), known.next()];
            if turn == [None, None] {
                return managers;
            }
            managers.extend(turn.into_iter().flatten());
        }
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.known.get().incarnation
    }

    pub(super) fn meet(&self, incarnation: u64) {
        self.known.set(StoredManagers {
            incarnation,
            ..self.known.get()
        });
    }

    pub(super) fn ordered(&self, orders: NodeOrders) {
        // An empty list must be wrong, because its sender is a manager itself.
        if !orders.managers.is_empty() {
            self.known.set(StoredManagers {
                managers: orders.managers.clone(),
                ..self.known.get()
            });
            replace(&self.managers, orders.managers.clone());
        }
        self.known.set(StoredManagers {
            removed: orders.removed.clone(),
            ..self.known.get()
        });
        replace(&self.removed, orders.removed.iter().copied().collect());
        replace(&self.orders, Some(orders));
    }
}

/// Wakes the receivers only if the value has changed.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|held| {
        let changed = *held != value;
        *held = value;
        changed
    });
}
