//! Judges the public IPs of the nodes by their leases and by the leader's requests to their health paths.
//!
//! Neither source is enough. A node without a lease may only restart its daemon. An address that does not respond may
//! only be out of the leader's reach, so it counts only while an address of another host responds.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use muster_types::{
    dns::IpHealth,
    id::NodeId,
    node::{Availability, NodeState},
    time::Timestamp,
};

use crate::{cluster::liveness::ClusterView, state::PublicAddress};

/// Time for which a failure has to last. With an election and a lease, a dead host leaves within 20 s.
const FAILURE_MIN: Duration = Duration::from_secs(8);
/// Time for which a node has to serve after a failure.
const RECOVERY_MIN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Passed,
    Failed,
    /// Includes the response of another program.
    NoResponse,
}

/// One leader's memory of one address.
#[derive(Debug, Default)]
pub struct HealthTracker(BTreeMap<IpAddr, IpHistory>);

#[derive(Debug, Default)]
struct IpHistory {
    has_passed: bool,
    failing_since: Option<Timestamp>,
    unconfirmed_since: Option<Timestamp>,
    /// The last time at which a failure had lasted.
    failed_at: Option<Timestamp>,
}

/// Returns whether the condition holds, but not yet for long.
fn is_recent(since: &mut Option<Timestamp>, holds: bool, now: Timestamp) -> bool {
    *since = holds.then(|| since.unwrap_or(now).min(now));
    since.is_some_and(|since| now < since + FAILURE_MIN)
}

impl IpHistory {
    fn smooth(&mut self, seen: IpHealth, is_listed: bool, now: Timestamp) -> IpHealth {
        let fails = matches!(
            seen,
            IpHealth::Down | IpHealth::Unreachable | IpHealth::Unhealthy
        );
        let is_new_failure = is_recent(&mut self.failing_since, fails, now);
        let is_new_silence = is_recent(
            &mut self.unconfirmed_since,
            seen == IpHealth::Unconfirmed,
            now,
        );
        self.failed_at
            .take_if(|at| now < *at || *at + RECOVERY_MIN <= now);
        if fails && (!is_new_failure || self.failed_at.is_some()) {
            self.failed_at = Some(now);
        }
        if is_new_failure || is_new_silence {
            IpHealth::Checking
        } else if seen == IpHealth::Serving && !is_listed && self.failed_at.is_some() {
            IpHealth::Returning
        } else {
            seen
        }
    }
}

impl HealthTracker {
    /// `probes` is `None` while the cluster has no health path. `blocked` cannot open a port of the routes.
    pub fn assess(
        &mut self,
        ClusterView {
            state,
            liveness,
            now,
        }: ClusterView<'_>,
        leader: NodeId,
        row: &PublicAddress,
        probes: Option<&BTreeMap<IpAddr, ProbeResult>>,
        blocked: &BTreeSet<NodeId>,
    ) -> BTreeMap<IpAddr, IpHealth> {
        let probes = probes.filter(|_| !row.spec.skips_check);
        let probe = |ip: &IpAddr| probes?.get(ip).copied();
        let reached_families: BTreeSet<bool> = super::candidates(state, &row.spec)
            .filter(|(ip, node)| node.id != leader && probe(ip) == Some(ProbeResult::Passed))
            .map(|(ip, _)| ip.is_ipv4())
            .collect();
        let mut health = BTreeMap::new();
        for (ip, node) in super::candidates(state, &row.spec) {
            let history = self.0.entry(ip).or_default();
            history.has_passed |= probe(&ip) == Some(ProbeResult::Passed);
            let seen = match (liveness.of(node.id), probe(&ip)) {
                _ if node.spec.availability == Availability::Drain => IpHealth::Drained,
                _ if liveness.shutting_down().contains(&node.id) => IpHealth::ShuttingDown,
                (NodeState::Down, Some(ProbeResult::Passed)) => IpHealth::DaemonAway,
                (NodeState::Down, _) => IpHealth::Down,
                (NodeState::Ready, _) if blocked.contains(&node.id) => IpHealth::Unhealthy,
                (NodeState::Ready, None) if probes.is_some() => IpHealth::Checking,
                (NodeState::Ready, None | Some(ProbeResult::Passed)) => IpHealth::Serving,
                (NodeState::Ready, Some(ProbeResult::Failed)) => IpHealth::Unhealthy,
                // Some routers do not forward a host's connections to its own public address.
                (NodeState::Ready | NodeState::Unknown, Some(ProbeResult::NoResponse))
                    if (node.id != leader || history.has_passed)
                        && reached_families.contains(&ip.is_ipv4()) =>
                {
                    IpHealth::Unreachable
                }
                (NodeState::Ready, Some(ProbeResult::NoResponse)) => IpHealth::Unconfirmed,
                (NodeState::Unknown, _) => IpHealth::Checking,
            };
            let is_listed = row.status.records.contains(&ip);
            health.insert(ip, history.smooth(seen, is_listed, now));
        }
        self.0.retain(|ip, _| health.contains_key(ip));
        // A node that has just returned is better than none.
        let serving = health.iter().filter(|(_, one)| **one == IpHealth::Serving);
        let served_families: BTreeSet<_> = serving.map(|(ip, _)| ip.is_ipv4()).collect();
        for (ip, one) in &mut health {
            if *one == IpHealth::Returning && !served_families.contains(&ip.is_ipv4()) {
                *one = IpHealth::Serving;
            }
        }
        health
    }
}
