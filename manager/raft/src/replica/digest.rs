//! Digest of this manager's copy of the state, to compare managers from outside. Managers that have
//! applied the same number of commands must have the same digest.
//!
//! Computed on request, for `muster info --state-digest`. No decision depends on it.

use std::{
    fmt::Write as _,
    io::{self, Write},
};

use muster_core::state::State;
use ring::digest::{Context, SHA256};

use crate::replica::Replica;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// Index of the last applied command.
    pub applied_index: u64,
    /// SHA-256 of the state as a snapshot holds it, in hexadecimal digits.
    pub digest: String,
}

struct Hasher(Context);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Replica {
    /// Computes the digest of everything that this manager has applied, without querying other
    /// managers. This takes as long as a snapshot, so keep it off a runtime's threads.
    pub fn state_digest(&self) -> io::Result<StateDigest> {
        of(&self.read(State::clone))
    }
}

fn of(state: &State) -> io::Result<StateDigest> {
    let mut hasher = Hasher(Context::new(&SHA256));
    muster_codec::encode_state(&mut hasher, state).map_err(io::Error::other)?;
    let mut digest = String::new();
    for byte in hasher.0.finish().as_ref() {
        // Writing to a string cannot fail.
        let _written = write!(digest, "{byte:02x}");
    }
    Ok(StateDigest {
        applied_index: state.applied().index,
        digest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_state_has_the_same_digest() {
        let one = of(&State::default()).unwrap();
        let other = of(&State::default()).unwrap();
        assert_eq!(one, other);
        assert_eq!((one.applied_index, one.digest.len()), (0, 64));
    }
}
