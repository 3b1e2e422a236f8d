//! Limits the log messages about rejected connections. The first rejection is logged immediately.
//! Later ones are only counted so that a thousand of them take one line a minute. This module is
//! pure and receives the time as an argument.

use std::time::Duration;

use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct RejectionLog {
    said_at: Option<Instant>,
    unsaid: u64,
}

impl RejectionLog {
    /// Counts a rejection. Returns the number of rejections to report if a message is due.
    pub(super) fn count(&mut self, now: Instant) -> Option<u64> {
        self.unsaid += 1;
        if self.said_at.is_some_and(|said_at| now < said_at + INTERVAL) {
            return None;
        }
        self.said_at = Some(now);
        Some(std::mem::take(&mut self.unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_logged_once_a_minute() {
        let mut rejections = RejectionLog::default();
        let begun = Instant::now();
        assert_eq!(rejections.count(begun), Some(1));
        for second in 1..60 {
            assert_eq!(rejections.count(begun + Duration::from_secs(second)), None);
        }
        assert_eq!(rejections.count(begun + INTERVAL), Some(60));
    }
}
