//! The files of a repository in restic's layout, in a directory or at an S3 server.
//!
//! [`Store`] is the backend through which the library, `rustic_core`, reads and writes. That library skips what it
//! cannot read or write, logs a warning, and saves the snapshot all the same. This module therefore records the first
//! error and the first such warning of the process. The library can write nothing after either, and can remove nothing
//! after an error.
//!
//! An index or a snapshot is written only while this process's [locks](lock) are still valid.

mod directory;
pub(crate) mod keys;
pub(crate) mod lock;
mod s3;

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use muster_proto::v1::{self, volume_job::Action};
use muster_types::{
    backup::{STATE_REPOSITORY, StoreLocation, VOLUMES_DIRECTORY},
    lock::MutexExt,
};
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};

use crate::{JobError, Result};

/// Memory for packs of trees. It holds the trees of about 500,000 files.
const TREE_CACHE_BYTES: usize = 32 << 20;

/// Time for which the job of an operation retries a request to a busy server. An operation has 30 minutes for its first
/// step.
const OPERATION_RETRY_TIMEOUT: Duration = Duration::from_mins(15);
/// Time for which a job retries if it serves a call from a client. Such a call has 90 s.
const CALL_RETRY_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for which `muster backup-store add` retries. A mistake is more likely there than an outage.
const SETUP_RETRY_TIMEOUT: Duration = Duration::from_secs(4);

static FIRST_ERROR: Mutex<Option<JobError>> = Mutex::new(None);
static FIRST_WARNING: Mutex<Option<String>> = Mutex::new(None);

pub(crate) fn first_error() -> Option<JobError> {
    FIRST_ERROR.locked().clone()
}

/// Records the error if it is the first of this process. Returns a placeholder for the library, which
/// [`Store::explain`] later replaces with the first error.
pub(crate) fn record_error(error: JobError) -> Box<RusticError> {
    FIRST_ERROR.locked().get_or_insert(error);
    RusticError::new(ErrorKind::Backend, "see the first error")
}

/// A logger that records the first warning of the library's archiver.
struct WarningCollector;

impl log::Log for WarningCollector {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        // Warnings about the parent snapshot only lead to files being read again.
        metadata.target() == "rustic_core::archiver"
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            FIRST_WARNING
                .locked()
                .get_or_insert_with(|| record.args().to_string());
        }
    }

    fn flush(&self) {}
}

/// The storage below a store, which is a directory or a bucket. Paths are relative to the store.
trait Objects: Send + Sync + 'static {
    /// Returns the last part of the path and the size of each object below a directory.
    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>>;
    /// Returns the names of the directories at the top that begin with this prefix.
    fn directories(&self, prefix: &str) -> Result<Vec<String>>;
    /// Returns `None` if there is no such object.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;
    /// The object is complete and durable afterwards, or absent.
    fn write(&self, path: &str, content: BytesList) -> Result<()>;
    fn remove(&self, path: &str) -> Result<()>;
}

/// One repository in a backup store.
pub(crate) struct Store {
    objects: Box<dyn Objects>,
    /// Directory of the repository.
    path: String,
    location: StoreLocation,
    /// The packs that this process has written since it last began to write an index.
    unindexed: Mutex<Vec<Id>>,
    /// A cache of the packs with trees. A backup reads the tree of each directory three times, and would spend most of
    /// its time on these requests.
    tree_packs: Mutex<HashMap<Id, Bytes>>,
    /// What [`Store::with_part`] has read, by pack and offset.
    parts: Mutex<HashMap<(Id, u32), Bytes>>,
    /// A snapshot that only this process can read, and that no list has.
    pub(crate) private_snapshot: OnceLock<(Id, Bytes)>,
}

impl Store {
    pub(crate) fn open(job: &v1::VolumeJob) -> Result<Self> {
        let repository = job.repository.clone().unwrap_or_default();
        if log::set_logger(&WarningCollector).is_ok() {
            log::set_max_level(log::LevelFilter::Warn);
        }
        let location = StoreLocation::parse(&repository.url).map_err(JobError::Other)?;
        let objects: Box<dyn Objects> = match &location {
            StoreLocation::Directory(path) => Box::new(directory::Directory::new(path)?),
            StoreLocation::S3 {
                endpoint,
                bucket,
                prefix,
            } => {
                let credentials = repository.secrets.clone().unwrap_or_default().credentials;
                let retry_timeout = match job.action() {
                    _ if !job.id.is_empty() => OPERATION_RETRY_TIMEOUT,
                    Action::Prepare => SETUP_RETRY_TIMEOUT,
                    _ => CALL_RETRY_TIMEOUT,
                };
                Box::new(s3::Bucket::new(
                    endpoint,
                    bucket,
                    prefix,
                    &credentials,
                    retry_timeout,
                )?)
            }
        };
        let store = Self {
            objects,
            path: repository.path.clone(),
            location,
            unindexed: Mutex::default(),
            tree_packs: Mutex::default(),
            parts: Mutex::default(),
            private_snapshot: OnceLock::new(),
        };
        if store.path != STATE_REPOSITORY {
            store.check_present()?;
        }
        Ok(store)
    }

