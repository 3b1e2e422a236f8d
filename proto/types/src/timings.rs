//! Durations, counted in classes for monitoring. Any thread can add one without a lock.

use std::{
    array,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Upper limits of the classes. One more class has no limit. Few classes separate fast from
/// slow, and each one is a time series of its own.
pub const CLASSES: [Duration; 7] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(25),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(2_500),
    Duration::from_secs(10),
];

#[derive(Debug, Default)]
pub struct Timings {
    classes: [AtomicU64; CLASSES.len() + 1],
    micros: AtomicU64,
}

/// The numbers of [`Timings`] at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TimingCounts {
    /// Number of durations in each class of [`CLASSES`], and in the last one.
    pub classes: [u64; CLASSES.len() + 1],
    pub sum: Duration,
}

impl Timings {
    pub fn add(&self, duration: Duration) {
        let class = CLASSES.partition_point(|limit| *limit < duration);
        self.classes[class].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.micros.fetch_add(micros, Ordering::Relaxed);
    }

    #[must_use]
    pub fn read(&self) -> TimingCounts {
        TimingCounts {
            classes: array::from_fn(|class| self.classes[class].load(Ordering::Relaxed)),
            sum: Duration::from_micros(self.micros.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_includes_its_limit() {
        let timings = Timings::default();
        for millis in [0, 5, 6, 11_000] {
            timings.add(Duration::from_millis(millis));
        }
        let expected = TimingCounts {
            classes: [1, 1, 1, 0, 0, 0, 0, 1],
            sum: Duration::from_millis(11_011),
        };
        assert_eq!(timings.read(), expected);
    }
}
