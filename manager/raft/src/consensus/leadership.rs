//! The leader as this manager knows it, and the majority that confirms this manager as leader.
//!
//! Openraft alone does not report the leader in time. While its task waits for this manager's disk,
//! it reports nothing, and the others may have another leader meanwhile. This module therefore
//! checks openraft's last report again on a timer, together with the messages that have passed
//! between the managers since.

use std::{ops::Range, time::Duration};

use muster_types::{election_timeout::ElectionTimeout, version::Term};
use openraft::ServerState;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{
        Metrics, Peer, Raft, last_contact::LastContact, propose_error::ProposeError, term_of,
    },
    platform::Slowdown,
};

/// Maximum delay until [`Service`] has published a change that openraft already knows.
const REPORT_AFTER: Duration = Duration::from_millis(5);

/// A leader without responses from a majority for this long has been replaced, or cannot change
/// anything. It grows with the grace of leases and not with the election timeout, so a leader that is cut off stops
/// before it finds its nodes down.
const ALONE_MAX: Duration = Duration::from_secs(2);
/// Width of the range from which a manager draws its election timeout.
const ELECTION_JITTER: Duration = Duration::from_millis(400);
/// Interval between checks while no event arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the range from which a manager draws its election timeout. At its end, every manager that can stand for
/// election has done so. A slowdown lengthens the default, so it adds nothing to a setting that is longer.
pub(crate) fn election_range(timeout: ElectionTimeout, slowdown: &Slowdown) -> Range<Duration> {
    let factor = slowdown.factor();
    let start = (timeout.duration()).max(ElectionTimeout::DEFAULT.duration() * factor);
    start..start + ELECTION_JITTER * factor
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Leadership {
    /// An election is under way, or cannot be won.
    #[default]
    Nobody,
    /// Another manager leads.
    Other { term: Term, leader: Peer },
    /// This manager leads. Until [`crate::replica::Replica::barrier`] has returned, entries of
    /// earlier leaders may be unapplied.
    Me { term: Term },
}

impl Leadership {
    #[must_use]
    pub fn leading(&self) -> Option<Term> {
        match self {
            Leadership::Me { term } => Some(*term),
            Leadership::Nobody | Leadership::Other { .. } => None,
        }
    }

    #[must_use]
    pub fn is_known(&self) -> bool {
        match self {
            Leadership::Me { .. } | Leadership::Other { .. } => true,
            Leadership::Nobody => false,
        }
    }

    fn of(metrics: &Metrics, contact: &LastContact, timeout: ElectionTimeout) -> Self {
        let leader_id = *metrics.vote.leader_id();
        let term = term_of(leader_id);
        let alone_max = ALONE_MAX + contact.slowdown().lease_grace();
        let missed_after = election_range(timeout, contact.slowdown()).end;
        match metrics.current_leader {
            None => Leadership::Nobody,
            // Openraft's word is not enough for this manager's own leadership, because its basis
            // may be long outdated.
            Some(leader) if leader == metrics.id => {
                let leads = metrics.state == ServerState::Leader && !contact.is_over(leader_id);
                match quorum_contact(metrics, contact) {
                    Some(at) if leads && at.elapsed() <= alone_max => Leadership::Me { term },
                    // The others may have a leader that is not known here, or this manager is about
                    // to lead.
                    Some(_) | None => Leadership::Nobody,
                }
            }
            // A silent leader counts as none, because this manager may not stand for election, or
            // may be unable to win one.
            Some(_) if contact.leader().elapsed() > missed_after => Leadership::Nobody,
            Some(leader) => match metrics.membership_config.membership().get_node(&leader) {
                Some(peer) => Leadership::Other {
                    term,
                    leader: peer.clone(),
                },
                None => Leadership::Nobody,
            },
        }
    }
}

fn quorum_contact(metrics: &Metrics, contact: &LastContact) -> Option<Instant> {
    let sets = metrics.membership_config.membership().get_joint_config();
    contact.quorum_contact(metrics.id, *metrics.vote.leader_id(), sets)
}

/// Confirmation by a majority that this manager leads. If a majority followed this leader at a
/// given moment or later, no other leader had been elected by then.
#[derive(Clone, Debug)]
pub struct QuorumContact {
    metrics: watch::Receiver<Metrics>,
    contact: LastContact,
    reported: watch::Receiver<Option<Instant>>,
}

impl QuorumContact {
    /// Returns true if a majority has acknowledged a message that was sent no longer than `within` ago.
    pub(crate) fn is_fresh(&self, within: Duration) -> bool {
        latest_contact(&self.metrics.borrow(), &self.contact)
            .is_some_and(|at| at.elapsed() <= within)
    }

    /// Like `is_fresh`, but also requires that an entry of this leader's own term is applied here.
    /// Then everything that earlier leaders acknowledged is applied too.
    pub fn has_caught_up(&self, within: Duration) -> bool {
        let metrics = self.metrics.borrow();
        let caught_up = metrics
            .last_applied
            .is_some_and(|last| last.leader_id == *metrics.vote.leader_id());
        caught_up
            && latest_contact(&metrics, &self.contact).is_some_and(|at| at.elapsed() <= within)
    }

    /// Returns once a majority has confirmed this leader for the moment `at`. Never returns if that
    /// does not happen. Cancel-safe.
    pub async fn since(mut self, at: Instant) {
        let behind =
            |confirmed: Option<Instant>| confirmed.is_some_and(|confirmed| confirmed >= at);
        if behind(latest_contact(&self.metrics.borrow(), &self.contact)) {
            return;
        }
        if self
            .reported
            .wait_for(|reported| behind(*reported))
            .await
            .is_err()
        {
            // The manager is stopping.
            std::future::pending().await
        }
    }
}

fn latest_contact(metrics: &Metrics, contact: &LastContact) -> Option<Instant> {
    (metrics.state == ServerState::Leader)
        .then(|| quorum_contact(metrics, contact))
        .flatten()
}

/// Handles openraft's response that this manager does not lead. Returns when openraft may be called
/// again.
pub(crate) async fn elsewhere(
    leadership: &mut watch::Receiver<Leadership>,
    leader: Option<Peer>,
    deadline: Instant,
) -> Result<(), ProposeError> {
    match leader {
        // Openraft names the last leader for as long as it knows of no other.
        Some(leader) if leadership.borrow().is_known() => Err(ProposeError::NotLeader {
            leader: leader.address,
        }),
        Some(_) | None => await_leader(leadership, deadline).await,
    }
}

/// Waits for a leader after openraft has reported that there is none. A leader that was published
/// before that response does not count.
async fn await_leader(
    leadership: &mut watch::Receiver<Leadership>,
    deadline: Instant,
) -> Result<(), ProposeError> {
    sleep_until(deadline.min(Instant::now() + REPORT_AFTER)).await;
    let known = timeout_at(deadline, leadership.wait_for(Leadership::is_known))
        .await
        .map(|known| known.map(drop));
    match known {
        // The channel keeps its last value after the sender is gone.
        Ok(_) if leadership.has_changed().is_err() => Err(ProposeError::Stopping),
        Ok(Ok(())) => Ok(()),
        Ok(Err(_closed)) => Err(ProposeError::Stopping),
        Err(_elapsed) => Err(ProposeError::NoLeader),
    }
}

/// Publishes the leadership until shutdown, or until Raft stops.
pub(crate) struct Service {
    raft: Raft,
    contact: LastContact,
    timeout: ElectionTimeout,
    leadership: watch::Sender<Leadership>,
    quorum_contact: watch::Sender<Option<Instant>>,
}

pub(crate) fn new(
    raft: Raft,
    contact: LastContact,
    timeout: ElectionTimeout,
) -> (Service, watch::Receiver<Leadership>, QuorumContact) {
    let (leadership, led) = watch::channel(Leadership::default());
    let (quorum_contact, reported) = watch::channel(None);
    let confirmed = QuorumContact {
        metrics: raft.metrics(),
        contact: contact.clone(),
        reported,
    };
    (
        Service {
            raft,
            contact,
            timeout,
            leadership,
            quorum_contact,
        },
        led,
        confirmed,
    )
}

impl Service {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut metrics = self.raft.metrics();
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut checked = Instant::now();
        loop {
            let gap = std::mem::replace(&mut checked, Instant::now()).elapsed();
            (self.contact.slowdown()).record_delay(gap.saturating_sub(POLL_INTERVAL));
            self.publish(&metrics.borrow_and_update());
            tokio::select! {
                () = stop.cancelled() => return,
                changed = metrics.changed() => if changed.is_err() { return },
                () = self.contact.noted() => {}
                _ = ticks.tick() => {}
            }
        }
    }

    fn publish(&self, metrics: &Metrics) {
        let now = Leadership::of(metrics, &self.contact, self.timeout);
        let confirmed = latest_contact(metrics, &self.contact);
        self.leadership.send_if_modified(|held| {
            let changed = *held != now;
            if changed {
                *held = now;
            }
            changed
        });
        self.quorum_contact
            .send_if_modified(|held| std::mem::replace(held, confirmed) != confirmed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::{Membership, testing::log_id};

    use super::*;
    use crate::consensus::{LEASE, StoredMembership, Vote};

    #[tokio::test(start_paused = true)]
    async fn a_leader_has_caught_up_after_an_entry_of_its_term_and_while_others_follow() {
        let contact = LastContact::new(Slowdown::default());
        let vote = Vote::new_committed(4, 1);
        let group = Membership::new(vec![BTreeSet::from([1, 2, 3])], None);
        let metrics = Metrics {
            vote,
            state: ServerState::Leader,
            last_applied: Some(log_id(3, 2, 8)),
            membership_config: StoredMembership::new(None, group).into(),
            ..Metrics::new_initial(1)
        };
        let (reported, now) = watch::channel(metrics);
        let quorum_contact = QuorumContact {
            metrics: now,
            contact: contact.clone(),
            reported: watch::channel(None).1,
        };
        contact.follows(2, *vote.leader_id(), Instant::now());
        assert!(
            quorum_contact.is_fresh(LEASE) && !quorum_contact.has_caught_up(LEASE),
            "what it applied last is of another leader"
        );
        reported.send_modify(|now| now.last_applied = Some(log_id(4, 1, 9)));
        assert!(quorum_contact.has_caught_up(LEASE));
        tokio::time::advance(LEASE + Duration::from_millis(1)).await;
        assert!(
            !quorum_contact.has_caught_up(LEASE),
            "nobody has followed for too long"
        );
    }
}
