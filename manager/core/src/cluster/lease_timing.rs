//! Lease timing: heartbeat interval and lease. The settings contain the maximum heartbeat interval
//! and the lease. A lease has at least ten heartbeats. Both are stretched if the cluster has so
//! many nodes that their heartbeats alone would keep the leader busy.
//!
//! Every session begins with this timing and closes when it changes. The leader never grants less
//! than an agent may rely on: after a change, the longer lease counts until the agent has begun a
//! session under the new timing.

use std::time::Duration;

use muster_types::{
    cluster::{ClusterSpec, FormerLease},
    time::Timestamp,
};

use crate::migrate::replay;
use crate::state::State;

/// Heartbeats that take about a third of a leader's core. The rest is for plans and reports. Replicated leases depend
/// on this number, so a change needs a new log format.
const HEARTBEATS_PER_SECOND_MAX: u32 = 1_000;
/// Minimum number of heartbeats in a lease. A lease counts from the last heartbeat that was
/// acknowledged. A node therefore survives network failures up to its lease minus the time since that
/// heartbeat.
const HEARTBEATS_IN_A_LEASE: u32 = 10;
/// Minimum heartbeat interval. No cluster has a lease so short that this is more than a tenth of
/// it.
const PERIOD_MIN: Duration = Duration::from_millis(50);
/// Extra time for which a former, longer lease counts after a change. It is generous, because
/// managers' clocks differ. It affects only the first lease after a leader change and the wait for
/// tasks of removed nodes.
const FORMER_LEASE_SLACK: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTiming {
    /// Heartbeat interval that agents are instructed to use.
    pub heartbeat: Duration,
    pub lease: Duration,
}

impl LeaseTiming {
    #[must_use]
    pub fn of(state: &State) -> Self {
        let nodes = u32::try_from(state.nodes.len()).unwrap_or(u32::MAX);
        let rate_max = replay::former_heartbeat_limit(state).unwrap_or(HEARTBEATS_PER_SECOND_MAX);
        match state.cluster() {
            Some(cluster) => Self::stretched(&cluster.spec, nodes, rate_max),
            None => Self::stretched(&ClusterSpec::default(), nodes, rate_max),
        }
    }

    /// Returns the timing for this number of nodes. Both values are doubled until the nodes send at
    /// most `rate_max` heartbeats a second. The steps are coarse, because each one closes all sessions
    /// once.
    fn stretched(spec: &ClusterSpec, nodes: u32, rate_max: u32) -> Self {
        let mut heartbeat = spec
            .heartbeat
            .min(spec.lease / HEARTBEATS_IN_A_LEASE)
            .max(PERIOD_MIN);
        let mut lease = spec.lease;
        while Duration::from_secs(nodes.into()) > heartbeat.saturating_mul(rate_max) {
            heartbeat = heartbeat.saturating_mul(2);
            lease = lease.saturating_mul(2);
        }
        Self { heartbeat, lease }
    }
}

/// Returns the longest lease that an agent may rely on while it cannot reach the managers.
#[must_use]
pub fn longest_lease(state: &State, now: Timestamp) -> Duration {
    let former = state
        .cluster()
        .and_then(|cluster| cluster.former_lease.as_ref());
    let counts = former.filter(|former| {
        now.since(former.changed_at) < former.lease.saturating_add(FORMER_LEASE_SLACK)
    });
    LeaseTiming::of(state)
        .lease
        .max(counts.map(|former| former.lease).unwrap_or_default())
}

/// Returns the lease to remember after a change of the timing `before`, or None if the lease did not
/// become shorter.
pub(crate) fn former_lease(
    state: &State,
    before: LeaseTiming,
    now: Timestamp,
) -> Option<FormerLease> {
    let is_shorter = LeaseTiming::of(state).lease < before.lease;
    is_shorter.then(|| FormerLease {
        lease: before.lease.max(longest_lease(state, now)),
        changed_at: now,
    })
}

/// Returns how long after its lease a node can return and keep its tasks.
pub(crate) fn keep_for(state: &State) -> Duration {
    state
        .cluster()
        .map_or(ClusterSpec::KEEP_FOR, |cluster| cluster.spec.keep_for)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn stretched(heartbeat: Duration, lease: Duration, nodes: u32) -> (Duration, Duration) {
        let spec = ClusterSpec {
            heartbeat,
            lease,
            ..ClusterSpec::default()
        };
        let LeaseTiming { heartbeat, lease } =
            LeaseTiming::stretched(&spec, nodes, HEARTBEATS_PER_SECOND_MAX);
        (heartbeat, lease)
    }

    #[test]
    fn a_lease_has_ten_heartbeats_or_more() {
        assert_eq!(
            stretched(SECOND, SECOND * 3, 3),
            (SECOND * 3 / 10, SECOND * 3),
            "the defaults"
        );
        assert_eq!(stretched(SECOND, SECOND * 10, 3), (SECOND, SECOND * 10));
        assert_eq!(
            stretched(SECOND, SECOND * 60, 3),
            (SECOND, SECOND * 60),
            "more often, where that is requested"
        );
        assert_eq!(
            stretched(SECOND / 10, SECOND * 3, 3),
            (SECOND / 10, SECOND * 3)
        );
        assert_eq!(
            stretched(Duration::ZERO, Duration::ZERO, u32::MAX).1,
            Duration::ZERO,
            "rejected before, and no loop"
        );
    }

    #[test]
    fn large_clusters_send_heartbeats_less_often() {
        let default = |nodes| stretched(SECOND, SECOND * 3, nodes);
        assert_eq!(default(300), (SECOND * 3 / 10, SECOND * 3));
        assert_eq!(default(301), (SECOND * 6 / 10, SECOND * 6));
        assert_eq!(default(1_000), (SECOND * 12 / 10, SECOND * 12));
        assert_eq!(
            stretched(SECOND * 5, SECOND * 60, 5_000),
            (SECOND * 5, SECOND * 60),
            "a long interval needs no stretching"
        );
    }

    /// Checks the interval that agents keep, not the configured one.
    #[test]
    fn heartbeats_never_exceed_the_leaders_limit() {
        for nodes in [1, 999, 1_000, 4_001, 65_536, 1_000_000] {
            for (heartbeat, lease) in [(100, 300), (333, 1_000), (1_000, 3_000), (60_000, 600_000)]
            {
                let ms = Duration::from_millis;
                let (heartbeat, _) = stretched(ms(heartbeat), ms(lease), nodes);
                assert!(
                    f64::from(nodes) / heartbeat.as_secs_f64()
                        <= f64::from(HEARTBEATS_PER_SECOND_MAX)
                );
            }
        }
    }
}
