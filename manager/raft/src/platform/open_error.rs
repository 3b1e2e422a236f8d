//! Reasons for rejecting a manager's directory. The user reads the messages.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The host is a member of a cluster, but its store is missing.
    #[error(
        "the store {} is missing; {}",
        path.display(),
        go_on(path)
    )]
    Missing { path: PathBuf },
    #[error(
        "the directory {} cannot be used ({source}); give the daemon's user the right to read and \
         write it, or choose another with --data-dir",
        path.display()
    )]
    Unusable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "another muster daemon uses {}; stop it, or choose another directory with --data-dir",
        path.display()
    )]
    InUse { path: PathBuf },
    #[error(
        "the store in {} was written by format {found}, this muster reads {known}; run the muster \
         version that wrote it",
        path.display()
    )]
    Format {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    #[error(
        "the log in {} has an entry of format {found}, this muster reads {known}; run the muster version that wrote it",
        path.display()
    )]
    LogFormat {
        path: PathBuf,
        found: u16,
        known: u16,
    },
    #[error(
        "the store in {} is damaged: {what}; {}",
        path.display(),
        go_on(path)
    )]
    Damaged { path: PathBuf, what: String },
}

/// Returns the user's next steps. An old copy of a store would take back votes and acknowledgements
/// that other managers rely on. So a manager starts afresh if there are others. A store is useless
/// without the membership that is recorded beside it, so both are moved away together. The rest of the
/// data directory stays, because it has the volumes of the embedded engine.
fn go_on(store: &Path) -> String {
    let dir = store.parent().unwrap_or(store).display();
    format!(
        "move the directories manager, member and agent out of {dir}; if the cluster has other \
         managers, run `muster node rm --force NODE` for this node on one of them and join again with \
         a token; if this was the only one, restore a backup with `muster restore FILE`, or create a \
         new cluster with `muster init`"
    )
}

impl OpenError {
    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> Self {
        OpenError::Damaged {
            path: path.to_owned(),
            what: what.into(),
        }
    }
}
