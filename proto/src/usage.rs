//! Arithmetic on the points of a usage history, for nodes, managers and the dashboard.

use std::{collections::BTreeMap, time::Duration};

use crate::v1::UsagePoint;

/// CPU, memory, network, disk, requests and errors, as in [`UsagePoint`].
pub type UsageValues = [f32; 6];

/// Returns the distance between two points, and the time that a history spans.
#[must_use]
pub const fn step_and_span(is_day: bool) -> (Duration, Duration) {
    if is_day {
        (Duration::from_secs(60), Duration::from_hours(24))
    } else {
        (Duration::from_secs(10), Duration::from_hours(1))
    }
}

impl UsagePoint {
    #[must_use]
    pub fn new(
        at: u64,
        [
            cpus,
            memory_bytes,
            network_bytes,
            disk_bytes,
            requests,
            errors,
        ]: UsageValues,
    ) -> Self {
        Self {
            at,
            cpus,
            memory_bytes,
            network_bytes,
            disk_bytes,
            requests,
            errors,
            disk_share: 0.0,
        }
    }

    #[must_use]
    pub fn values(&self) -> UsageValues {
        [
            self.cpus,
            self.memory_bytes,
            self.network_bytes,
            self.disk_bytes,
            self.requests,
            self.errors,
        ]
    }

    pub fn add(&mut self, other: &Self) {
        let (own, added) = (self.values(), other.values());
        *self = Self::new(
            other.at,
            std::array::from_fn(|series| own[series] + added[series]),
        );
    }
}

/// Adds up the points that have the same time.
pub fn sum(points: impl IntoIterator<Item = UsagePoint>) -> Vec<UsagePoint> {
    let mut sums: BTreeMap<u64, UsagePoint> = BTreeMap::new();
    points
        .into_iter()
        .for_each(|point| sums.entry(point.at).or_default().add(&point));
    sums.into_values().collect()
}
