//! This manager's copy of the audit log: rotated files with one JSON object on each line.
//!
//! One thread writes and reads them. A write is not synced, because a restart replays the Raft log, and the records
//! that are in the files already are skipped. That replay begins at the newest snapshot, so a snapshot waits for
//! [`AuditLog::sync`]. Denied calls and logins have files of their own, so neither a stranger nor a viewer can displace
//! the changes.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    time::Duration,
};

use muster_types::{
    audit::{AuditRecord, AuditResult},
    time::Timestamp,
};
use tokio::sync::{mpsc, oneshot};

use super::files::{make_durable, make_names_durable};

/// Size at which a file is rotated. It then has about 40,000 records.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Name and number of files, for served calls, denied ones, and logins.
const SERIES: [(&str, usize); 3] = [("calls", 8), ("denied", 2), ("logins", 2)];
/// Maximum number of waiting requests: ten seconds of writes at the leader's full speed.
const QUEUED_MAX: usize = 65_536;
/// Maximum number of requests between two writes.
const BATCH_MAX: usize = 1_024;
/// Time in which further requests gather after a partial batch. A write costs far more than a record in it. A kill in
/// that time loses only records that no leader has taken.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct AuditQuery {
    pub since: Timestamp,
    pub until: Timestamp,
    pub filters: Vec<(String, String)>,
    pub limit: usize,
}

#[derive(Debug)]
enum WriterRequest {
    Append(AuditRecord),
    Read(AuditQuery, oneshot::Sender<io::Result<Vec<AuditRecord>>>),
    Sync(oneshot::Sender<()>),
}

/// The default keeps nothing, as in the simulation.
#[derive(Clone, Debug, Default)]
pub struct AuditLog(Option<mpsc::Sender<WriterRequest>>);

impl AuditLog {
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel(QUEUED_MAX);
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || serve(&dir, queue))?;
        Ok(Self(Some(requests)))
    }

    pub fn append(&self, record: AuditRecord) {
        if self
            .0
            .as_ref()
            .is_some_and(|queue| queue.try_send(WriterRequest::Append(record)).is_err())
        {
            tracing::warn!(
                "an audit record is missing on this manager, because its disk is too slow"
            );
        }
    }

    /// Returns the newest matches of each series.
    pub async fn read(&self, query: AuditQuery) -> io::Result<Vec<AuditRecord>> {
        self.request(|tx| WriterRequest::Read(query, tx))
            .await
            .unwrap_or(Ok(Vec::new()))
    }

    /// Makes the appended records durable. An error is only logged, because a full disk needs its snapshot.
    pub async fn sync(&self) {
        self.request(WriterRequest::Sync).await;
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> WriterRequest,
    ) -> Option<T> {
        let (tx, response) = oneshot::channel();
        self.0.as_ref()?.send(request(tx)).await.ok()?;
        response.await.ok()
    }
}

fn serve(dir: &Path, mut queue: mpsc::Receiver<WriterRequest>) {
    let mut all = SERIES.map(|(name, files)| FileSeries::open(dir, name, files));
    let mut requests = Vec::new();
    while let count @ 1.. = queue.blocking_recv_many(&mut requests, BATCH_MAX) {
        for request in requests.drain(..) {
            if !matches!(request, WriterRequest::Append(_)) {
                all.iter_mut().for_each(FileSeries::flush);
            }
            match request {
                WriterRequest::Append(record) => {
                    let series = match record.call.result {
                        AuditResult::Denied => 1,
                        _ if record.call.matches("action", "dashboard") => 2,
                        AuditResult::Ok | AuditResult::Failed => 0,
                    };
                    all[series].push(&record);
                }
                WriterRequest::Read(query, tx) => {
                    let found: io::Result<Vec<_>> =
                        all.iter().map(|series| series.read(&query)).collect();
                    drop(tx.send(found.map(|found| found.concat())));
                }
                WriterRequest::Sync(tx) => {
                    for error in all.iter().filter_map(|series| series.sync().err()) {
                        tracing::warn!(%error, "cannot sync the audit log");
                    }
                    _ = tx.send(());
                }
            }
        }
        all.iter_mut().for_each(FileSeries::flush);
        if count < BATCH_MAX {
            std::thread::sleep(WRITE_INTERVAL);
        }
    }
}

struct FileSeries {
    /// Newest first.
    paths: Vec<PathBuf>,
    /// The newest record from the Raft log. Indexes go back there after a restore, and times after a wrong clock.
    newest: (Timestamp, u64),
    unwritten: Vec<u8>,
}

/// Skips the lines that a crash or a full disk has torn.
fn newest_first(bytes: &[u8]) -> impl Iterator<Item = AuditRecord> {
    bytes
        .rsplit(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice(line).ok())
}

