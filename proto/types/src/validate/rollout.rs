//! Settings of updates and rollbacks.

use super::{Result, SERVICE_WAIT_MAX, ValidationError, at_most};
use crate::{
    rollout::{UpdateConfig, UpdateOrder},
    service::REPLICAS_MAX,
};

/// `kind` is `update` or `rollback`.
pub(super) fn check(kind: &str, config: &UpdateConfig, stops_in_isolation: bool) -> Result {
    if config.order == UpdateOrder::StartFirst && stops_in_isolation {
        return Err(ValidationError::new(
            format!("{kind}.order"),
            format!(
                "the {kind} order start-first runs two tasks of a slot at once, but a service that stops in \
                 isolation may have only one"
            ),
            "use the order auto or stop-first, or add the label muster.on_isolation=keep",
        ));
    }
    if config.parallelism > REPLICAS_MAX {
        return Err(ValidationError::new(
            format!("{kind}.parallelism"),
            format!(
                "the {kind} parallelism of {} is above the maximum number of replicas",
                config.parallelism
            ),
            "use 0 to replace all at once",
        ));
    }
    if kind == "rollback" && config.canary > 0 {
        return Err(ValidationError::new(
            "rollback.canary",
            "a rollback cannot have canaries, because it returns to a version that is known to work",
            "leave them out",
        ));
    }
    if config.canary > REPLICAS_MAX {
        return Err(ValidationError::new(
            format!("{kind}.canary"),
            format!(
                "{} canaries are more than the maximum number of replicas",
                config.canary
            ),
            "use one or a few",
        ));
    }
    // Rejects NaN, too.
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        return Err(ValidationError::new(
            format!("{kind}.max_failure_ratio"),
            format!(
                "the {kind} failure ratio {} is not from 0 to 1",
                config.max_failure_ratio
            ),
            "use a share of the tasks, like 0.2",
        ));
    }
    let at_most = |name: &str, what: &str, duration| {
        at_most(
            &format!("{kind}.{name}"),
            &format!("{kind} {what}"),
            duration,
            SERVICE_WAIT_MAX,
        )
    };
    at_most("delay_ms", "delay", config.delay)?;
    at_most("monitor_ms", "monitor", config.monitor)?;
    at_most(
        "progress_deadline_ms",
        "progress deadline",
        config.progress_deadline,
    )
}
