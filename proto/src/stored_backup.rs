//! The words for a backup in a store, which managers and clients share.

use std::time::Duration;

use crate::v1::{StackBackup, StoredBackup, stored_backup::Origin};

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

impl StackBackup {
    /// Returns the backups of its volumes.
    pub fn backups(&self) -> impl Iterator<Item = &StoredBackup> {
        self.parts.iter().filter_map(|part| part.backup.as_ref())
    }

    #[must_use]
    pub fn backup_ids(&self) -> Vec<String> {
        self.backups().map(|backup| backup.id.clone()).collect()
    }

    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }

    /// Returns the time of its oldest part.
    #[must_use]
    pub fn created_at(&self) -> u64 {
        self.backups()
            .map(|backup| backup.created_at)
            .min()
            .unwrap_or_default()
    }

    /// Returns the time from its oldest to its newest part, or `None` if all were captured at one moment.
    #[must_use]
    pub fn spread(&self) -> Option<Duration> {
        let mut backups = self.backups();
        let first = backups.next()?;
        if backups.all(|backup| !first.moment.is_empty() && backup.moment == first.moment) {
            return None;
        }
        let newest = self.backups().map(|backup| backup.created_at).max()?;
        Some(Duration::from_millis(newest - self.created_at()))
    }
}