impl FileSeries {
    fn open(dir: &Path, name: &str, files: usize) -> Self {
        let paths: Vec<_> = (0..files)
            .map(|age| dir.join(format!("{name}.{age}.jsonl")))
            .collect();
        let newest = paths
            .iter()
            .find_map(|path| newest_first(&fs::read(path).ok()?).find(|record| record.index > 0));
        Self {
            paths,
            newest: newest
                .map(|record| (record.at, record.index))
                .unwrap_or_default(),
            unwritten: Vec::new(),
        }
    }

    fn push(&mut self, record: &AuditRecord) {
        let (newest_at, newest_index) = self.newest;
        let is_new = record.index == 0 || record.index > newest_index || record.at > newest_at;
        if is_new
            && (self.unwritten.len() as u64) < FILE_BYTES_MAX
            && serde_json::to_writer(&mut self.unwritten, record).is_ok()
        {
            self.unwritten.push(b'\n');
        }
    }

    /// Keeps the lines after an error. Readers drop those that are written twice.
    fn flush(&mut self) {
        if self.unwritten.is_empty() {
            return;
        }
        match self.write() {
            Ok(()) => self.unwritten = Vec::new(),
            Err(error) => tracing::warn!(%error, "cannot write the audit log"),
        }
    }

    /// Syncs the newest file, and the names in its directory, in `audit` and in the data directory.
    fn sync(&self) -> io::Result<()> {
        match File::open(&self.paths[0]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => make_durable(&file?)?,
        }
        let directories = self.paths[0].ancestors().skip(1);
        directories.take(3).try_for_each(make_names_durable)
    }

    fn rotate(&self) -> io::Result<()> {
        make_durable(&File::open(&self.paths[0])?)?;
        self.paths
            .windows(2)
            .rev()
            .filter(|pair| pair[0].exists())
            .try_for_each(|pair| fs::rename(&pair[0], &pair[1]))
    }

    fn write(&self) -> io::Result<()> {
        let path = &self.paths[0];
        match fs::metadata(path) {
            Ok(file) if file.len() < FILE_BYTES_MAX => {}
            Ok(_) => self.rotate()?,
            Err(_) => DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.with_file_name(""))?,
        }
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(path)?;
        let mut last = *b"\n";
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        file.write_all(&self.unwritten)
    }

    fn read(&self, query: &AuditQuery) -> io::Result<Vec<AuditRecord>> {
        let mut found = Vec::new();
        let mut ids = BTreeSet::new();
        for path in self.paths.iter().filter(|path| path.exists()) {
            for record in newest_first(&fs::read(path)?) {
                if found.len() >= query.limit || record.index > 0 && record.at < query.since {
                    return Ok(found);
                }
                let has = |key: &String| {
                    query
                        .filters
                        .iter()
                        .any(|(other, value)| other == key && record.call.matches(key, value))
                };
                if (query.since..=query.until).contains(&record.at)
                    && query.filters.iter().all(|(key, _)| has(key))
                    && ids.insert(record.call.id)
                {
                    found.push(record);
                }
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{audit::AuditedCall, id::RequestId};

    use super::*;

    fn record(index: u64) -> AuditRecord {
        AuditRecord {
            at: Timestamp::from_millis(index),
            index,
            call: AuditedCall::new(RequestId::from_bits(index.into()), "ci", "exec"),
        }
    }

    #[test]
    fn records_are_kept_after_one_from_the_future() {
        let dir = tempfile::tempdir().expect("a directory");
        let from_future = AuditRecord {
            at: Timestamp::MAX,
            ..record(1)
        };
        for record in [from_future, record(2)] {
            let mut series = FileSeries::open(dir.path(), "calls", 2);
            series.push(&record);
            series.flush();
        }
        let bytes = fs::read(dir.path().join("calls.0.jsonl")).expect("a file");
        let indexes: Vec<_> = newest_first(&bytes).map(|record| record.index).collect();
        assert_eq!(indexes, [2, 1]);
    }

    #[test]
    fn a_replay_adds_only_what_a_crash_has_torn_and_old_files_are_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let replay = |last| {
            let mut series = FileSeries::open(dir.path(), "calls", 2);
            (1..=last).for_each(|index| series.push(&record(index)));
            series.flush();
            let files = series.paths.iter().filter_map(|path| fs::read(path).ok());
            files
                .flat_map(|bytes| {
                    newest_first(&bytes)
                        .map(|record| record.index)
                        .collect::<Vec<_>>()
                })
                .collect::<Vec<_>>()
        };
        let newest = || {
            OpenOptions::new()
                .write(true)
                .open(dir.path().join("calls.0.jsonl"))
                .expect("a file")
        };
        assert_eq!(replay(2), [2, 1]);
        newest()
            .set_len(newest().metadata().expect("a size").len() - 9)
            .expect("a torn line");
        assert_eq!(replay(3), [3, 2, 1]);
        for (last, kept) in [(4, &[4, 3, 2, 1][..]), (5, &[5, 4])] {
            newest().set_len(FILE_BYTES_MAX).expect("a full file");
            assert_eq!(replay(last), kept);
        }
    }
}
