//! The key that unlocks managers, and what it locks.
//!
//! The replicated state has the key encrypted with the cluster key so that every manager knows it. A
//! manager's disk has the cluster key encrypted with the unlock key.

use muster_core::state::State;
use muster_proto::unlock_key::UnlockKey;
use muster_types::file::SealedContent;

use super::{ClusterKey, SealError, cluster_key::random};

/// Associated data for the encryption of the unlock key.
const UNLOCK_KEY: &[u8] = b"muster unlock key, 1";
/// Associated data for the encryption of what a manager's disk has.
const LOCKED: &[u8] = b"muster locked keys, 1";

/// Creates an unlock key.
pub fn generate() -> Result<UnlockKey, SealError> {
    random().map(UnlockKey::from_bytes)
}

/// Encrypts a manager's own keys for its disk.
pub fn lock(key: &UnlockKey, keys: &[u8]) -> Result<Vec<u8>, SealError> {
    locking(key)?.seal(keys, LOCKED)
}

/// Decrypts the result of [`lock`].
pub fn unlock(key: &UnlockKey, locked: &[u8]) -> Result<Vec<u8>, SealError> {
    locking(key)?.open(locked, LOCKED)
}

fn locking(key: &UnlockKey) -> Result<ClusterKey, SealError> {
    ClusterKey::from_bytes(key.bytes())
}

pub fn seal(cluster: &ClusterKey, key: &UnlockKey) -> Result<SealedContent, SealError> {
    cluster
        .seal(key.bytes(), UNLOCK_KEY)
        .map(SealedContent::new)
}

/// Returns the unlock key of a cluster. `None` if its managers start without one.
pub fn of(state: &State, cluster: &ClusterKey) -> Result<Option<UnlockKey>, SealError> {
    let sealed = state
        .cluster()
        .and_then(|cluster| cluster.unlock_key.as_ref());
    let Some(sealed) = sealed else {
        return Ok(None);
    };
    let key = cluster.open(sealed.bytes(), UNLOCK_KEY)?;
    let key = key.try_into().map_err(|_| SealError::Unopened)?;
    Ok(Some(UnlockKey::from_bytes(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_unlocks() {
        let key = generate().unwrap();
        let other = generate().unwrap();
        let locked = lock(&key, b"keys").unwrap();
        assert_eq!(unlock(&key, &locked).unwrap(), b"keys");
        assert_eq!(unlock(&other, &locked), Err(SealError::Unopened));
    }
}
