//! Transfer of leadership without an election timeout. The leader holds back proposals, sends the
//! successor the entries that it lacks, and requests that it stand for election at once. Used before this
//! leader stops, and before it is removed from the group.
//!
//! Acknowledged entries are safe, because the winner needs the votes of a majority, as in any
//! election. If no other manager takes over, this one continues to lead.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::consensus::{
    members::{Group, Members},
    proposer::IN_FLIGHT_MAX,
};

/// Maximum wait for entries that are being written when proposals are held back.
const QUIET_MAX: Duration = Duration::from_millis(500);
/// Maximum time for the successor to receive the last entries.
const CATCH_UP_MAX: Duration = Duration::from_millis(300);
/// Maximum time for the request to reach the successor, and for the election. Votes are written to
/// two or three disks, which may be slow.
const ELECTION_MAX: Duration = Duration::from_millis(1_500);
/// Maximum successors that are tried.
const TRIED_MAX: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandOverError {
    #[error("this manager does not lead")]
    NotLeader,
    #[error("no other manager that has all log entries can be reached")]
    NoSuccessor,
    #[error("no other manager took over: {0}")]
    NotTaken(String),
}

#[derive(Clone, Debug)]
pub struct Succession {
    pub(crate) members: Members,
    /// One permit for each proposal under way; see [`crate::consensus::proposer`].
    pub(crate) proposals: Arc<Semaphore>,
}

/// Returns the managers that could take over, the best first.
fn successors(group: &Group, me: u64) -> Vec<u64> {
    let others = group
        .voters
        .iter()
        .filter(|id| **id != me && group.is_reachable(**id, me));
    let mut ranked: Vec<u64> = others.copied().collect();
    // In an idle cluster, a manager that has just died has the same log as the others.
    ranked.sort_by_key(|id| (Reverse(group.matched.get(id)), group.silence.get(id)));
    ranked
}

impl Succession {
    /// Returns once another manager leads.
    pub async fn hand_over(&self) -> Result<(), HandOverError> {
        let began = Instant::now();
        let me = self.members.me();
        if !self.members.is_leading() {
            return Err(HandOverError::NotLeader);
        }
        // The permits are held until the end. If some cannot be acquired, an entry may overtake the
        // request to the successor, and the election decides.
        let all = u32::try_from(IN_FLIGHT_MAX).unwrap_or(u32::MAX);
        let _held = timeout(QUIET_MAX, self.proposals.acquire_many(all)).await;
        let mut failed = HandOverError::NoSuccessor;
        for successor in successors(&self.members.now(), me)
            .into_iter()
            .take(TRIED_MAX)
        {
            let caught_up = |group: &Group| group.is_current(successor, me, 0);
            if timeout(CATCH_UP_MAX, self.members.until(caught_up))
                .await
                .is_err()
            {
                continue;
            }
            match self.give_to(successor).await {
                Ok(()) => {
                    tracing::info!(to = successor, took = ?began.elapsed(), "leadership handed over");
                    return Ok(());
                }
                Err(why) => failed = HandOverError::NotTaken(why),
            }
        }
        Err(failed)
    }

    async fn give_to(&self, successor: u64) -> Result<(), String> {
        let given = async {
            self.members
                .hand_over(successor)
                .await
                .map_err(|why| why.to_string())?;
            self.members.led_by_another().await;
            Ok(())
        };
        timeout(ELECTION_MAX, given)
            .await
            .unwrap_or_else(|_elapsed| Err("it was not elected in time".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn successors_are_ranked_by_their_log_without_silent_managers() {
        let group = Group {
            voters: BTreeSet::from([1, 2, 3, 4, 5]),
            matched: BTreeMap::from([(1, 90), (2, 80), (3, 90), (4, 90), (5, 99)]),
            silence: BTreeMap::from([
                (2, Duration::ZERO),
                (3, Duration::from_secs(1)),
                (4, Duration::ZERO),
            ]),
            ..Group::default()
        };
        assert_eq!(successors(&group, 1), [4, 3, 2]);
    }
}
