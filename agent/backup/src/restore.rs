//! Restores a backup into an empty staging directory, or writes the dump in a backup to the data socket.
//!
//! The library's own restore panics when a write fails, so it is used only to read trees and blobs. [`Restorer`] walks
//! the backup and turns it into steps. The blobs for one batch of steps are fetched while the previous batch is
//! written. A restore succeeds only after the files have been synced to the disk.

use std::{
    collections::{HashMap, HashSet, hash_map},
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use muster_files::{self as files, Destination, EntryChange, FileMetadata};
use muster_proto::v1;
use muster_types::parse::QuotedInput;
use rustic_core::{
    DataId, RusticResult,
    repofile::{MasterKey, Node},
};
use rustix::fs::FileType;

use crate::{
    Result,
    backup::record_io_error,
    control::Control,
    repository::{self, DATA, DUMP, IndexedRepository, fetch, node, size},
    source::{Entry, Source},
    store::{
        Store,
        lock::{Lock, LockMode},
        record_error,
    },
};

/// Number of requests to the store at a time.
const REQUESTS_MAX: usize = 8;
/// Maximum number of steps in a batch.
const BATCH_STEPS_MAX: usize = 100_000;
/// Size of the blobs at which a batch is complete. Two batches are in memory at a time.
const BATCH_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of entries that the error about a missing path lists.
const ENTRIES_SHOWN_MAX: usize = 8;

enum RestoreStep {
    /// Creates an entry, and opens it if it is a file.
    Create(PathBuf, FileMetadata),
    /// Makes the first path a hard link to the second.
    Link(PathBuf, PathBuf),
    /// Appends a blob to the open file.
    Append(DataId),
    /// Leaves a hole of this many bytes.
    Skip(u64),
    /// Sets the final length and the metadata of an entry.
    Finish(PathBuf, FileMetadata),
}

#[derive(Default)]
struct FetchedBatch {
    steps: Vec<RestoreStep>,
    blobs: HashMap<DataId, Bytes>,
}

struct StepWriter<'a> {
    control: &'a Control,
    destination: Destination,
    /// Length of the open file so far.
    offset: u64,
}

struct Restorer<'a> {
    repository: &'a IndexedRepository,
    store: &'a Store,
    /// The only entry to restore, with the directories above it. It is empty for the whole backup.
    selected: &'a Path,
    writer: StepWriter<'a>,
    /// The batch before `steps`, which is not written yet.
    fetched: FetchedBatch,
    steps: Vec<RestoreStep>,
    /// The blobs that `steps` need.
    blobs: HashSet<DataId>,
    /// The total size of those blobs.
    bytes: u64,
    /// The length of each blob that has only zeros. A large hole repeats such a blob, which is fetched only once.
    zeros: HashMap<DataId, u64>,
    /// The rate limit. Zero means no limit.
    bytes_per_second: u64,
    /// The first path of each file with several names. The content is part of the key, because an inode may have
    /// been used again during a live backup.
    first_names: HashMap<(u64, Option<Vec<DataId>>), PathBuf>,
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let staging = Path::new(job.staging_paths.first().map_or("", String::as_str));
    let destination = Destination::new(staging)?;
    // The default pool would make only one request for each core at a time.
    let _ = rayon::ThreadPoolBuilder::new()
        .num_threads(REQUESTS_MAX)
        .build_global();
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        let is_own_store = job.repository.as_ref().is_some_and(|store| store.is_own);
        let _lock = if is_own_store {
            lock_if_possible(store, &repository.key())?
        } else {
            None
        };
        let snapshot = repository::find(&repository, &job.backup_id)?;
        let is_whole = job.path.is_empty();
        if is_whole {
            check_room(job, staging, size::stored(&snapshot)).map_err(record_io_error)?;
        }
        let repository = &repository.to_indexed()?;
        // A dump is restored as a file in the volume.
        let root_path = if repository::is_dump(&snapshot) {
            ""
        } else {
            DATA
        };
        let mut root = repository.node_from_snapshot_and_path(&snapshot, root_path)?;
        root.meta.mode.get_or_insert(0o755);
        check_path(repository, &root, &job.path)?;
        let total_bytes = match size::stored(&snapshot) {
            _ if !is_whole => 0,
            0 => size::bytes(&snapshot),
            stored_bytes => stored_bytes,
        };
        control.begin(total_bytes, job.bytes_per_second);
        let mut restorer = Restorer {
            repository,
            store,
            selected: Path::new(&job.path),
            writer: StepWriter {
                control,
                destination,
                offset: 0,
            },
            fetched: FetchedBatch::default(),
            steps: Vec::new(),
            blobs: HashSet::new(),
            bytes: 0,
            zeros: HashMap::new(),
            bytes_per_second: job.bytes_per_second,
            first_names: HashMap::new(),
        };
        restorer.fill(PathBuf::new(), &root)?;
        restorer.flush()?;
        restorer.writer.write(restorer.fetched)?;
        restorer.writer.destination.sync().map_err(record_io_error)
    })
}

