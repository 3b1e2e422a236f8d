//! Decides which manager to try next, and after which delay. Pure: random numbers are arguments.
//!
//! All known managers are tried one after the other with hardly any delay. Then there is a backoff,
//! which doubles each time. A manager that does not respond does not block the others. The next one
//! is tried while it is silent, and it is tried again when its turn comes. The reason is that
//! packets sent into a network cut are lost for good, and the kernel repeats them only long after
//! the network is back. A manager that names the leader is believed a few times only, because it
//! may be behind.

use std::{collections::BTreeSet, time::Duration};

/// Backoff after the first round in which no manager served. An election takes about a second, and a
/// manager that is contacted during an election holds its response until it is over.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// Longest backoff. It is well under the lease of 3 s so that an agent that can reach a manager
/// again does so before it is taken for dead.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum delay within a round and after a session that closed. The random part keeps a thousand
/// agents from arriving at the same moment.
const JITTER: Duration = Duration::from_millis(50);
/// Time to wait for a manager before another one is tried at the same time. After a network cut, an
/// agent waits at most this long, which is a small part of what is then left of the lease.
const BESIDE: Duration = Duration::from_millis(200);
/// Number of tries at that pace. They last for as long as the lease may still hold. Later tries
/// come at the longest backoff.
const HURRIED_TRIES: u32 = 15;
/// Maximum number of redirects. Managers that send an agent on to one another do not agree on the
/// leader.
const REDIRECTS_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct Candidates {
    /// Addresses in the order in which they are tried. Never empty once one was known.
    addresses: Vec<String>,
    /// Index of the manager that is tried next.
    turn: usize,
    /// Number of managers that rejected this node since the last backoff or session.
    rejected: usize,
    /// Number of managers tried since the last session.
    tried: u32,
    redirects: u32,
    limit: Duration,
    /// Manager that is tried next, out of turn.
    leader: Option<String>,
}

impl Candidates {
    pub(super) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses: each_once(addresses),
            turn: 0,
            rejected: 0,
            tried: 0,
            redirects: 0,
            limit: BACKOFF_FIRST,
            leader: None,
        }
    }

    /// Replaces the known addresses. The manager whose turn it is stays next if it is still known.
    pub(super) fn learn(&mut self, addresses: Vec<String>) {
        let now = self.addresses.get(self.turn).cloned();
        self.addresses = each_once(addresses);
        self.turn = now
            .and_then(|now| self.addresses.iter().position(|known| *known == now))
            .unwrap_or(0);
    }

    /// Like [`Candidates::learn`], for addresses from a manager that called. If one of them was not
    /// known, it is tried next, the hurried tries begin again, and the function returns true.
    pub(super) fn called(&mut self, addresses: Vec<String>) -> bool {
        let news = addresses
            .iter()
            .find(|address| !self.addresses.contains(address))
            .cloned();
        self.learn(addresses);
        let Some(place) =
            news.and_then(|news| self.addresses.iter().position(|known| *known == news))
        else {
            return false;
        };
        self.turn = place;
        self.tried = 0;
        self.limit = BACKOFF_FIRST;
        true
    }

    /// Returns `None` if no manager is known that may be tried.
    pub(super) fn next(&mut self, may_be_tried: impl Fn(&str) -> bool) -> Option<String> {
        let count = self.addresses.len();
        let in_turn = || (self.turn..self.turn + count).map(|place| &self.addresses[place % count]);
        let leader = self.leader.take().filter(|leader| may_be_tried(leader));
        let next = leader.or_else(|| in_turn().find(|address| may_be_tried(address)).cloned())?;
        if let Some(place) = self.addresses.iter().position(|known| *known == next) {
            self.turn = (place + 1) % count;
        }
        self.tried = self.tried.saturating_add(1);
        Some(next)
    }

    /// Returns the delay before another manager is tried while the earlier ones are silent.
    pub(super) fn beside(&self) -> Duration {
        if self.tried < HURRIED_TRIES {
            BESIDE
        } else {
            BACKOFF_MAX
        }
    }

    /// Handles a manager's redirect to the leader. Returns the delay before the next manager is
    /// tried. `chance`, here and below, is any number.
    pub(super) fn redirected(&mut self, leader: String, chance: u32) -> Duration {
        if self.redirects == REDIRECTS_MAX {
            return self.rejected(chance);
        }
        self.redirects += 1;
        self.leader = Some(leader);
        Duration::ZERO
    }

    pub(super) fn rejected(&mut self, chance: u32) -> Duration {
        self.rejected += 1;
        if self.rejected < self.addresses.len() {
            JITTER.mul_f64(part(chance))
        } else {
            self.delay(chance)
        }
    }

    /// Handles a closed session. `leader` is the manager that leads instead, if one was named.
    /// The next session is sought in a hurry only after a session that lasted.
    pub(super) fn served(
        &mut self,
        was_stable: bool,
        leader: Option<String>,
        chance: u32,
    ) -> Duration {
        self.leader = leader;
        self.tried = 0;
        if was_stable {
            self.rejected = 0;
            self.redirects = 0;
            self.limit = BACKOFF_FIRST;
            return JITTER.mul_f64(part(chance));
        }
        self.delay(chance)
    }

    fn delay(&mut self, chance: u32) -> Duration {
        self.rejected = 0;
        self.redirects = 0;
        let delay = self.limit / 2 + (self.limit / 2).mul_f64(part(chance));
        self.limit = (self.limit * 2).min(BACKOFF_MAX);
        delay
    }
}

