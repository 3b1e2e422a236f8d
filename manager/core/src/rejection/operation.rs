//! Why an operation cannot begin. Nodes are given by the names that users know.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum OperationError {
    #[error("volume {0} is not pinned; choose its data with `muster volume adopt {0}`")]
    NotPinned(String),
    #[error("volume {0} has no data yet; start a task with it first")]
    NoData(String),
    /// Has the description of a volume's obstacle.
    #[error("{0}")]
    Obstructed(String),
    #[error(
        "a {operation} of volume {name} is in progress; wait for it, or stop it with \
         `muster volume cancel {name}`"
    )]
    Busy { name: String, operation: String },
    #[error("volume {name} is on node {node} already; choose another node")]
    AlreadyThere { name: String, node: String },
    #[error(
        "task {task} uses a volume {name} of its own node, which cannot follow; remove that mount \
         first"
    )]
    UsedPerNode { name: String, task: String },
    #[error(
        "node {0} is drained, so a stopped task could not start there again; move its volumes \
         with `muster node update --availability drain {0}`, or make it active"
    )]
    Drained(String),
    #[error(
        "no node can take volume {name}: {reasons}; add a node, make room or change the \
         constraints"
    )]
    NoTarget { name: String, reasons: String },
    #[error("volume {name} cannot go there, because {reason}; change that, or choose another node")]
    Unsuitable { name: String, reason: String },
    #[error("there is no backup store {0}; add it with `muster backup-store add STORE URL`")]
    NoStore(String),
    #[error(
        "a backup store named {0} exists already; choose another name, or change it with \
         `muster backup-store update {0}`"
    )]
    StoreExists(String),
    #[error("backup store {store} is used by {user}; remove that first")]
    StoreInUse { store: String, user: String },
    #[error(
        "store {store} has the latest backup of volume {volume}; run `muster volume backup {volume}` first"
    )]
    StoreHasLatest { store: String, volume: String },
    #[error("secret {secret} has the credentials of backup store {store}; remove the store first")]
    CredentialsInUse { secret: String, store: String },
    #[error("the cluster has {0} backup stores, which is the limit; remove one first")]
    TooManyStores(usize),
    #[error("{0} moves, backups and restores are in progress, which is the limit; try again later")]
    TooMany(usize),
    #[error("the operation has changed meanwhile; try again")]
    Stale,
    #[error(
        "backup store {0} is read-only; choose another with --store, or run \
         `muster backup-store update --read-only=false {0}`"
    )]
    ReadOnly(String),
    #[error(
        "the labels of service {service} set the backups of volume {name}; change them there, or \
         in its Compose file"
    )]
    SetByLabels { name: String, service: String },
}
