//! The problems of zones and addresses, and what a drain waits for.

use std::time::Duration;

use muster_types::{
    dns::{DnsZone, IpHealth},
    id::TaskId,
    node::Node,
    problem::{Problem, ProblemCause, SubjectKind},
    progress::{ProgressState, TaskProgress},
    show,
    time::Timestamp,
};

use super::{active, candidates, listed};
use crate::state::{AddressFault, AddressStatus, PublicAddress, State};

/// Time in which all DNS servers of a zone should have a change.
const PROPAGATION_MAX: Duration = Duration::from_mins(2);

fn of_cluster(cause: ProblemCause) -> Problem {
    Problem::new(SubjectKind::Cluster, "", cause)
}

#[must_use]
pub fn zone_problem(zone: &DnsZone) -> Option<Problem> {
    zone.is_inherited.then(|| {
        of_cluster(ProblemCause::ZoneInherited {
            route: zone.name.clone(),
        })
    })
}

fn is_judged(status: &AddressStatus) -> bool {
    status.health.is_some()
        && status
            .each()
            .all(|(_, health)| health != IpHealth::Checking)
}

#[must_use]
pub fn is_pending(status: &AddressStatus, now: Timestamp) -> bool {
    let has_work = status
        .wanted()
        .is_some_and(|wanted| !status.is_written || wanted != status.own());
    let propagates = status
        .stale
        .iter()
        .any(|stale| now < stale.since + PROPAGATION_MAX);
    status.fault.is_none() && (!is_judged(status) || has_work || propagates)
}

#[must_use]
pub fn problems_of(name: &str, row: &PublicAddress, now: Timestamp) -> Vec<Problem> {
    let status = &row.status;
    let route = || name.to_owned();
    let mut causes = Vec::new();
    let foreign = &status.records - &status.own();
    causes.extend(match status.fault.clone() {
        Some(AddressFault::Provider(detail)) => Some(ProblemCause::AddressNotUpdated {
            route: route(),
            detail,
        }),
        Some(AddressFault::OtherOwner(owner)) => Some(ProblemCause::AddressConflict {
            route: route(),
            detail: format!("another cluster keeps them ({owner})"),
        }),
        None => (!foreign.is_empty()).then(|| ProblemCause::AddressConflict {
            route: route(),
            detail: listed(foreign),
        }),
    });
    let failing = status.each().filter(|(_, health)| {
        matches!(
            health,
            IpHealth::Unconfirmed | IpHealth::Unreachable | IpHealth::Unhealthy
        )
    });
    let failing: Vec<_> = failing
        .map(|(ip, health)| format!("{ip} is {health}"))
        .collect();
    if !failing.is_empty() {
        causes.push(ProblemCause::AddressUnreachable {
            route: route(),
            detail: listed(failing),
        });
    }
    if is_judged(status) && (status.wanted().is_none() || status.lacks_ipv4()) {
        causes.push(ProblemCause::AddressUnserved { route: route() });
    }
    let stale = status
        .stale
        .as_ref()
        .filter(|stale| stale.since + PROPAGATION_MAX <= now);
    let of_ttl = (status.is_written && status.stale.is_none() && status.served_ttl > row.spec.ttl)
        .then(|| {
            format!(
                "their TTL is {}, not {}",
                show::duration(status.served_ttl),
                show::duration(row.spec.ttl)
            )
        });
    let detail = stale.map(|stale| {
        format!(
            "the DNS server {} does not have the provider's values",
            stale.name
        )
    });
    causes.extend(detail.or(of_ttl).map(|detail| ProblemCause::AddressStale {
        route: route(),
        detail,
    }));
    causes.into_iter().map(of_cluster).collect()
}

/// Returns an entry for each address that may still lead clients to the drained node.
pub(crate) fn remaining_on(state: &State, node: &Node) -> Vec<TaskProgress> {
    let ips = &node.spec.public_ips;
    let remaining = active(state).filter_map(|(name, row)| {
        let status = &row.status;
        // A pass that has not seen the drain may still add the node.
        let has_seen = candidates(state, &row.spec).all(|(ip, other)| {
            other.id != node.id || status.each().any(|one| one == (ip, IpHealth::Drained))
        });
        let is_listed = !ips.is_disjoint(&status.claimed);
        let is_last = is_judged(status)
            && status
                .wanted()
                .is_none_or(|wanted| !ips.is_disjoint(&wanted));
        let (state, reason) = match &status.fault {
            Some(AddressFault::OtherOwner(_)) => return None,
            Some(AddressFault::Provider(why)) if is_listed => (ProgressState::Stuck, why.clone()),
            None if has_seen && is_listed && is_last => {
                (ProgressState::Stuck, "no other node serves it".to_owned())
            }
            None if !has_seen || is_listed => (
                ProgressState::Underway,
                "removing the node's records".to_owned(),
            ),
            None | Some(AddressFault::Provider(_)) => {
                let until = ips
                    .iter()
                    .filter_map(|ip| status.cached_until.get(ip))
                    .max()?;
                let stale = status
                    .stale
                    .as_ref()
                    .filter(|stale| !ips.is_disjoint(&stale.lingering));
                let reason = match stale {
                    Some(stale) => format!("waiting for the DNS server {}", stale.name),
                    None => format!("clients may use the node's records until {until}"),
                };
                let is_late =
                    stale.is_some_and(|stale| stale.since + PROPAGATION_MAX <= state.stamped());
                (
                    if is_late {
                        ProgressState::Stuck
                    } else {
                        ProgressState::Waiting
                    },
                    reason,
                )
            }
        };
        Some(TaskProgress {
            task: TaskId::from_bits(0),
            name: format!("address {name}"),
            state,
            reason,
        })
    });
    remaining.collect()
}
