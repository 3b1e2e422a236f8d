//! The disruption budget of a service, which limits how many of its slots are unavailable at the same time.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::task::Slot;

/// The disruption budget of a service does not allow a stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetExceeded {
    pub service: String,
    pub max: u32,
    /// The number of slots that would be unavailable after the stop. It leaves out those whose nodes have yet to
    /// report, so it is within `max` if only they are in the way.
    pub needed: u32,
    /// The first slot that is unavailable already. `None` if the stop alone exceeds the budget.
    pub unavailable: Option<Slot>,
}

impl fmt::Display for BudgetExceeded {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            service,
            max,
            needed,
            unavailable,
        } = self;
        match unavailable {
            Some(slot) if needed <= max => {
                return write!(
                    out,
                    "the node of {service}.{slot} has yet to report its tasks"
                );
            }
            Some(slot) => write!(
                out,
                "{service}.{slot} is not ready, and max_unavailable is {max}; wait for it, or"
            )?,
            None => write!(
                out,
                "{needed} tasks of {service} would stop together, and max_unavailable is {max};"
            )?,
        }
        write!(
            out,
            " allow more with `muster service update --max-unavailable {needed} {service}`, or \
             x-muster.max_unavailable in the Compose file, if the service may go offline"
        )
    }
}
