//! Two managers that applied the same number of commands have the same state.
//!
//! Not proved with a planted bug.

use std::collections::BTreeMap;

use muster_raft::replica::digest::StateDigest;

/// Number of commands from one digest to the next. Digests cost time, and all managers compute them
/// after the same commands so that they can be compared.
const EVERY: u64 = 16;

#[derive(Debug, Default)]
pub struct AgreementObservations(BTreeMap<u64, (u64, String)>);

impl AgreementObservations {
    #[must_use]
    pub fn wants(&self, applied: u64) -> bool {
        applied.is_multiple_of(EVERY)
    }

    pub fn applied(&mut self, raft_id: u64, found: StateDigest) -> Result<(), String> {
        let StateDigest {
            applied_index,
            digest,
        } = found;
        let (first, held) = self
            .0
            .entry(applied_index)
            .or_insert((raft_id, digest.clone()));
        if *held == digest {
            return Ok(());
        }
        Err(format!(
            "managers {first} and {raft_id} differ after {applied_index} commands: {held} and {digest}"
        ))
    }
}
