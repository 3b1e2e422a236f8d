//! The snapshot formats of states that no leader has raised to format 16 yet.
//!
//! The format is part of the state's digest. A follower of this version must give such a state the same format as its
//! leader of version 0.3 does, or their digests would differ.

use crate::state::State;

/// Returns the snapshot format of a state whose log format is below 16.
pub(super) fn old_format(state: &State) -> Option<u16> {
    match state.newest_entry {
        0..=3 => Some(2),
        // Each of these log formats has a part of format 13.
        11 | 12 => Some(12),
        log_format @ (4..=10 | 13..=15) => Some(log_format - 1),
        16.. => None,
    }
}