    fn has_repository(&self, path: &str) -> Result<bool> {
        let config = self.objects.read(&format!("{path}/config"), None)?;
        Ok(config.is_some())
    }

    /// Fails unless the store has the repository of the cluster's state, or at least this repository, as an incomplete
    /// copy may. This keeps an empty mount point from becoming a second store.
    pub(crate) fn check_present(&self) -> Result<()> {
        if self.has_repository(STATE_REPOSITORY)? || self.has_repository(&self.path)? {
            return Ok(());
        }
        let directories = self.objects.directories(VOLUMES_DIRECTORY)?;
        if directories.iter().any(|name| name == VOLUMES_DIRECTORY) {
            return Err(JobError::Other(format!(
                "the store at {} is incomplete: it has neither the cluster's state nor this volume; \
                 use a complete copy, or begin a new store there with `muster backup-store update STORE`",
                self.location.for_restic("")
            )));
        }
        let next_step = match self.location {
            StoreLocation::Directory(_) => "mount the store's directory on every node",
            StoreLocation::S3 { .. } => "check the URL",
        };
        Err(JobError::Other(format!(
            "there is no backup store at {}; {next_step}, or begin a new one there with \
             `muster backup-store update STORE`",
            self.location.for_restic("")
        )))
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        self.objects.write(
            &format!("{}/muster-write-test", self.path),
            b"\n".to_vec().into(),
        )
    }

    /// Removes the packs that a failed job has written and that no index names. This is safe because no index is
    /// written after an error.
    pub(crate) fn remove_unindexed(&self) {
        for id in self.unindexed.locked().drain(..) {
            if self
                .objects
                .remove(&self.path_of(FileType::Pack, &id))
                .is_err()
            {
                break;
            }
        }
    }

    /// Returns whether the store is a directory on a disk of this host.
    pub(crate) fn is_local(&self) -> bool {
        matches!(&self.location, StoreLocation::Directory(path) if directory::is_local(path))
    }

    pub(crate) fn damaged(&self, detail: &str) -> JobError {
        let repository = self.location();
        JobError::Damaged(format!(
            "the repository is damaged ({detail}); run \
             `restic -r {repository} check --read-data`, and follow its advice"
        ))
    }

    /// Returns the cause of an error of the library: the first recorded error, a wrong password, or else damage.
    pub(crate) fn explain(&self, error: &RusticError) -> JobError {
        if let Some(error) = first_error() {
            return error;
        }
        if error.is_incorrect_password() {
            return JobError::WrongPassword(format!(
                "the password does not open {}; give the one that `muster backup-store add` has \
                 printed, or the last `muster cluster rotate-keys`",
                self.location()
            ));
        }
        let message = error.display_log();
        let message = message.trim_start_matches("Error: ");
        self.damaged(
            message
                .split(" (kind:")
                .next()
                .unwrap_or(message)
                .trim_end_matches('.'),
        )
    }

    fn path_of(&self, kind: FileType, id: &Id) -> String {
        let path = &self.path;
        let id = id.to_hex();
        match kind {
            FileType::Config => format!("{path}/config"),
            FileType::Pack => format!("{path}/data/{}/{}", &id.as_str()[..2], id.as_str()),
            FileType::Index | FileType::Key | FileType::Snapshot => {
                format!("{path}/{}/{}", kind.dirname(), id.as_str())
            }
        }
    }

    /// Reads a part of a pack with one request, and serves the library from it during `work`.
    pub(crate) fn with_part<T>(
        &self,
        pack: &Id,
        range: Range<u32>,
        work: impl FnOnce() -> RusticResult<T>,
    ) -> RusticResult<T> {
        let part = self.read(
            FileType::Pack,
            pack,
            Some(range.start.into()..range.end.into()),
        )?;
        self.parts.locked().insert((*pack, range.start), part);
        let result = work();
        self.parts.locked().remove(&(*pack, range.start));
        result
    }

