//! A leader that has been succeeded renews no node's lease. A node counts its lease from the
//! sending of the last heartbeat that was acknowledged. The next leader counts it from the moment it
//! began to lead. A task that stops in isolation runs at most once only if the first moment is
//! never later than the second.
//!
//! Proved with a planted bug: heartbeats that are acknowledged by every manager that believes it leads.

use std::collections::BTreeMap;

use muster_types::{id::NodeId, version::Term};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub struct LeaseObservations(BTreeMap<Term, (u64, Instant)>);

impl LeaseObservations {
    pub fn leads(&mut self, term: Term, raft_id: u64) {
        self.0.entry(term).or_insert((raft_id, Instant::now()));
    }

    /// Checks that the manager may acknowledge the heartbeat that the node sent at this time.
    pub fn renewed(&self, node: NodeId, raft_id: u64, sent: Instant) -> Result<(), String> {
        // A manager that leads again counts every lease anew.
        let own = self
            .0
            .iter()
            .rfind(|(_, (leader, _))| *leader == raft_id)
            .map(|(term, _)| *term);
        let mut later = self.0.iter().filter(|(term, _)| Some(**term) > own);
        match later.find(|(_, (_, began))| *began < sent) {
            Some((term, (_, began))) => Err(format!(
                "manager {raft_id} renewed the lease of node {node} from {} ms after another \
                 began to lead in term {term}",
                (sent - *began).as_millis()
            )),
            None => Ok(()),
        }
    }
}
