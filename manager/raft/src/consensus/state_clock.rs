//! The clock that provides the timestamps of log entries.

use std::sync::{Arc, Mutex};

use muster_types::{
    lock::{MutexExt, RwLockExt},
    time::Timestamp,
};
use tokio::time::Instant;

use crate::{consensus::shared::SharedState, platform::clock::Clock};

/// Clock for the timestamps of entries and for planning. It is never behind the newest timestamp in
/// the state, which may come from a leader whose clock was ahead, and it never goes backwards.
/// While the wall clock is behind, time continues from the last reading until the wall clock has
/// caught up.
#[derive(Debug)]
pub(crate) struct StateClock {
    wall: Arc<dyn Clock>,
    shared: Arc<SharedState>,
    last: Mutex<(Timestamp, Instant)>,
}

impl StateClock {
    pub(crate) fn new(wall: Arc<dyn Clock>, shared: Arc<SharedState>) -> Self {
        Self {
            wall,
            shared,
            last: Mutex::new((Timestamp::EPOCH, Instant::now())),
        }
    }
}

impl Clock for StateClock {
    /// Must not be called while the state's lock is held, because it takes that lock.
    fn now(&self) -> Timestamp {
        let stamped = self.shared.state.read_locked().stamped();
        let mut last = self.last.locked();
        let now = self.wall.now().max(stamped).max(last.0 + last.1.elapsed());
        *last = (now, Instant::now());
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
}
