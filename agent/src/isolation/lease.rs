//! Expiry of the node's lease, and the number of times that it has expired. Pure: times are since boot,
//! and are arguments.

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Lease {
    /// `None` if no lease is known to have been granted.
    until: Option<Duration>,
    /// The lease was found to be over and has not been renewed since.
    is_over: bool,
    outages: u64,
    /// Time at which the lease last expired.
    expired_at: Duration,
}

impl Lease {
    pub(super) fn new(until: Option<Duration>) -> Self {
        Self {
            until,
            is_over: false,
            outages: 0,
            expired_at: Duration::ZERO,
        }
    }

    /// Checks whether the lease is over. Each expiry is counted once.
    pub(super) fn check(&mut self, now: Duration) {
        if !self.is_over && self.until.is_none_or(|until| until <= now) {
            self.is_over = true;
            self.outages += 1;
            self.expired_at = self.until.unwrap_or(now);
        }
    }

    pub(super) fn renew(&mut self, sent_at: Duration, span: Duration, now: Duration) {
        let until = sent_at.saturating_add(span);
        self.until = Some(until);
        self.is_over &= until <= now;
    }

    /// Returns the result of the last check.
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    pub(super) fn outages(&self) -> u64 {
        self.outages
    }

    pub(super) fn expired_at(&self) -> Duration {
        self.expired_at
    }

    pub(super) fn until(&self) -> Option<Duration> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn lease_begins_at_heartbeat_send_and_each_expiry_counts_once() {
        let mut lease = Lease::new(Some(s(3)));
        lease.check(s(2));
        assert_eq!(lease.outages(), 0);
        lease.renew(s(2), s(3), s(4));
        lease.check(s(4));
        assert_eq!(lease.outages(), 0);
        lease.check(s(5));
        lease.check(s(6));
        assert_eq!(lease.outages(), 1);
        lease.renew(s(3), s(3), s(7));
        lease.check(s(8));
        assert_eq!(
            lease.outages(),
            1,
            "a response that comes too late renews nothing"
        );
        lease.renew(s(8), s(3), s(8));
        lease.check(s(11));
        assert_eq!(lease.outages(), 2);
    }

    /// Managers rely on this. They count the longer lease until this agent has begun a session with
    /// the shorter one.
    #[test]
    fn a_shorter_lease_takes_the_place_of_a_longer_one() {
        let mut lease = Lease::new(None);
        lease.renew(s(0), s(30), s(0));
        lease.renew(s(1), s(3), s(1));
        assert_eq!(lease.until(), Some(s(4)));
        lease.check(s(4));
        assert_eq!(lease.outages(), 1);
    }

    #[test]
    fn a_lease_that_was_never_granted_is_over() {
        let mut lease = Lease::new(None);
        lease.check(s(0));
        assert_eq!(lease.outages(), 1);
    }
}
