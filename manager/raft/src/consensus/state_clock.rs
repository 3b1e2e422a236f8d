//! The clock that provides the timestamps of log entries.

use std::sync::{Arc, Mutex};

use muster_types::{
    lock::{MutexExt, RwLockExt},
    time::Timestamp,
};
use tokio::time::Instant;

use crate::{consensus::shared::SharedState, platform::clock::Clock};

/// Clock for the timestamps of entries and for planning. It is never behind the newest timestamp in
/// the state, which may come from a leader whose clock was ahead. While the wall clock is behind,
/// time continues from the last reading.
///
/// It goes backwards in two cases: with the state's time, and after a wall clock that was far ahead
/// and has left no timestamp in the state.
#[derive(Debug)]
pub(crate) struct StateClock {
    wall: Arc<dyn Clock>,
    shared: Arc<SharedState>,
    readings: Mutex<Readings>,
}

#[derive(Debug)]
struct Readings {
    /// The state's time, from when it was first seen.
    stamped: RunningTime,
    /// The last result.
    last: RunningTime,
}

/// A time that continues on the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct RunningTime {
    start: Timestamp,
    started: Instant,
}

impl RunningTime {
    fn new(start: Timestamp) -> Self {
        Self {
            start,
            started: Instant::now(),
        }
    }

    fn now(self) -> Timestamp {
        self.start + self.started.elapsed()
    }
}

impl StateClock {
    pub(crate) fn new(wall: Arc<dyn Clock>, shared: Arc<SharedState>) -> Self {
        let epoch = RunningTime::new(Timestamp::EPOCH);
        Self {
            wall,
            shared,
            readings: Mutex::new(Readings {
                stamped: epoch,
                last: epoch,
            }),
        }
    }
}

impl Clock for StateClock {
    /// Must not be called while the state's lock is held, because it takes that lock.
    fn now(&self) -> Timestamp {
        // The state is read under this lock, or a slower caller's older time would look like a step back.
        let mut readings = self.readings.locked();
        let stamped = self.shared.state.read_locked().stamped();
        let was_set_back = stamped < readings.stamped.start;
        if stamped != readings.stamped.start {
            readings.stamped = RunningTime::new(stamped);
        }
        let earliest = self.wall.now().max(readings.stamped.now());
        let continued = readings.last.now();
        let now = if was_set_back || continued.is_ahead_of(earliest) {
            earliest
        } else {
            earliest.max(continued)
        };
        readings.last = RunningTime::new(now);
        now
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::RwLock, time::Duration};

    use muster_core::state::State;
    use tokio::{sync::watch, time::advance};

    use super::*;
    use crate::changes::Publisher;

    #[derive(Debug)]
    struct ManualClock(Mutex<Timestamp>);

    impl Clock for ManualClock {
        fn now(&self) -> Timestamp {
            *self.0.lock().unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_does_not_go_back_with_the_wall_clock() {
        let wall = Arc::new(ManualClock(Mutex::new(Timestamp::from_millis(5_000))));
        let shared = SharedState {
            state: RwLock::new(State::default()),
            applied: watch::Sender::new(0),
            changes: Publisher::default(),
        };
        let clock = StateClock::new(wall.clone(), Arc::new(shared));
        assert_eq!(clock.now(), Timestamp::from_millis(5_000));
        *wall.0.lock().unwrap() = Timestamp::from_millis(1_000);
        advance(Duration::from_millis(100)).await;
        assert_eq!(
            clock.now(),
            Timestamp::from_millis(5_100),
            "it goes on from where it was"
        );
        *wall.0.lock().unwrap() = Timestamp::from_millis(9_000);
        assert_eq!(
            clock.now(),
            Timestamp::from_millis(9_000),
            "and follows once the wall clock is ahead again"
        );
    }

    /// A follower reads this clock too. It must not stamp the wrong time once it leads.
    #[tokio::test(start_paused = true)]
    async fn a_wrong_time_that_no_entry_has_is_forgotten() {
        let right = Timestamp::from_millis(5_000);
        let wrong = right + Duration::from_hours(70 * 24);
        let wall = Arc::new(ManualClock(Mutex::new(wrong)));
        let shared = SharedState {
            state: RwLock::new(State::default()),
            applied: watch::Sender::new(0),
            changes: Publisher::default(),
        };
        let clock = StateClock::new(wall.clone(), Arc::new(shared));
        assert_eq!(clock.now(), wrong);
        *wall.0.lock().unwrap() = right;
        assert_eq!(clock.now(), right);
    }
}
