//! The lines that the sink has not taken yet, in numbered files. A full buffer drops its oldest file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use muster_types::lock::MutexExt;
use tokio::sync::Notify;

use super::record::{self, SinkRecord};

pub(super) const BYTES_MAX: usize = 256 << 20;
/// A file is one request. It usually stays below the 1 MiB that nginx takes by default.
pub(super) const SEGMENT_BYTES: usize = 512 << 10;

pub(super) struct DiskBuffer {
    files: Arc<Mutex<BufferFiles>>,
    appended: Notify,
}

/// The file stays until [`DiskBuffer::remove`].
pub(super) struct TakenSegment {
    pub(super) number: u64,
    pub(super) records: Vec<u8>,
}

#[derive(Default)]
struct BufferFiles {
    dir: PathBuf,
    bytes_max: usize,
    /// The sizes of the files that are not taken, by their numbers.
    waiting: BTreeMap<u64, usize>,
    unsynced: BTreeSet<u64>,
    /// Files up to this number are of an earlier daemon, and a power cut may have damaged them.
    last_inherited: u64,
    last: u64,
}

impl DiskBuffer {
    pub(super) async fn open(dir: PathBuf, bytes_max: usize) -> Self {
        let files = BufferFiles {
            dir,
            bytes_max,
            ..BufferFiles::default()
        };
        let buffer = Self {
            files: Arc::new(Mutex::new(files)),
            appended: Notify::new(),
        };
        // The directory is mostly missing. The first write reports any other error.
        drop(buffer.with_files(BufferFiles::list).await);
        buffer.appended.notify_one();
        buffer
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut BufferFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = self.files.clone();
        tokio::task::spawn_blocking(move || work(&mut files.locked())).await?
    }

    /// Returns the number of older lines that were dropped.
    pub(super) async fn append(&self, records: &[u8]) -> io::Result<usize> {
        if records.is_empty() {
            return Ok(0);
        }
        let records = records.to_vec();
        let dropped = self.with_files(move |files| files.append(&records)).await?;
        self.appended.notify_one();
        Ok(dropped)
    }

    pub(super) async fn sync(&self) -> io::Result<()> {
        self.with_files(BufferFiles::sync).await
    }

    /// Returns the oldest file. It is not safe to cancel this.
    pub(super) async fn take(&self) -> io::Result<Option<TakenSegment>> {
        self.with_files(BufferFiles::take).await
    }

    pub(super) async fn appended(&self) {
        self.appended.notified().await;
    }

    /// The next daemon sends a file again that cannot be removed.
    pub(super) async fn remove(&self, number: u64) {
        drop(self.with_files(move |files| files.remove(number)).await);
    }

    pub(super) async fn discard(&self) {
        drop(
            self.with_files(|files| fs::remove_dir_all(&files.dir))
                .await,
        );
    }
}

impl BufferFiles {
    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn list(&mut self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)?.flatten() {
            if let (Ok(number), Ok(file)) = (
                entry.file_name().to_string_lossy().parse(),
                entry.metadata(),
            ) {
                self.waiting.insert(number, file.len() as usize);
                self.last = self.last.max(number);
            }
        }
        self.last_inherited = self.last;
        Ok(())
    }

    fn append(&mut self, records: &[u8]) -> io::Result<usize> {
        let present = self.waiting.get(&self.last).filter(|size| {
            self.last > self.last_inherited && **size + records.len() <= SEGMENT_BYTES
        });
        let (number, size) = present.map_or((self.last + 1, 0), |size| (self.last, *size));
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.path(number))?;
        file.write_all(records)
            .inspect_err(|_| drop(file.set_len(size as u64)))?;
        self.last = number;
        self.waiting.insert(number, size + records.len());
        self.unsynced.insert(number);
        let mut dropped = 0;
        while self.waiting.values().sum::<usize>() > self.bytes_max
            && let Some((oldest, _)) = self.waiting.pop_first()
        {
            dropped +=
                fs::read(self.path(oldest)).map_or(1, |records| record::lines(&records).count());
            drop(self.remove(oldest));
        }
        Ok(dropped)
    }

    fn sync(&mut self) -> io::Result<()> {
        let files = std::mem::take(&mut self.unsynced);
        let dir = (!files.is_empty()).then(|| self.dir.clone());
        let mut paths = files.iter().map(|number| self.path(*number)).chain(dir);
        paths.try_for_each(|path| File::open(path)?.sync_all())
    }

    fn take(&mut self) -> io::Result<Option<TakenSegment>> {
        let Some((number, _)) = self.waiting.pop_first() else {
            return Ok(None);
        };
        let path = self.path(number);
        let mut records = fs::read(&path).map_err(muster_files::at(&path))?;
        if number <= self.last_inherited {
            let whole = record::lines(&records).filter(|line| {
                line.ends_with(b"\n") && serde_json::from_slice::<SinkRecord<'_>>(line).is_ok()
            });
            records = whole.into_iter().collect::<Vec<_>>().concat();
        }
        Ok(Some(TakenSegment { number, records }))
    }

    fn remove(&mut self, number: u64) -> io::Result<()> {
        self.unsynced.remove(&number);
        fs::remove_file(self.path(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_line_is_kept_or_counted() {
        let dir = tempfile::tempdir().unwrap();
        let buffer = DiskBuffer::open(dir.path().to_owned(), 2 * SEGMENT_BYTES).await;
        let mut dropped = 0;
        let mut kept = Vec::new();
        for number in 0..100 {
            dropped += buffer
                .append(format!("{number:>999}\n").repeat(100).as_bytes())
                .await
                .unwrap();
        }
        while let Some(segment) = buffer.take().await.unwrap() {
            kept.extend(segment.records);
            buffer.remove(segment.number).await;
        }
        assert_eq!((dropped, record::lines(&kept).count()), (9_000, 1_000));
        assert!(kept.ends_with(b" 99\n"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn the_next_daemon_gets_the_whole_lines_that_were_not_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DiskBuffer::open(dir.path().to_owned(), BYTES_MAX);
        let buffer = open().await;
        buffer.append(b"{}\n\0\0}\n{\"ti").await.unwrap();
        assert!(buffer.take().await.unwrap().is_some());
        let buffer = open().await;
        buffer.append(b"{ }\n").await.unwrap();
        assert_eq!(buffer.take().await.unwrap().unwrap().records, b"{}\n");
        assert_eq!(buffer.take().await.unwrap().unwrap().records, b"{ }\n");
    }
}
