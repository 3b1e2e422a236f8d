//! Measures the memory of the tasks, and applies their reservations and their joint limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{id::ServiceId, observation::MemoryShortage, resources::Resources};
use tokio::time::{Instant, sleep, timeout};

use super::HostMonitor;
use crate::{
    executor::ContainerId,
    usage::{MemoryCgroup, host, limits::is_nearly_all},
};

/// Longest and shortest time between two passes. A new container or a new limit starts one.
const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A peak counts for one to two of these periods.
const PEAK_PERIOD: Duration = Duration::from_mins(30);
/// Maximum number of services in an observation.
const SERVICES_MAX: usize = 5_000;

type Peaks = BTreeMap<ServiceId, u64>;

impl HostMonitor {
    pub(super) async fn watch_memory(&self) {
        let mut orders = self.link.orders.subscribe();
        let mut reserving = BTreeSet::new();
        let mut earlier = Peaks::new();
        let mut present = Peaks::new();
        let mut period = Instant::now();
        loop {
            if period.elapsed() >= PEAK_PERIOD {
                earlier = std::mem::take(&mut present);
                period = Instant::now();
            }
            let limit = orders.borrow_and_update().task_memory_bytes;
            let used = self.check_tasks(limit, &mut present, &mut reserving).await;
            let shortage = if limit.is_some_and(|limit| is_nearly_all(used, limit)) {
                Some(MemoryShortage::Tasks)
            } else {
                host::is_under_pressure().then_some(MemoryShortage::Pressure)
            };
            let services = present.keys().chain(earlier.keys()).take(SERVICES_MAX);
            let peaks = services
                .filter_map(|id| Some((*id, rounded(*present.get(id).max(earlier.get(id))?))));
            self.publish(|all| &mut all.memory_peaks, peaks.collect());
            self.publish(|all| &mut all.memory_shortage, shortage);
            sleep(INTERVAL_MIN).await;
            tokio::select! {
                () = self.directory.started.notified() => {}
                _ = timeout(INTERVAL - INTERVAL_MIN, orders.changed()) => {}
            }
        }
    }

    /// Returns the bytes that all tasks use. `reserving` has the containers with a reservation in the kernel.
    async fn check_tasks(
        &self,
        limit: Option<u64>,
        peaks: &mut Peaks,
        reserving: &mut BTreeSet<ContainerId>,
    ) -> u64 {
        let had_reservation = std::mem::take(reserving);
        let mut total = 0;
        let mut parents = BTreeMap::<MemoryCgroup, u64>::new();
        for (task, container) in self.directory.running() {
            let Some(cgroups) = self.agent.containers.cgroups(&container).await else {
                continue;
            };
            let reserved = task.template.spec.resources.reservations;
            if reserved != Resources::default() {
                cgroups.reserve(reserved);
                reserving.insert(container);
            } else if had_reservation.contains(&container) {
                cgroups.reserve(reserved);
            }
            if let Some(used) = cgroups.memory.unreclaimable() {
                let peak = peaks.entry(task.service_id).or_default();
                *peak = used.max(*peak);
                total += used;
            }
            if let Some(parent) = cgroups.parent {
                let sum = parents.entry(parent).or_default();
                *sum = sum.saturating_add(reserved.memory_bytes);
            }
            tokio::task::yield_now().await;
        }
        let own: Vec<_> = self
            .directory
            .all()
            .into_iter()
            .map(|(_, container)| container)
            .collect();
        for (parent, reserved) in &parents {
            if parent.has_others(&own) {
                parent.lift_limit();
            } else if let Some(limit) = limit {
                self.agent.parents.limit(parent, limit, *reserved);
            }
        }
        total
    }
}

/// Rounds up to a whole MiB, and by at most an eighth above 8 MiB.
fn rounded(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 16).max(1 << 20))
}
