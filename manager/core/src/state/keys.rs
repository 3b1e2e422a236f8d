//! Which cluster key is in use, and the progress of a rotation. [`crate::cluster::keys`] has the rules.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    time::Timestamp,
    trust::KeyId,
    version::{RaftId, Version},
};
use serde::{Deserialize, Serialize};

use super::{State, StoredCertificate};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The keys that have followed the cluster's first one. The last encrypts.
    pub later: Vec<KeyId>,
    pub current_since: Option<Timestamp>,
    /// Fingerprints of the secrets under former keys. A deployment can bring such content back under the current key.
    pub exposed_secrets: BTreeSet<u64>,
    pub rotation: Option<KeyRotation>,
    pub finished_at: Option<Timestamp>,
    /// Clients may still trust a former root of the local authority.
    pub had_local_root: bool,
    /// A rotation has found the ACME account with another key: a thief's, or one that was lost with a leader.
    pub has_lost_account: bool,
    /// The original of this restored cluster may still use the account.
    pub is_account_inherited: bool,
    /// Certificates of routes with a former key, and their hosts, until they are replaced and revoked.
    pub certificates: Vec<(String, StoredCertificate)>,
    /// The expiry of certificates that the authority would not revoke, by host.
    pub unrevoked: BTreeMap<String, Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    pub stage: RotationStage,
    /// Of the command that began the stage, or offered its key.
    pub version: Version,
    pub stage_at: Timestamp,
    /// The last error of a request to the ACME authority.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationStage {
    /// The managers store the next key. It encrypts nothing until all have it.
    ClusterKey {
        offered: Option<KeyId>,
        holders: BTreeSet<RaftId>,
    },
    Root,
    Account {
        is_refused: bool,
    },
    Certificates,
    /// Each store gets a state with all new keys.
    Backups,
}

impl KeyState {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// `None` stands for the cluster's first key.
    #[must_use]
    pub fn current(&self) -> Option<KeyId> {
        self.later.last().copied()
    }

    /// Returns whether a former key opens this ciphertext.
    #[must_use]
    pub fn is_exposed(&self, sealed: &[u8]) -> bool {
        KeyId::of_sealed(sealed) != self.current()
    }

    #[must_use]
    pub fn stage(&self) -> Option<&RotationStage> {
        self.rotation.as_ref().map(|rotation| &rotation.stage)
    }

    /// Returns the key that this manager has yet to store.
    #[must_use]
    pub fn offered_to(&self, manager: RaftId) -> Option<KeyId> {
        let RotationStage::ClusterKey { offered, holders } = self.stage()? else {
            return None;
        };
        offered.filter(|_| !holders.contains(&manager))
    }

    /// Returns whether a rotation waits for a later backup of the state than this one.
    #[must_use]
    pub fn needs_backup_after(&self, last: Option<&(Timestamp, String)>) -> bool {
        self.rotation.as_ref().is_some_and(|rotation| {
            rotation.stage == RotationStage::Backups
                && last.is_none_or(|(at, _)| *at <= rotation.stage_at)
        })
    }
}

impl State {
    #[must_use]
    pub fn keys(&self) -> &KeyState {
        &self.keys
    }
}
