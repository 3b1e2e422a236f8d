//! Judges whether a change has reached its goal, is in progress, or is stuck, and why.
//!
//! The API streams these judgements so that every client gives the same result. Each judge keeps
//! what it has to remember from one check of the state to the next, such as since when no node
//! accepts a task. Times are passed in.

mod job;
mod moves;
mod service;
pub(crate) mod slots;
mod summary;
pub(crate) mod task;

use std::{collections::BTreeSet, time::Duration};

use muster_types::id::NodeId;

pub use job::{JobCounts, job_counts};
pub use moves::MovesJudge;
pub use service::{ServiceJudge, ServiceView};
pub use slots::global_slots;
pub use summary::{ServiceSummary, summary};

/// Nodes whose lease has expired. It is unknown whether their tasks still run.
pub type Down = BTreeSet<NodeId>;

/// Time after which a task without a node is an error. Nodes often reconnect or free resources
/// within this time.
pub const BLOCKED_MAX: Duration = Duration::from_secs(10);
/// Number of failures in a row that is an error. The first failure may be chance.
pub const FAILURES_MAX: u32 = 3;
/// Time after which a failed slot counts as given up. If a replacement follows at all, it does so
/// within milliseconds, or the failed task says that it waits.
pub(crate) const GIVEN_UP_AFTER: Duration = Duration::from_secs(3);

/// Returns how long the condition has held, or `None` if it does not hold.
pub(crate) fn held(
    since: &mut Option<Duration>,
    holds: bool,
    elapsed: Duration,
) -> Option<Duration> {
    *since = holds.then(|| since.unwrap_or(elapsed));
    since.map(|since| elapsed.saturating_sub(since))
}