/// Fails if the backup has no entry at `path`. The message lists some entries of the last directory that it has.
fn check_path(repository: &IndexedRepository, root: &Node, path: &str) -> RusticResult<()> {
    let mut subtree = root.subtree;
    let mut directory = PathBuf::from("/");
    let mut is_link = false;
    for name in Path::new(path) {
        if is_link {
            return Err(record_error(crate::JobError::Other(format!(
                "{} is a symbolic link in the backup, and is not followed; write the path that it leads to",
                directory.display()
            ))));
        }
        let children = match subtree {
            Some(tree) => repository.get_tree(&tree)?.nodes,
            None => Vec::new(),
        };
        let Some(child) = children.iter().find(|child| *child.name() == *name) else {
            let names: Vec<String> = children
                .iter()
                .map(|child| child.name().to_string_lossy().into_owned())
                .collect();
            let content = if names.is_empty() {
                "no entries".to_owned()
            } else {
                muster_types::show::listed(&names, ENTRIES_SHOWN_MAX)
            };
            return Err(record_error(crate::JobError::Other(format!(
                "the backup has no {}, and its {} has {content}; write the path from the root of the \
                 volume, or choose an older backup with --from",
                QuotedInput(path),
                directory.display()
            ))));
        };
        subtree = child.subtree;
        is_link = child.is_symlink();
        directory.push(name);
    }
    Ok(())
}

/// Takes a shared lock, and fails if another program's lock is in the way. Returns `None` if the lock cannot be
/// written, because a store that is full can still be read.
fn lock_if_possible(store: &Arc<Store>, key: &MasterKey) -> RusticResult<Option<Lock>> {
    match Lock::acquire(store, key, LockMode::Shared) {
        Ok(Ok(lock)) => Ok(Some(lock)),
        Ok(Err(conflict)) => Err(record_error(conflict.into_error(store))),
        Err(_) => Ok(None),
    }
}

/// Fails if the disk has no room for `bytes`. If giving up the volume's present data would make enough room, the
/// message says how to do that.
fn check_room(job: &v1::VolumeJob, staging: &Path, bytes: u64) -> io::Result<()> {
    let directory = File::open(staging)?;
    let Err(error) = files::check_room(&directory, bytes, "choose another node") else {
        return Ok(());
    };
    let (Some(name), Some(data)) = (job.volumes.first(), job.data_paths.first()) else {
        return Err(error);
    };
    let present_bytes =
        Source::open(Path::new(data), Entry::default()).and_then(|source| source.stored_bytes());
    if files::check_room(
        &directory,
        bytes.saturating_sub(present_bytes.unwrap_or(0)),
        "",
    )
    .is_err()
    {
        return Err(error);
    }
    Err(io::Error::other(format!(
        "{error}, or give up the present data first: scale its services to 0, and run `muster volume reset {name}` and \
         `muster volume rm --former --now {name}`"
    )))
}

/// Writes the dump in a backup to `output`. Without a `backup_id`, it fails if it is unclear which backup is the
/// latest, as it is if the store has `later_keys`.
pub(crate) fn dump(
    job: &v1::VolumeJob,
    control: &Control,
    mut output: File,
    later_keys: Option<crate::store::keys::LaterKeys>,
) -> Result<()> {
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        if job.backup_id.is_empty() {
            repository::check_latest(&repository)?;
        }
        let snapshot = repository::find(&repository, &job.backup_id)?;
        if let Some(later_keys) = later_keys
            && job.backup_id.is_empty()
        {
            return Err(record_error(crate::JobError::Other(format!(
                "{later_keys}, or restore the state of {:.0} with `--from {}`",
                snapshot.time.timestamp(),
                snapshot.id
            ))));
        }
        control.report(|status| status.backups = vec![repository::describe(&snapshot)]);
        let repository = repository.to_indexed()?;
        repository.dump(
            &repository.node_from_snapshot_and_path(&snapshot, DUMP)?,
            &mut output,
        )
    })
}