fn part(chance: u32) -> f64 {
    f64::from(chance) / f64::from(u32::MAX)
}

fn each_once(addresses: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    addresses
        .into_iter()
        .filter(|address| seen.insert(address.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANCE: u32 = u32::MAX;

    fn three() -> Candidates {
        Candidates::new(["a", "b", "a", "c"].map(str::to_owned).into())
    }

    fn next(candidates: &mut Candidates) -> String {
        candidates.next(|_any| true).expect("one is known")
    }

    /// Returns the manager that was tried and the delay after its rejection.
    fn rejected(candidates: &mut Candidates) -> (String, u128) {
        (next(candidates), candidates.rejected(CHANCE).as_millis())
    }

    #[test]
    fn round_has_no_delays_and_backoff_doubles_to_its_limit() {
        let mut candidates = three();
        let tried: Vec<_> = (0..8).map(|_| rejected(&mut candidates)).collect();
        let expected = [
            ("a", 50),
            ("b", 50),
            ("c", 100),
            ("a", 50),
            ("b", 50),
            ("c", 200),
            ("a", 50),
            ("b", 50),
        ];
        assert_eq!(
            tried[..],
            expected.map(|(manager, delay)| (manager.to_owned(), delay))
        );
        let longest = (0..30).map(|_| rejected(&mut candidates).1).max();
        assert_eq!(longest, Some(BACKOFF_MAX.as_millis()));
    }

    #[test]
    fn silent_managers_are_tried_in_turn_and_less_often_after_a_while() {
        let mut candidates = three();
        let mut delays = Vec::new();
        let tried: Vec<_> = (0..20)
            .map(|_| {
                let tried = next(&mut candidates);
                delays.push(candidates.beside());
                tried
            })
            .collect();
        assert_eq!(tried[..4], ["a", "b", "c", "a"]);
        assert_eq!(
            (delays[0], delays[13], delays[14], delays[19]),
            (BESIDE, BESIDE, BACKOFF_MAX, BACKOFF_MAX)
        );
        candidates.served(true, None, CHANCE);
        assert_eq!(candidates.beside(), BESIDE);
        assert_eq!(
            candidates.next(|manager| manager == "b").as_deref(),
            Some("b")
        );
        assert_eq!(next(&mut candidates), "c");
        assert_eq!(candidates.next(|_none| false), None);
    }

    #[test]
    fn named_leader_is_tried_at_once_but_not_forever() {
        let mut candidates = three();
        let mut to = |leader: &str| {
            let tried = next(&mut candidates);
            (
                tried,
                candidates.redirected(leader.to_owned(), CHANCE).as_millis(),
            )
        };
        assert_eq!(to("c"), ("a".to_owned(), 0));
        assert_eq!(to("z"), ("c".to_owned(), 0), "also one that was not known");
        assert_eq!(to("c"), ("z".to_owned(), 0));
        assert_eq!(to("z"), ("c".to_owned(), 50), "they go round in circles");
        assert_eq!(next(&mut candidates), "a");
    }

    #[test]
    fn after_a_session_another_manager_or_the_named_leader_is_tried() {
        let mut candidates = three();
        assert_eq!(next(&mut candidates), "a");
        assert_eq!(candidates.served(true, None, CHANCE), JITTER);
        assert_eq!(next(&mut candidates), "b");
        candidates.served(true, Some("a".to_owned()), CHANCE);
        assert_eq!(next(&mut candidates), "a");
        let mut alone = Candidates::new(vec!["a".to_owned()]);
        alone.served(true, None, CHANCE);
        assert_eq!(rejected(&mut alone), ("a".to_owned(), 100));
        assert_eq!(Candidates::new(Vec::new()).next(|_any| true), None);
    }

    #[test]
    fn sessions_that_close_at_once_are_retried_with_backoff() {
        let mut candidates = three();
        let delays: Vec<_> = (0..10)
            .map(|_| candidates.served(false, None, CHANCE).as_millis())
            .collect();
        assert_eq!(
            delays,
            [100, 200, 400, 800, 1_000, 1_000, 1_000, 1_000, 1_000, 1_000]
        );
        assert_eq!(
            candidates.served(true, None, CHANCE),
            JITTER,
            "this one lasted"
        );
        assert_eq!(candidates.served(false, None, CHANCE), BACKOFF_FIRST);
    }

    #[test]
    fn manager_that_called_is_tried_next() {
        let mut candidates = three();
        (0..20).for_each(|_| drop(next(&mut candidates)));
        assert_eq!(candidates.beside(), BACKOFF_MAX);
        assert!(
            !candidates.called(["b", "a", "c"].map(str::to_owned).into()),
            "nothing new"
        );
        assert_eq!(candidates.beside(), BACKOFF_MAX);
        assert!(candidates.called(["b", "d", "a", "c"].map(str::to_owned).into()));
        assert_eq!(
            (candidates.beside(), next(&mut candidates)),
            (BESIDE, "d".to_owned())
        );
    }

    #[test]
    fn a_new_list_of_managers_replaces_the_old_one() {
        let mut candidates = three();
        next(&mut candidates);
        candidates.learn(["c", "b"].map(str::to_owned).into());
        assert_eq!(next(&mut candidates), "b", "it was its turn");
    }
}
