//! The words for a backup in a store, which managers and clients share.

use crate::v1::{StoredBackup, stored_backup::Origin};

impl StoredBackup {
    /// Returns the id as restic shows it.
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }

    #[must_use]
    pub fn describe_origin(&self) -> String {
        match self.origin() {
            Origin::Own => "this volume".to_owned(),
            Origin::EarlierVolume => "an earlier volume".to_owned(),
            Origin::RestoredCluster => "a restored cluster".to_owned(),
            Origin::OtherCluster => format!("cluster {}", self.cluster.escape_debug()),
            Origin::Unspecified => "another volume".to_owned(),
        }
    }
}
