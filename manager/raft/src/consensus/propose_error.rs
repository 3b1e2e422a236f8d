//! Reasons for which a proposal or a read index fails, and the deadline of both.

use std::{sync::Arc, time::Duration};

/// Maximum time for a proposal or a read index from the call to the response, elections included.
pub const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    #[error("another manager leads ({leader}); send the request there")]
    NotLeader { leader: String },
    #[error(
        "the managers have no leader, so nothing can be read or changed; make sure that a \
         majority of them runs, then repeat the command"
    )]
    NoLeader,
    /// The change was not made.
    #[error(
        "the disk of the manager that has to write the change is nearly full, so it takes only \
         removals; make room on the host that `muster status` names, and the manager continues by itself"
    )]
    DiskFull,
    /// The change was not made.
    #[error("the manager has too many changes waiting; repeat in a moment")]
    Busy,
    /// The change was not made.
    #[error(
        "manager {manager} reads log entries up to format {reads} and this needs format {needs}; \
         upgrade muster there first"
    )]
    OlderManager {
        manager: String,
        reads: u16,
        needs: u16,
    },
    #[error("the change takes {bytes} bytes and may take at most {max}; make it smaller")]
    TooLarge { bytes: usize, max: usize },
    /// The change may still be made.
    #[error(
        "the managers did not confirm the change within {} s; check whether it was made before you repeat it",
        DEADLINE.as_secs()
    )]
    Unconfirmed,
    #[error("this manager is stopping; repeat the command once it runs again")]
    Stopping,
    #[error("this manager has stopped: {0}")]
    Failed(Arc<str>),
}
