//! A manager keeps to its vote whatever happens to it, and a leader has the votes of a majority.
//!
//! A term here is openraft's term together with the candidate's number. A manager may vote twice in
//! one of openraft's terms, for candidates with rising numbers, and two managers may lead in it one
//! after the other. This is safe because no manager ever goes back behind a vote that it gave, not
//! even after a loss of power. The check therefore reads the managers' responses at the moment they
//! are given, and the managers' disks when they start again.
//!
//! Proved with planted bugs: a vote that is granted before it is durable (found on the disk at a
//! start), a vote for every candidate that requests one (found in the responses), and a candidate
//! that leads with half of the votes (found by counting the voters).

use std::collections::{BTreeMap, BTreeSet};

use muster_raft::consensus::promise::Promise;
use muster_types::version::Term;

#[derive(Debug, Default)]
pub struct ElectionObservations {
    /// Latest term that each manager is bound to.
    bound: BTreeMap<u64, Term>,
    votes: BTreeMap<Term, BTreeSet<u64>>,
    leaders: BTreeMap<Term, u64>,
    /// Set once the cluster has formed. Before that, there are fewer voters.
    voters: Option<u64>,
}

impl ElectionObservations {
    pub fn formed(&mut self, voters: u64) {
        self.voters = Some(voters);
    }

    /// Checks a promise that a manager has made.
    pub fn promises(&mut self, raft_id: u64, promise: Promise) -> Result<(), String> {
        let bound = self.bound.entry(raft_id).or_insert(promise.term());
        let earlier = std::mem::replace(bound, promise.term().max(*bound));
        if let Promise::Vote(term) = promise {
            self.votes.entry(term).or_default().insert(raft_id);
        }
        if promise.term() < earlier {
            return Err(format!(
                "manager {raft_id} was bound to term {earlier} and says {promise:?}"
            ));
        }
        Ok(())
    }

    /// Checks the term that a manager finds on its disk when it starts.
    pub fn starts(&self, raft_id: u64, kept: Option<Term>) -> Result<(), String> {
        match self.bound.get(&raft_id) {
            Some(bound) if kept.is_none_or(|kept| kept < *bound) => Err(format!(
                "manager {raft_id} starts with term {kept:?} and had bound itself to {bound}"
            )),
            Some(_) | None => Ok(()),
        }
    }

    pub fn leads(&mut self, term: Term, raft_id: u64) -> Result<(), String> {
        match self.leaders.get(&term) {
            Some(first) if *first == raft_id => return Ok(()),
            Some(first) => {
                return Err(format!(
                    "managers {first} and {raft_id} both lead in term {term}"
                ));
            }
            None => drop(self.leaders.insert(term, raft_id)),
        }
        let Some(voters) = self.voters else {
            return Ok(());
        };
        // The leader's vote for itself is sent to nobody.
        let votes = self.votes.get(&term).map_or(0, |votes| {
            votes.iter().filter(|voter| **voter != raft_id).count()
        }) + 1;
        if votes as u64 > voters / 2 {
            return Ok(());
        }
        Err(format!(
            "manager {raft_id} leads in term {term} with {votes} votes of {voters}"
        ))
    }
}
