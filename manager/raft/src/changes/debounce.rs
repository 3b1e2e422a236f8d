//! Debounced, level-triggered wake-up for one reader. A change after a quiet time is reported at
//! once. Changes that follow within the interval are reported together at its end.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::changes::Watcher;

#[derive(Debug)]
pub struct Debouncer {
    watcher: Watcher,
    interval: Duration,
    not_before: Instant,
    /// True if a relevant change was received but not reported yet. The flag is kept here because
    /// the future of [`Debouncer::changed`] may be dropped while it waits.
    due: bool,
}

impl Debouncer {
    /// The first poll is due at once.
    pub fn new(watcher: Watcher, interval: Duration) -> Self {
        Self {
            watcher,

            interval,
            not_before: Instant::now(),
            due: false,
        }
    }

    /// Delays the next report by at least this long.
    pub fn hold_for(&mut self, interval: Duration) {
        self.not_before = self.not_before.max(Instant::now() + interval);
    }

    /// Reports a relevant change outside the state.
    pub fn wake(&mut self) {
        self.due = true;
    }

    /// Returns once something relevant has changed since the last return, at most once in each
    /// interval. A read of the state after that sees at least this change. Cancel-safe.
    pub async fn changed(&mut self) {
        if !self.due {
            self.watcher.changed().await;
            self.due = true;
        }
        sleep_until(self.not_before).await;
        self.due = false;
        self.not_before = Instant::now() + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use muster_core::apply::TouchedObjects;
    use muster_types::id::ServiceId;

    use super::*;
    use crate::changes::{ChangeScope, Publisher};

    const INTERVAL: Duration = Duration::from_millis(50);
    const MINE: ServiceId = ServiceId::from_bits(1);
    const OTHER: ServiceId = ServiceId::from_bits(2);

    fn debounce(publisher: &Publisher) -> Debouncer {
        Debouncer::new(
            publisher.watch_for(|touched| touched.services.contains(&MINE)),
            INTERVAL,
        )
    }

    fn touch(publisher: &Publisher, service: ServiceId) {
        publisher.publish(&ChangeScope::Some(TouchedObjects {
            services: [service].into(),
            ..TouchedObjects::default()
        }));
    }

    #[tokio::test(start_paused = true)]
    async fn changes_in_a_burst_are_seen_together() {
        let publisher = Publisher::default();
        let mut debounce = debounce(&publisher);
        assert_eq!(
            debounce.changed().now_or_never(),
            Some(()),
            "the first poll"
        );
        touch(&publisher, MINE);
        let before = Instant::now();
        assert_eq!(debounce.changed().now_or_never(), None, "held back");
        touch(&publisher, MINE);
        debounce.changed().await;
        assert!(before.elapsed() >= INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_after_a_quiet_time_is_seen_at_once() {
        let publisher = Publisher::default();
        let mut debounce = debounce(&publisher);
        debounce.changed().await;
        tokio::time::advance(INTERVAL).await;
        touch(&publisher, OTHER);
        assert_eq!(debounce.changed().now_or_never(), None, "of no concern");
        touch(&publisher, MINE);
        assert_eq!(debounce.changed().now_or_never(), Some(()));
    }
}
