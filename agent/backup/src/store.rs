//! The files of a repository in restic's layout, in a directory or at S3.
//!
//! `rustic_core` skips what it cannot read or write, logs a warning, and saves the snapshot all the same. So the
//! first error or warning of the process is kept, and no snapshot is written after it.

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

/// Time for which a job repeats a request to a busy server. An operation has 30 minutes for its first step. The other
/// jobs serve a call, which has 90 s.
const PATIENCE_OF_OPERATION: Duration = Duration::from_mins(15);
const PATIENCE_OF_CALL: Duration = Duration::from_secs(40);
/// For `backup-store add`, where a mistake is more likely than an outage.
const PATIENCE_OF_SETUP: Duration = Duration::from_secs(4);

static FIRST_ERROR: Mutex<Option<JobError>> = Mutex::new(None);
static FIRST_WARNING: Mutex<Option<String>> = Mutex::new(None);

pub(crate) fn first_error() -> Option<JobError> {
    FIRST_ERROR.locked().clone()
}

/// Keeps the error, and returns one for the library.
pub(crate) fn note_error(error: JobError) -> Box<RusticError> {
    FIRST_ERROR.locked().get_or_insert(error);
    RusticError::new(ErrorKind::Backend, "see the first error")
}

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

/// Paths are relative to the store.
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

pub(crate) struct Store {
    objects: Box<dyn Objects>,
    /// Directory of the repository.
    path: String,
    location: StoreLocation,
    /// The packs that this process has written since it last began to write an index.
    unindexed: Mutex<Vec<Id>>,
    /// A backup reads the tree of each directory three times, and a request for each would take most of its time.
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
                let patience = match job.action() {
                    _ if !job.id.is_empty() => PATIENCE_OF_OPERATION,
                    Action::Prepare => PATIENCE_OF_SETUP,
                    _ => PATIENCE_OF_CALL,
                };
                Box::new(s3::Bucket::new(
                    endpoint,
                    bucket,
                    prefix,
                    &credentials,
                    patience,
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

    /// An empty mount point must not become a second store. An incomplete copy may have only this repository.
    pub(crate) fn check_present(&self) -> Result<()> {
        if self.has_repository(STATE_REPOSITORY)? || self.has_repository(&self.path)? {
            return Ok(());
        }
        let directories = self.objects.directories(VOLUMES_DIRECTORY)?;
        if directories.iter().any(|name| name == VOLUMES_DIRECTORY) {
            return Err(JobError::Other(format!(
                "the store at {} is incomplete: it has neither the cluster's state nor this volume; \
                 use a complete copy, or begin a new store there with `muster backup-store update`",
                self.location.for_restic("")
            )));
        }
        let next = match self.location {
            StoreLocation::Directory(_) => "mount the store's directory on every node",
            StoreLocation::S3 { .. } => "check the URL",
        };
        Err(JobError::Other(format!(
            "there is no backup store at {}; {next}, or begin a new one there with \
             `muster backup-store update`",
            self.location.for_restic("")
        )))
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        self.objects.write(
            &format!("{}/muster-write-test", self.path),
            b"\n".to_vec().into(),
        )
    }

    /// Frees the room that a failed job has taken for nothing. No write follows an error.
    pub(crate) fn remove_unindexed(&self) {
        let _ = self
            .unindexed
            .locked()
            .drain(..)
            .try_for_each(|id| self.objects.remove(&self.path_of(FileType::Pack, &id)));
    }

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

    /// Returns the cause of an error of the library.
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

    fn in_part(&self, pack: &Id, offset: u32, length: u32) -> Option<Bytes> {
        let parts = self.parts.locked();
        let mut of_pack = parts.iter().filter(|((id, _), _)| id == pack);
        of_pack.find_map(|((_, start), part)| {
            let start = offset.checked_sub(*start)? as usize;
            let range = start..start + length as usize;
            (range.end <= part.len()).then(|| part.slice(range))
        })
    }

    /// Returns `None` if the cache is full without this pack.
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
        let bytes = self.objects.read(&path, range).map_err(note_error)?;
        let bytes = bytes.filter(|bytes| length.is_none_or(|length| length == bytes.len() as u64));
        bytes.ok_or_else(|| note_error(self.damaged(&format!("{path} is missing or too short"))))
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
                .map_err(note_error)?;
            return Ok(config
                .map(|config| (Id::default(), size(config.len() as u64)))
                .collect::<Vec<_>>());
        }
        let listed = self
            .objects
            .list(&format!("{}/{}", self.path, kind.dirname()))
            .map_err(note_error)?;
        Ok(listed
            .into_iter()
            .filter_map(|(name, bytes)| Some((name.parse().ok()?, size(bytes))))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        match self.private_snapshot.get() {
            Some((own, bytes)) if own == id && kind == FileType::Snapshot => Ok(bytes.clone()),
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
            return Err(note_error(error));
        }
        // A second configuration or key would lock the first one's backups away.
        if matches!(kind, FileType::Config | FileType::Key)
            && !self.list(FileType::Config)?.is_empty()
        {
            return Err(note_error(JobError::Other(
                "somebody else has just created the repository; try again".to_owned(),
            )));
        }
        if matches!(kind, FileType::Index | FileType::Snapshot) {
            lock::check_all(self).map_err(note_error)?;
        }
        if kind == FileType::Index {
            self.unindexed.locked().clear();
        }
        self.objects
            .write(&self.path_of(kind, id), content)
            .map_err(note_error)?;
        self.unindexed
            .locked()
            .extend((kind == FileType::Pack).then_some(*id));
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        match first_error() {
            Some(error) => Err(error),
            // A prune removes thousands of packs, after the indexes that name them.
            None if kind == FileType::Pack => self.objects.remove(&self.path_of(kind, id)),
            None => {
                lock::check_all(self).and_then(|()| self.objects.remove(&self.path_of(kind, id)))
            }
        }
        .map_err(note_error)
    }
}
