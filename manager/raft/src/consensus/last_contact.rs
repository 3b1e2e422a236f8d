//! Records when members were last seen: followers record their leader, the leader records
//! everyone else. The times are taken where messages pass. So a slow local disk is not mistaken for
//! the silence of another manager, and a leader whose own disk hangs still notices the silence of
//! others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::{sync::Notify, time::Instant};

use crate::{consensus::HEARTBEAT, platform::Slowdown};

/// A longer gap between two appends is an outage. No timeout is lengthened that far.
const GAP_MAX: Duration = Duration::from_secs(5);

/// An openraft term and the leader in it.
pub(crate) type LeaderId = openraft::LeaderId<u64>;

#[derive(Clone, Debug)]
pub(crate) struct LastContact(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    times: Mutex<ContactTimes>,
    noted: Notify,
    slowdown: Slowdown,
}

#[derive(Debug)]
struct ContactTimes {
    leader: Instant,
    /// The last append of each member, which sent it as this leader.
    appends: BTreeMap<u64, (LeaderId, Instant)>,
    responses: BTreeMap<u64, Instant>,
    followed: BTreeMap<u64, FollowerAck>,
    latest: Option<LeaderId>,
    full_disks: BTreeSet<u64>,
}

/// A member's last response as a follower.
#[derive(Clone, Copy, Debug)]
struct FollowerAck {
    leader_id: LeaderId,
    /// Send time of the acknowledged message. The arrival time of the response says less, because the
    /// response may have been in transit for a long time.
    sent: Instant,
}

impl LastContact {
    pub(crate) fn new(slowdown: Slowdown) -> Self {
        let responses = BTreeMap::new();
        let followed = BTreeMap::new();
        let times = Mutex::new(ContactTimes {
            leader: Instant::now(),
            appends: BTreeMap::new(),
            responses,
            followed,
            latest: None,
            full_disks: BTreeSet::new(),
        });
        Self(Arc::new(Inner {
            times,
            noted: Notify::new(),
            slowdown,
        }))
    }

    pub(crate) fn slowdown(&self) -> &Slowdown {
        &self.0.slowdown
    }

    /// Records an append, and how late it is. That of a leader which was replaced meanwhile counts too, because it
    /// shows that the leader was only slow.
    pub(crate) fn record_append(&self, leader_id: LeaderId) {
        let now = (leader_id, Instant::now());
        let previous = self.times().appends.insert(leader_id.node_id, now);
        let gap = previous.and_then(|(sender, at)| (sender == leader_id).then(|| at.elapsed()));
        if let Some(gap) = gap.filter(|gap| *gap <= GAP_MAX) {
            // Openraft checks whether a heartbeat is due every one and a half intervals.
            let delay = gap.saturating_sub(HEARTBEAT * 3 / 2);
            self.0.slowdown.record_delay(delay);
        }
    }

