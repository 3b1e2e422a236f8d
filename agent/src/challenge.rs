//! Random numbers with which a manager distinguishes this host from a clone of it.
//!
//! A clone has the node's key, so a certificate does not identify a host. Each request that depends on the host
//! carries a new challenge. The manager sends it to the node's recorded address, and the daemon there says whether it
//! has issued it.
//!
//! The challenges belong to the process, because its agent may restart between a request and the check. They are drawn
//! for each request, because the clone of a running virtual machine also has its memory.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
    sync::Mutex,
    time::Instant,
};

use muster_types::lock::MutexExt;

/// Maximum number of remembered challenges. A check follows its request within seconds, and a node sends a few requests
/// in each second at most.
const ISSUED_MAX: usize = 1_024;

static ISSUED: Mutex<VecDeque<u64>> = Mutex::new(VecDeque::new());

/// Returns a new challenge. It is never zero, which stands for none on the wire.
#[must_use]
pub fn issue() -> u64 {
    // The time differs even between two clones whose random number generators have the same state.
    let challenge = RandomState::new().hash_one(Instant::now()).max(1);
    let mut issued = ISSUED.locked();
    if issued.len() == ISSUED_MAX {
        issued.pop_front();
    }
    issued.push_back(challenge);
    challenge
}

/// Returns whether this process has issued the challenge.
#[must_use]
pub fn is_own(challenge: u64) -> bool {
    ISSUED.locked().contains(&challenge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_knows_only_its_own_challenges() {
        let first = issue();
        let second = issue();
        assert_ne!(first, second);
        assert!(is_own(first) && is_own(second));
        assert!(!is_own(!first) && !is_own(0));
    }
}
