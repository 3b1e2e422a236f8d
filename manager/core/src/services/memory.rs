//! Estimates of the memory that one task of a service uses. They rank nodes, and never reject a task.
//!
//! Nodes measure, and the leader has the results in memory. It also commits the large ones, because its successor has
//! to place the tasks of a node from which it never gets a report.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{id::ServiceId, task::Task};

use crate::{
    cluster::liveness::{ClusterView, Liveness},
    state::State,
};

/// Smaller tasks are only counted.
const WEIGHT_BYTES_MIN: u64 = 32 << 20;
/// Time for which a task has to run before its use can lower a committed estimate.
const WARM_UP: Duration = Duration::from_mins(10);
/// Maximum number of estimates in one command.
const NOTES_MAX: usize = 1_000;

/// Returns `None` if no task of the service was measured.
#[must_use]
pub fn estimate(state: &State, liveness: &Liveness, service: ServiceId) -> Option<u64> {
    let measured = liveness.memory_peaks().get(&service);
    let peak = *measured.max(state.memory_estimates.get(&service))?;
    // The peak may be from before the limit was set.
    match state
        .service(service)?
        .spec
        .task
        .resources
        .limits
        .memory_bytes
    {
        0 => Some(peak),
        limit => Some(peak.min(limit)),
    }
}

/// Returns what one task uses beyond its reservation, for the services where that matters.
pub(crate) fn weights(state: &State, liveness: &Liveness) -> BTreeMap<ServiceId, u64> {
    let all = liveness
        .memory_peaks()
        .iter()
        .chain(&*state.memory_estimates);
    let large = all.filter(|(_, bytes)| **bytes >= WEIGHT_BYTES_MIN);
    let weights = large.filter_map(|(id, _)| {
        let reserved = state.service(*id)?.spec.task.resources.reservations;
        Some((
            *id,
            estimate(state, liveness, *id)?.checked_sub(reserved.memory_bytes)?,
        ))
    });
    weights.collect()
}

/// Returns the estimates that differ by a quarter from the committed ones. It begins no use of a log format, so an
/// upgrade can still be undone.
#[must_use]
pub fn to_commit(view: ClusterView<'_>) -> Vec<(ServiceId, u64)> {
    let state = view.state;
    let is_warm = |task: &Task| {
        task.is_active()
            && task
                .status
                .running_at
                .is_some_and(|at| at + WARM_UP <= view.now)
    };
    let differs = |(id, bytes): &(ServiceId, u64)| match state.memory_estimates.get(id) {
        None => *bytes >= WEIGHT_BYTES_MIN,
        Some(known) => {
            known.abs_diff(*bytes) > (known / 4).max(WEIGHT_BYTES_MIN)
                && (bytes > known || state.tasks_of_service(*id).any(is_warm))
        }
    };
    let measured = view.liveness.memory_peaks().iter();
    measured
        .map(|(id, bytes)| (*id, *bytes))
        .filter(|(id, _)| state.service(*id).is_some())
        .filter(differs)
        .take(NOTES_MAX)
        .collect()
}

/// Also forgets the estimates of removed services.
pub(crate) fn commit(state: &mut State, estimates: &[(ServiceId, u64)]) {
    let known = std::sync::Arc::make_mut(&mut state.memory_estimates);
    known.extend(estimates.iter().copied());
    known.retain(|id, _| state.services.contains_key(id));
}
