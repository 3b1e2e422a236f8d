//! Writes the chunks of another manager's snapshot to a file.

use std::{
    fmt,
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use crate::{
    platform::disk::{Disk, FileOut},
    raft_types::SnapshotFile,
};

/// A file that is being received. Removed on drop, unless it has become a local snapshot by then.
pub(crate) struct IncomingSnapshot {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Option<Box<dyn FileOut>>,
}

impl fmt::Debug for IncomingSnapshot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Incoming")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl IncomingSnapshot {
    pub(super) fn new(disk: Arc<dyn Disk>, file: SnapshotFile) -> Self {
        Self {
            disk,
            path: file.path,
            file: None,
        }
    }

    pub(crate) async fn write(&mut self, chunk: Vec<u8>) -> io::Result<()> {
        let files = self.disk.files();
        let path = self.path.clone();
        let file = self.file.take();
        let write = move || {
            let mut file = match file {
                Some(file) => file,
                None => files.create(&path)?,
            };
            file.write_all(&chunk)?;
            Ok(file)
        };
        self.file = Some(self.disk.run(write).await?);
        Ok(())
    }

    /// Closes the file and returns it, with everything that was written.
    pub(crate) fn file(&mut self) -> SnapshotFile {
        self.file = None;
        SnapshotFile {
            path: self.path.clone(),
        }
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        self.file = None;
        match self.disk.files().remove(&self.path) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.path.display(), error = %why, "an unused snapshot remains");
            }
            // The file has its final name already, or it was never written.
            Ok(()) | Err(_) => {}
        }
    }
}
