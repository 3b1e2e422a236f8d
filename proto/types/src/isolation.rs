//! Handling of tasks on a node that cannot reach the managers.
//!
//! A task that keeps running may run beside the replacement that the managers start on another
//! node. A task that stops never does: the agent stops it some time after its lease has expired,
//! and the managers start the replacement only after that must have happened.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnIsolation {
    /// The task keeps running. A broken network stops no tasks.
    #[default]
    Keep,
    /// At most one task of the slot runs in the whole cluster. The task stops when the node's lease
    /// and [`ISOLATION_SLACK`] are over. Both count from the time at which the last acknowledged
    /// heartbeat was sent.
    Stop,
}

/// Time by which an agent lets such tasks run longer than its lease. Managers wait for it as well.
///
/// The slack keeps network cuts that are shorter than a lease from restarting tasks. The time
/// between the last response before a cut and the first one after it is longer than the cut
/// itself: by up to a heartbeat interval and the response's travel time, and by one second in which
/// the kernel does not repeat its lookup of the other host (ARP).
pub const ISOLATION_SLACK: Duration = Duration::from_secs(1);

/// Time that managers wait beyond the lease and the stop grace period. It consists of the agent's
/// slack, and of 2 s for the kill itself and for clocks that run at different speeds.
pub const ISOLATION_MARGIN: Duration = ISOLATION_SLACK.saturating_add(Duration::from_secs(2));

/// Formats the value as flags accept it.
impl fmt::Display for OnIsolation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            OnIsolation::Keep => "keep",
            OnIsolation::Stop => "stop",
        })
    }
}
