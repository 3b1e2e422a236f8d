//! Reads a snapshot's file as the chunks that a transport sends.

use std::{
    fmt,
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};

use crate::platform::disk::{Disk, FileIn};

/// Size of a chunk. One chunk fits in a transport message, and a few of them fill a connection.
const CHUNK_BYTES: u64 = 256 << 10;

/// The bytes of a snapshot, to be sent in order.
pub struct Chunks {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Opened at the first chunk. Once open, the file may be removed, because a newer snapshot has
    /// arrived.
    file: Option<Box<dyn FileIn>>,
}

impl fmt::Debug for Chunks {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Chunks")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl Chunks {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self {
            disk,
            path,
            file: None,
        }
    }

    /// Returns the next chunk, or None after the last one. If a call is dropped, the data that it
    /// has read is lost, and the transfer must begin again.
    pub async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let files = self.disk.files();
        let path = self.path.clone();
        let file = self.file.take();
        let read = move || {
            let mut file = match file {
                Some(file) => file,
                None => files.open(&path)?,
            };
            let mut chunk = Vec::new();
            file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok((file, chunk))
        };
        let (file, chunk) = self.disk.run(read).await?;
        self.file = Some(file);
        Ok(if chunk.is_empty() { None } else { Some(chunk) })
    }
}