    fn times(&self) -> MutexGuard<'_, ContactTimes> {
        self.0.times.locked()
    }

    pub(crate) fn record_leader(&self) {
        self.times().leader = Instant::now();
    }

    pub(crate) fn leader(&self) -> Instant {
        self.times().leader
    }

    /// Records a response of a member.
    pub(crate) fn responded(&self, raft_id: u64) {
        self.times().responses.insert(raft_id, Instant::now());
    }

    /// Returns the time since the last response of each member that has ever responded.
    pub(crate) fn responses(&self) -> BTreeMap<u64, Duration> {
        self.times()
            .responses
            .iter()
            .map(|(id, at)| (*id, at.elapsed()))
            .collect()
    }

    /// Records that a member follows this leader, according to its response to a message sent at
    /// `sent`.
    pub(crate) fn follows(&self, raft_id: u64, leader_id: LeaderId, sent: Instant) {
        let mut times = self.times();
        let held = times
            .followed
            .entry(raft_id)
            .or_insert(FollowerAck { leader_id, sent });
        let first = held.leader_id != leader_id || held.sent == sent;
        if leader_id > held.leader_id {
            *held = FollowerAck { leader_id, sent };
        } else if leader_id == held.leader_id {
            held.sent = held.sent.max(sent);
        }
        drop(times);
        if first {
            self.0.noted.notify_one();
        }
    }

    /// Records whether a member lacked the disk space for the entries that it was sent.
    pub(crate) fn set_disk_full(&self, raft_id: u64, is_full: bool) {
        let full_disks = &mut self.times().full_disks;
        if is_full {
            full_disks.insert(raft_id);
        } else {
            full_disks.remove(&raft_id);
        }
    }

    pub(crate) fn full_disks(&self) -> BTreeSet<u64> {
        self.times().full_disks.clone()
    }

    /// Records a leader that leads or has led.
    pub(crate) fn led(&self, leader_id: LeaderId) {
        let mut times = self.times();
        let news = times.latest < Some(leader_id);
        times.latest = times.latest.max(Some(leader_id));
        drop(times);
        if news {
            self.0.noted.notify_one();
        }
    }

    /// Returns whether a later leader is known.
    pub(crate) fn is_over(&self, leader_id: LeaderId) -> bool {
        self.times().latest > Some(leader_id)
    }

    /// Returns the latest time since which a majority backs this leader: in each of the sets, a
    /// majority has acknowledged a message sent then or later as followers of this leader. No later
    /// leader can have been elected before that time, because one of its voters would belong to
    /// this majority. Returns None if such a majority has not responded yet.
    pub(crate) fn quorum_contact(
        &self,
        me: u64,
        leader_id: LeaderId,
        sets: &[BTreeSet<u64>],
    ) -> Option<Instant> {
        let times = self.times();
        let now = Instant::now();
        let followed = |id: &u64| match times.followed.get(id) {
            _ if *id == me => Some(now),
            Some(followed) if followed.leader_id == leader_id => Some(followed.sent),
            Some(_) | None => None,
        };
        let of_set = |set: &BTreeSet<u64>| {
            let mut sent = set.iter().map(followed).collect::<Vec<_>>();
            sent.sort_unstable_by(|one, other| other.cmp(one));
            sent.get(set.len() / 2).copied().flatten()
        };
        sets.iter().map(of_set).min().flatten()
    }

    /// Waits until a member follows a leader for the first time, or until a later leader becomes
    /// known. Cancel-safe. Supports a single waiter.
    pub(crate) async fn noted(&self) {
        self.0.noted.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: LeaderId = LeaderId {
        term: 4,
        node_id: 1,
    };

    fn set<const N: usize>(of: [u64; N]) -> BTreeSet<u64> {
        of.into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_backed_from_the_request_time_not_the_response_time() {
        let contact = LastContact::new(Slowdown::default());
        let sets = [set([1, 2, 3])];
        assert_eq!(
            contact.quorum_contact(1, LEADER, &[set([1])]),
            Some(Instant::now()),
            "alone it has its own word"
        );
        assert_eq!(contact.quorum_contact(1, LEADER, &sets), None);
        let sent = Instant::now();
        tokio::time::advance(Duration::from_secs(5)).await;
        contact.follows(2, LEADER, sent);
        assert_eq!(contact.quorum_contact(1, LEADER, &sets), Some(sent));
        let later = Instant::now();
        contact.follows(2, LEADER, later);
        contact.follows(2, LEADER, sent);
        assert_eq!(
            contact.quorum_contact(1, LEADER, &sets),
            Some(later),
            "a response that was overtaken takes nothing back"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn late_appends_lengthen_the_timeouts_but_outages_and_new_leaders_do_not() {
        let factor = async |gap_ms: u64, terms: [u64; 3]| {
            let contact = LastContact::new(Slowdown::default());
            for term in terms {
                contact.record_append(LeaderId { term, node_id: 1 });
                tokio::time::advance(Duration::from_millis(gap_ms)).await;
            }
            contact.slowdown().factor()
        };
        assert_eq!(factor(150, [4, 4, 4]).await, 1);
        assert_eq!(factor(1_100, [4, 4, 4]).await, 5);
        assert_eq!(factor(1_100, [4, 5, 6]).await, 1);
        assert_eq!(factor(6_000, [4, 4, 4]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn every_voter_set_needs_a_majority_and_counts_the_leader_only_as_a_voter() {
        let contact = LastContact::new(Slowdown::default());
        let now = Instant::now();
        contact.follows(2, LEADER, now);
        assert_eq!(
            contact.quorum_contact(1, LEADER, &[set([1, 2, 3]), set([3, 4, 5])]),
            None
        );
        assert_eq!(contact.quorum_contact(1, LEADER, &[set([2, 3, 4])]), None);
        contact.follows(3, LEADER, now);
        assert_eq!(
            contact.quorum_contact(1, LEADER, &[set([2, 3, 4])]),
            Some(now)
        );
        assert_eq!(
            contact.quorum_contact(1, LEADER, &[set([1, 2, 3, 4])]),
            Some(now),
            "two of four are no majority"
        );
        assert_eq!(contact.quorum_contact(1, LEADER, &[]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_of_an_earlier_term_does_not_back_a_later_leader() {
        let contact = LastContact::new(Slowdown::default());
        let sets = [set([1, 2, 3])];
        let later = LeaderId {
            term: 5,
            node_id: 1,
        };
        contact.follows(2, LEADER, Instant::now());
        assert_eq!(contact.quorum_contact(1, later, &sets), None);
        contact.follows(2, later, Instant::now());
        contact.follows(2, LEADER, Instant::now());
        assert!(contact.quorum_contact(1, later, &sets).is_some());
        assert!(!contact.is_over(LEADER));
        contact.led(LeaderId {
            term: 4,
            node_id: 3,
        });
        assert!(contact.is_over(LEADER) && !contact.is_over(later));
    }
}