impl Restorer<'_> {
    /// Adds the steps for the content and the metadata of an entry that has been created. For a directory, that
    /// includes all entries below it.
    fn fill(&mut self, path: PathBuf, stored: &Node) -> RusticResult<()> {
        if path.components().count() > files::DEPTH_MAX {
            return Err(record_io_error(io::Error::other(
                "the backup has too many levels of directories; restore it with restic",
            )));
        }
        for blob in stored.content.iter().flatten() {
            let hole = self.zeros.get(blob).copied();
            self.push(hole.map_or(RestoreStep::Append(*blob), RestoreStep::Skip))?;
        }
        let children = match stored.subtree {
            Some(tree) => self.repository.get_tree(&tree)?.nodes,
            None => Vec::new(),
        };
        for child in children {
            let path = path.join(child.name());
            if !path.starts_with(self.selected) && !self.selected.starts_with(&path) {
                continue;
            }
            if child.meta.links > 1 && !child.is_dir() {
                match self
                    .first_names
                    .entry((child.meta.inode, child.content.clone()))
                {
                    hash_map::Entry::Vacant(first) => {
                        first.insert(path.clone());
                    }
                    hash_map::Entry::Occupied(first) => {
                        let link = RestoreStep::Link(path, first.get().clone());
                        self.push(link)?;
                        continue;
                    }
                }
            }
            self.push(RestoreStep::Create(path.clone(), node::metadata(&child)))?;
            self.fill(path, &child)?;
        }
        self.push(RestoreStep::Finish(path, node::metadata(stored)))
    }

    /// Adds a step to the batch, and flushes the batch when it is full.
    fn push(&mut self, step: RestoreStep) -> RusticResult<()> {
        if let RestoreStep::Append(blob) = &step
            && self.blobs.insert(*blob)
        {
            self.bytes += u64::from(self.repository.get_index_entry(blob)?.data_length());
        }
        self.steps.push(step);
        // A batch is fetched at full speed. With a rate limit, it therefore has only the bytes of one second.
        let bytes_max = match self.bytes_per_second {
            0 => BATCH_BYTES_MAX,
            rate => rate.min(BATCH_BYTES_MAX),
        };
        if self.steps.len() < BATCH_STEPS_MAX && self.bytes < bytes_max {
            Ok(())
        } else {
            self.flush()
        }
    }

    /// Fetches the blobs of the current batch, and meanwhile writes the previous batch. The current batch is then left
    /// in `fetched`, and is not written yet.
    fn flush(&mut self) -> RusticResult<()> {
        // With a rate limit, no gaps between blobs are read, because the limit would not count their bytes.
        let gap_max = if self.bytes_per_second == 0 {
            fetch::GAP_MAX
        } else {
            0
        };
        let repository = self.repository;
        let store = self.store;
        let wanted = self.blobs.drain();
        let blobs = thread::scope(|scope| {
            let fetching = scope.spawn(move || fetch::blobs(repository, store, wanted, gap_max));
            self.writer.write(std::mem::take(&mut self.fetched))?;
            fetching
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        self.bytes = 0;
        let zeros = blobs
            .iter()
            .filter(|(_, bytes)| bytes.iter().all(|byte| *byte == 0));
        self.zeros
            .extend(zeros.map(|(blob, bytes)| (*blob, bytes.len() as u64)));
        let mut steps = std::mem::take(&mut self.steps);
        for step in &mut steps {
            if let RestoreStep::Append(blob) = step
                && let Some(bytes) = self.zeros.get(blob)
            {
                *step = RestoreStep::Skip(*bytes);
            }
        }
        self.fetched = FetchedBatch { steps, blobs };
        Ok(())
    }
}

impl StepWriter<'_> {
    fn write(&mut self, FetchedBatch { steps, blobs }: FetchedBatch) -> RusticResult<()> {
        for step in steps {
            let blob = match &step {
                RestoreStep::Append(blob) => &blobs[blob][..],
                RestoreStep::Create(..)
                | RestoreStep::Link(..)
                | RestoreStep::Skip(_)
                | RestoreStep::Finish(..) => &[],
            };
            self.carry_out(&step, blob).map_err(record_io_error)?;
            self.control.count(blob.len());
        }
        Ok(())
    }

    fn carry_out(&mut self, step: &RestoreStep, blob: &[u8]) -> io::Result<()> {
        let destination = &mut self.destination;
        match step {
            RestoreStep::Create(path, metadata) => {
                destination.change(path, EntryChange::Create(metadata))?;
                if metadata.kind() == FileType::RegularFile {
                    destination.open(path)?;
                }
            }
            RestoreStep::Link(path, first) => destination.change(path, EntryChange::Link(first))?,
            RestoreStep::Skip(bytes) => self.offset += bytes,
            RestoreStep::Append(_) => {
                files::write_sparse(blob, self.offset, |offset, bytes| {
                    destination.write(offset, bytes)
                })?;
                self.offset += blob.len() as u64;
            }
            RestoreStep::Finish(path, metadata) => {
                if self.offset > 0 {
                    destination
                        .file()?
                        .set_len(std::mem::take(&mut self.offset))?;
                }
                destination.change(path, EntryChange::SetMetadata(metadata))?;
            }
        }
        Ok(())
    }
}
