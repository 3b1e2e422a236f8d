//! The cluster's settings.

use std::time::Duration;

use super::{Result, ValidationError, networks};
use crate::{cluster::ClusterSpec, resources::PIDS_MAX, show, standby::StandbySettings};

/// With a shorter interval, heartbeats of a busy host would be late for irrelevant reasons.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);
const HEARTBEAT_MAX: Duration = Duration::from_secs(60);
/// A node that is away for longer will not return.
const LEASE_MAX: Duration = Duration::from_secs(3_600);
/// The loss of a single heartbeat has no consequences.
const LEASE_HEARTBEATS_MIN: u32 = 2;
/// Minimum memory limit that a container engine accepts.
const MEMORY_BYTES_MIN: u64 = 6 << 20;
/// Enough for an init and one or two processes.
const PIDS_MIN: u64 = 8;
/// Nodes renew their certificate after half of this time, which leaves time for a second and a
/// third attempt.
const VALIDITY_MIN: Duration = Duration::from_secs(10);
/// Half of the root's validity.
const VALIDITY_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// Returns the first rule that the settings break.
pub fn cluster_spec(spec: &ClusterSpec) -> Result {
    if spec.task_history_limit > ClusterSpec::TASK_HISTORY_MAX {
        return Err(ValidationError::new(
            "task_history_limit",
            format!(
                "a history of {} tasks per slot is too long",
                spec.task_history_limit
            ),
            format!("use {} at most", ClusterSpec::TASK_HISTORY_MAX),
        ));
    }
    between(
        "heartbeat_ms",
        "heartbeat",
        spec.heartbeat,
        HEARTBEAT_MIN,
        HEARTBEAT_MAX,
    )?;
    let shortest = spec.heartbeat * LEASE_HEARTBEATS_MIN;
    if spec.lease < shortest {
        return Err(ValidationError::new(
            "lease_ms",
            format!(
                "a lease of {} does not outlast {LEASE_HEARTBEATS_MIN} heartbeats of {}",
                show::duration(spec.lease),
                show::duration(spec.heartbeat)
            ),
            format!(
                "use a lease of {} at least, or a shorter heartbeat",
                show::duration(shortest)
            ),
        ));
    }
    between("lease_ms", "lease", spec.lease, shortest, LEASE_MAX)?;
    between(
        "keep_for_ms",
        "keep-for time",
        spec.keep_for,
        Duration::ZERO,
        LEASE_MAX,
    )?;
    between(
        "certificate_validity_ms",
        "certificates' validity",
        spec.certificate_validity,
        VALIDITY_MIN,
        VALIDITY_MAX,
    )?;
    let memory = spec.default_memory_limit_bytes;
    if memory != 0 && memory < MEMORY_BYTES_MIN {
        return Err(ValidationError::new(
            "default_memory_limit_bytes",
            format!(
                "a default memory limit of {} is too small to run anything",
                show::bytes(memory)
            ),
            format!(
                "use {} at least, or 0 for none",
                show::bytes(MEMORY_BYTES_MIN)
            ),
        ));
    }
    let pids = spec.default_pids_limit;
    if pids != 0 && !(PIDS_MIN..=PIDS_MAX).contains(&pids) {
        return Err(ValidationError::new(
            "default_pids_limit",
            format!("a default limit of {pids} processes cannot be set"),
            format!("use {PIDS_MIN} to {PIDS_MAX}, or 0 for none"),
        ));
    }
    if let Some(max_loss) = spec.standby_max_loss {
        between(
            "standby_max_loss_ms",
            "standby's max_loss",
            max_loss,
            StandbySettings::default().max_loss_min(),
            StandbySettings::DURATION_MAX,
        )?;
    }
    networks::address_pool(spec.address_pool)
}

fn between(field: &str, what: &str, found: Duration, min: Duration, max: Duration) -> Result {
    if (min..=max).contains(&found) {
        return Ok(());
    }
    let wrong = if found < min { "short" } else { "long" };
    Err(ValidationError::new(
        field,
        format!("the {what} of {} is too {wrong}", show::duration(found)),
        format!("use {} to {}", show::duration(min), show::duration(max)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Subnet;

    fn rejected(change: impl FnOnce(&mut ClusterSpec)) -> String {
        let mut spec = ClusterSpec::default();
        change(&mut spec);
        cluster_spec(&spec).expect_err("rejected").text
    }

    #[test]
    fn settings_that_cannot_work_are_rejected() {
        assert_eq!(cluster_spec(&ClusterSpec::default()), Ok(()));
        let ms = Duration::from_millis;
        let fast = ClusterSpec {
            heartbeat: ms(100),
            lease: ms(200),
            certificate_validity: ms(10_000),
            default_memory_limit_bytes: 0,
            default_pids_limit: 0,
            ..ClusterSpec::default()
        };
        assert_eq!(cluster_spec(&fast), Ok(()));
        assert!(
            rejected(|spec| spec.heartbeat = ms(99))
                .contains("heartbeat of 99ms is too short; use 100ms to")
        );
        assert!(rejected(|spec| spec.heartbeat = ms(61_000)).contains("is too long"));
        assert!(
            rejected(|spec| spec.lease = ms(1_999))
                .contains("use a lease of 2s at least, or a shorter")
        );
        assert!(
            rejected(|spec| spec.lease = Duration::ZERO)
                .contains("a lease of 0s does not outlast 2 heartbeats of 1s")
        );
        assert!(
            rejected(|spec| spec.heartbeat = ms(2_000))
                .contains("2 heartbeats of 2s; use a lease of 4s at least")
        );
        assert!(rejected(|spec| spec.lease = Duration::MAX).contains("is too long"));
        assert!(
            rejected(|spec| spec.certificate_validity = ms(9_999))
                .contains("too short; use 10s to")
        );
        assert!(rejected(|spec| spec.keep_for = LEASE_MAX * 2).contains("keep-for time of 2h"));
        assert!(rejected(|spec| spec.task_history_limit = 101).contains("use 100 at most"));
        assert!(rejected(|spec| spec.default_memory_limit_bytes = 1).contains("or 0 for none"));
        assert!(rejected(|spec| spec.default_pids_limit = 7).contains("or 0 for none"));
        assert!(rejected(|spec| spec.address_pool.prefix = 9).contains("use 10 to 30"));
        assert!(rejected(|spec| spec.address_pool.prefix = 31).contains("use 10 to 30"));
        assert!(
            rejected(|spec| spec.address_pool.range = Subnet::around([224, 0, 0, 0].into(), 10))
                .contains("special meaning")
        );
    }
}