    /// Returns a range of a pack, if a running call of [`Self::with_part`] has read it.
    fn in_part(&self, pack: &Id, offset: u32, length: u32) -> Option<Bytes> {
        let parts = self.parts.locked();
        let mut of_pack = parts.iter().filter(|((id, _), _)| id == pack);
        of_pack.find_map(|((_, start), part)| {
            let start = offset.checked_sub(*start)? as usize;
            let range = start..start + length as usize;
            (range.end <= part.len()).then(|| part.slice(range))
        })
    }

    /// Returns a pack with trees from the cache, and reads it first if necessary. Returns `None` if the cache is full
    /// and lacks this pack.
    fn tree_pack(&self, id: &Id) -> RusticResult<Option<Bytes>> {
        let mut packs = self.tree_packs.locked();
        if !packs.contains_key(id)
            && packs.values().map(Bytes::len).sum::<usize>() < TREE_CACHE_BYTES
        {
            packs.insert(*id, self.read(FileType::Pack, id, None)?);
        }
        Ok(packs.get(id).cloned())
    }

    fn read(&self, kind: FileType, id: &Id, range: Option<Range<u64>>) -> RusticResult<Bytes> {
        let path = self.path_of(kind, id);
        let length = range.as_ref().map(|range| range.end - range.start);
        let bytes = self.objects.read(&path, range).map_err(record_error)?;
        let bytes = bytes.filter(|bytes| length.is_none_or(|length| length == bytes.len() as u64));
        bytes.ok_or_else(|| record_error(self.damaged(&format!("{path} is missing or too short"))))
    }
}

impl ReadBackend for Store {
    fn location(&self) -> String {
        self.location.for_restic(&self.path)
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let size = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
        if kind == FileType::Config {
            let config = self
                .objects
                .read(&self.path_of(kind, &Id::default()), None)
                .map_err(record_error)?;
            let Some(config) = config else {
                return Ok(Vec::new());
            };
            return Ok(vec![(Id::default(), size(config.len() as u64))]);
        }
        let listed = self
            .objects
            .list(&format!("{}/{}", self.path, kind.dirname()))
            .map_err(record_error)?;
        Ok(listed
            .into_iter()
            .filter_map(|(name, bytes)| Some((name.parse().ok()?, size(bytes))))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        match self.private_snapshot.get() {
            Some((private_id, bytes)) if private_id == id && kind == FileType::Snapshot => {
                Ok(bytes.clone())
            }
            _ => self.read(kind, id, None),
        }
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        if let Some(bytes) = self.in_part(id, offset, length) {
            return Ok(bytes);
        }
        let range = offset as usize..offset as usize + length as usize;
        if is_tree
            && kind == FileType::Pack
            && let Some(pack) = self.tree_pack(id)?
            && range.end <= pack.len()
        {
            return Ok(pack.slice(range));
        }
        self.read(
            kind,
            id,
            Some(offset.into()..u64::from(offset) + u64::from(length)),
        )
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.path_of(kind, id)
    }
}

impl WriteBackend for Store {
    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        let warning = FIRST_WARNING
            .locked()
            .clone()
            .map(|warning| JobError::Other(format!("a file was left out ({warning}); try again")));
        if let Some(error) = first_error().or(warning) {
            return Err(record_error(error));
        }
        // A second configuration or key would make the backups under the first one unreadable.
        if matches!(kind, FileType::Config | FileType::Key)
            && !self.list(FileType::Config)?.is_empty()
        {
            return Err(record_error(JobError::Other(
                "somebody else has just created the repository; try again".to_owned(),
            )));
        }
        if matches!(kind, FileType::Index | FileType::Snapshot) {
            lock::check_all(self).map_err(record_error)?;
        }
        if kind == FileType::Index {
            self.unindexed.locked().clear();
        }
        self.objects
            .write(&self.path_of(kind, id), content)
            .map_err(record_error)?;
        if kind == FileType::Pack {
            self.unindexed.locked().push(*id);
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        if let Some(error) = first_error() {
            return Err(record_error(error));
        }
        // The locks are not checked for each pack. A prune removes thousands, after the indexes that name them.
        if kind != FileType::Pack {
            lock::check_all(self).map_err(record_error)?;
        }
        self.objects
            .remove(&self.path_of(kind, id))
            .map_err(record_error)
    }
}
