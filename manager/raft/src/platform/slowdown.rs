//! The factor by which a manager lengthens its timeouts while its host or the others are starved of CPU time.
//!
//! With fixed timeouts, starved managers replace a leader that is only slow, and the next one is no faster.
//! The factor therefore follows the delays that the manager observes: timers that fire late, heartbeats that
//! arrive late, and slow responses. A message that never arrives is no such observation, so the loss of a host
//! lengthens nothing. Neither does a single pause or network cut, because a delay has to recur.
//!
//! The factor affects only how soon a failure is detected. No guarantee of Raft or of leases depends on it.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::time::Instant;

/// The largest factor. An election then begins after 4 to 7 s, and a command waits 80 s for a leader.
pub(crate) const FACTOR_MAX: u32 = 8;
/// Delay that the plain timeouts tolerate. Each multiple of it raises the factor by one.
const TOLERATED: Duration = Duration::from_millis(200);
/// Delays that end within this time have one cause, such as a pause of the process.
const EPISODE: Duration = Duration::from_secs(1);
/// Time for which an episode counts. It also limits their number.
const WINDOW: Duration = Duration::from_secs(20);
/// Time that is added to a lease for each step of the factor.
const LEASE_GRACE: Duration = Duration::from_secs(1);

/// Clones share their observations.
#[derive(Clone, Debug, Default)]
pub struct Slowdown(Arc<Mutex<VecDeque<DelayEpisode>>>);

#[derive(Clone, Copy, Debug)]
struct DelayEpisode {
    began: Instant,
    factor: u32,
}

impl Slowdown {
    /// Records that a timer or a message has just arrived this much later than it was due.
    pub(crate) fn record_delay(&self, delay: Duration) {
        if delay <= TOLERATED {
            return;
        }
        let factor = delay.as_millis().div_ceil(TOLERATED.as_millis());
        let factor = u32::try_from(factor).map_or(FACTOR_MAX, |factor| factor.min(FACTOR_MAX));
        let mut episodes = self.0.locked();
        episodes.retain(|episode| episode.began.elapsed() < WINDOW);
        match episodes.back_mut() {
            Some(last) if last.began.elapsed() < EPISODE => last.factor = last.factor.max(factor),
            Some(_) | None => episodes.push_back(DelayEpisode {
                began: Instant::now(),
                factor,
            }),
        }
    }

    /// Records the time from a short request to its response. It counts twice, because the plain timeout of such a
    /// request is half of [`TOLERATED`].
    pub(crate) fn record_round_trip(&self, time: Duration) {
        self.record_delay(time * 2);
    }

    /// Returns the factor that at least two recent episodes call for, or 1.
    #[must_use]
    pub fn factor(&self) -> u32 {
        let mut worst = 1;
        let mut second = 1;
        for episode in self.0.locked().iter() {
            if episode.began.elapsed() < WINDOW {
                second = second.max(episode.factor.min(worst));
                worst = worst.max(episode.factor);
            }
        }
        second
    }

    pub fn stretch(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(self.factor())
    }

    /// Returns how long after the expiry of its lease a node is still not considered down.
    pub fn lease_grace(&self) -> Duration {
        LEASE_GRACE * (self.factor() - 1)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Each pair is the time since the previous delay, and a delay, in milliseconds.
    async fn after(delays: &[(u64, u64)]) -> Slowdown {
        let slowdown = Slowdown::default();
        for (wait, delay) in delays {
            advance(Duration::from_millis(*wait)).await;
            slowdown.record_delay(Duration::from_millis(*delay));
        }
        slowdown
    }

    #[tokio::test(start_paused = true)]
    async fn only_delays_that_recur_lengthen_the_timeouts() {
        let cases: [(_, &[_], _); 7] = [
            ("idle", &[(0, 200), (2_000, 200), (2_000, 3)], 1),
            ("one pause", &[(0, 9_000), (5, 9_000), (900, 300)], 1),
            ("two pauses far apart", &[(0, 900), (21_000, 900)], 1),
            ("busy", &[(0, 250), (1_000, 390)], 2),
            ("busy, with a pause", &[(0, 250), (9_000, 8_000)], 2),
            ("starved", &[(0, 900), (1_500, 300), (1_500, 1_100)], 5),
            ("stalled", &[(0, u64::MAX), (1_000, 60_000)], FACTOR_MAX),
        ];
        for (case, delays, factor) in cases {
            assert_eq!(after(delays).await.factor(), factor, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeouts_return_to_normal() {
        let slowdown = after(&[(0, 500), (1_000, 500)]).await;
        assert_eq!(slowdown.lease_grace(), Duration::from_secs(2));
        advance(WINDOW).await;
        assert_eq!(slowdown.stretch(TOLERATED), TOLERATED);
        assert_eq!(slowdown.lease_grace(), Duration::ZERO);
    }
}
