//! Notices when the node has left its cluster.

use std::{fs, io, os::unix::fs::MetadataExt, path::PathBuf};

use tokio::time::sleep;

use super::DIR_POLL_INTERVAL;

/// The directory of the node's membership. It is removed when the node leaves its cluster. If the host
/// joins again, another directory has the same path.
#[derive(Debug)]
pub(super) struct MembershipDir {
    path: PathBuf,
    /// Keeps the kernel from giving the number of the inode to the next directory.
    open: fs::File,
}

impl MembershipDir {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let open = fs::File::open(&path)?;
        Ok(Self { path, open })
    }

    pub(super) fn is_here(&self) -> bool {
        let inode = |file: io::Result<fs::Metadata>| file.map(|file| (file.dev(), file.ino())).ok();
        inode(fs::metadata(&self.path)) == inode(self.open.metadata())
    }

    pub(super) async fn gone(&self) {
        while self.is_here() {
            sleep(DIR_POLL_INTERVAL).await;
        }
    }
}
