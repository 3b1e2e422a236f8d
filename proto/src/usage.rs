//! A usage history and arithmetic on its points, for nodes, managers and the dashboard.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use muster_types::id::ServiceId;

use crate::v1::{UsagePoint, UsageRequest};

/// Limits of a manager's copy of one node: its series, the lines of each task, and the bytes of each line.
pub const COPIED_SERIES_MAX: usize = 128;
pub const COPIED_LINES_MAX: u16 = 200;
pub const COPIED_LINE_BYTES_MAX: usize = 1 << 10;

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

impl UsageRequest {
    /// Returns the services whose points are added up, or `None` for the host.
    pub fn series(&self) -> impl Iterator<Item = Option<ServiceId>> {
        let services = self.service_ids.iter().filter_map(|id| id.parse().ok());
        services
            .map(Some)
            .chain(self.service_ids.is_empty().then_some(None))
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
        let own = self.values();
        let added = other.values();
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

/// The hour and the day. Each point has its time in seconds since 1970.
#[derive(Debug, Default)]
pub struct UsageSeries([VecDeque<(u32, UsageValues)>; 2]);

#[must_use]
pub fn seconds(time: Duration) -> u32 {
    time.as_secs().try_into().unwrap_or(u32::MAX)
}

impl UsageSeries {
    pub fn push(&mut self, at: u32, values: UsageValues) {
        let minute = at - at % seconds(step_and_span(true).0);
        put(&mut self.0[0], at, values);
        let of_minute = self.0[0].iter().rev().take_while(|(at, _)| *at >= minute);
        let mean = std::array::from_fn(|series| {
            of_minute
                .clone()
                .map(|(_, values)| values[series])
                .sum::<f32>()
                / of_minute.clone().count() as f32
        });
        put(&mut self.0[1], minute, mean);
    }

    /// Returns whether a point is left.
    pub fn expire(&mut self, now: u32) -> bool {
        for (ring, is_day) in self.0.iter_mut().zip([false, true]) {
            ring.drain(
                ..ring.partition_point(|(at, _)| {
                    now.saturating_sub(*at) >= seconds(step_and_span(is_day).1)
                }),
            );
        }
        !self.0[1].is_empty()
    }

    pub fn points(&self, is_day: bool) -> impl DoubleEndedIterator<Item = UsagePoint> {
        self.0[usize::from(is_day)]
            .iter()
            .map(|(at, values)| UsagePoint::new(u64::from(*at) * 1_000, *values))
    }
}

/// Replaces the points from `at` on. There are several if the clock was set back.
fn put(ring: &mut VecDeque<(u32, UsageValues)>, at: u32, values: UsageValues) {
    ring.truncate(ring.partition_point(|(earlier, _)| *earlier < at));
    ring.push_back((at, values));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_keeps_an_hour_and_the_means_of_a_day() {
        let mut series = UsageSeries::default();
        for at in (0..2 * 86_400).step_by(10) {
            series.push(at, [(at % 60) as f32; 6]);
            assert!(series.expire(at));
        }
        assert_eq!(series.0.each_ref().map(VecDeque::len), [360, 1_440]);
        assert!(series.points(true).all(|point| point.cpus == 25.0));
        series.push(600, [1.0; 6]);
        assert_eq!(
            series.0.each_ref().map(VecDeque::len),
            [1, 1],
            "the clock was set back"
        );
        assert!(!series.expire(600 + 86_400));
    }
}
