//! Commands about registry credentials. Services are not affected: nodes request them with each
//! pull.

use muster_types::{
    file::SealedContent,
    registry::{Registry, StoredCredentials},
    version::Version,
};

use super::EntryStamp;
use crate::{rejection::Rejection, state::State};

/// Maximum number of registries with credentials. Clusters use a handful, and every snapshot contains
/// them.
const CREDENTIALS_MAX: usize = 100;

/// Stores credentials in place of the earlier ones.
pub(super) fn store(
    state: &mut State,
    stamp: EntryStamp,
    registry: &Registry,
    username: &str,
    secret: &SealedContent,
) -> Result<Version, Rejection> {
    if state.credentials.len() >= CREDENTIALS_MAX && !state.credentials.contains_key(registry) {
        return Err(Rejection::TooManyCredentials {
            max: CREDENTIALS_MAX,
        });
    }
    let stored = StoredCredentials {
        registry: registry.clone(),
        version: stamp.version(),
        created_at: stamp.at,
        username: username.to_owned(),
        secret: secret.clone(),
    };
    state.credentials.insert(registry.clone(), stored);
    Ok(stamp.version())
}

pub(super) fn remove(
    state: &mut State,
    stamp: EntryStamp,
    registry: &Registry,
) -> Result<Version, Rejection> {
    match state.credentials.remove(registry) {
        Some(_) => Ok(stamp.version()),
        None => Err(Rejection::NoCredentials(registry.clone())),
    }
}
