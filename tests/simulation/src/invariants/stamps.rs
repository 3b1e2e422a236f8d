//! Time in the state never goes back, however wrong the clocks of the leaders are.
//!
//! Not proved with a planted bug.

use std::collections::BTreeMap;

use muster_types::time::Timestamp;

/// Stamp of each applied index, as last reported by any manager.
#[derive(Debug, Default)]
pub struct StampObservations(BTreeMap<u64, Timestamp>);

impl StampObservations {
    pub fn applied(
        &mut self,
        raft_id: u64,
        before: &mut Option<(u64, Timestamp)>,
        index: u64,
        stamp: Timestamp,
    ) -> Result<(), String> {
        self.0.insert(index, stamp);
        let earlier = before.replace((index, stamp));
        match earlier {
            Some((at, earlier)) if index > at && stamp < earlier => Err(format!(
                "on manager {raft_id} time goes back from {earlier} at {at} to {stamp} at {index}"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
