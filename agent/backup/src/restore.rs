//! Reads a backup into an empty directory. The library only fetches the blobs, because its own restore panics when a
//! write fails.

use std::{
    collections::{HashMap, HashSet, hash_map},
    fs::File,
    io,
    path::{Path, PathBuf},
    thread,
};

use bytes::Bytes;
use muster_files::{self as files, Destination, EntryChange, FileMetadata};
use muster_proto::v1;
use rustic_core::{DataId, RusticResult, repofile::Node};
use rustix::fs::FileType;

use crate::{
    Result,
    backup::failed,
    control::Control,
    repository::{self, DATA, DUMP, IndexedRepository, fetch, node, size},
    source::{Entry, Source},
    store::{
        Store,
        lock::{Lock, LockMode},
        note_error,
    },
};

/// Number of requests to the store at a time.
const REQUESTS_MAX: usize = 8;
/// Limits of the steps whose blobs are fetched together. One batch is written while the next is fetched.
const BATCH_STEPS_MAX: usize = 100_000;
const BATCH_BYTES_MAX: u64 = 64 << 20;

enum RestoreStep {
    Create(PathBuf, FileMetadata),
    Link(PathBuf, PathBuf),
    Append(DataId),
    /// Leaves a hole of this many bytes.
    Skip(u64),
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
    writer: StepWriter<'a>,
    /// The batch before `steps`, which is not written yet.
    fetched: FetchedBatch,
    steps: Vec<RestoreStep>,
    /// The blobs of `steps`, and their size.
    blobs: HashSet<DataId>,
    bytes: u64,
    /// The length of each blob that has only zeros. A large hole is one of them, many times.
    zeros: HashMap<DataId, u64>,
    /// Zero is no limit.
    bytes_per_second: u64,
    /// The first path of each file with several names. The content is part of the key, because an inode may have
    /// been used again during a live backup.
    first_names: HashMap<(u64, Option<Vec<DataId>>), PathBuf>,
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let staging = Path::new(job.staging_paths.first().map_or("", String::as_str));
    let destination = Destination::new(staging)?;
    // Without it, there is one request for each core.
    let _ = rayon::ThreadPoolBuilder::new()
        .num_threads(REQUESTS_MAX)
        .build_global();
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        // A store that is full takes no lock, and can still be read.
        let is_own = job.repository.as_ref().is_some_and(|store| store.is_own);
        let lock = is_own
            .then(|| Lock::acquire(store, &repository.key(), LockMode::Shared).ok())
            .flatten();
        let _lock = lock
            .transpose()
            .map_err(|conflict| note_error(conflict.into_error(store)))?;
        let snapshot = repository::find(&repository, &job.backup_id)?;
        check_room(job, staging, size::stored(&snapshot)).map_err(failed)?;
        let repository = &repository.to_indexed()?;
        let mut root = repository.node_from_snapshot_and_path(
            &snapshot,
            if repository::is_dump(&snapshot) {
                ""
            } else {
                DATA
            },
        )?;
        root.meta.mode.get_or_insert(0o755);
        let bytes = Some(size::stored(&snapshot)).filter(|bytes| *bytes > 0);
        control.begin(
            bytes.unwrap_or(size::bytes(&snapshot)),
            job.bytes_per_second,
        );
        let mut restorer = Restorer {
            repository,
            store,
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
        restorer.writer.destination.sync().map_err(failed)
    })
}

fn check_room(job: &v1::VolumeJob, staging: &Path, bytes: u64) -> io::Result<()> {
    let directory = File::open(staging)?;
    let Err(error) = files::check_room(&directory, bytes, "choose another node") else {
        return Ok(());
    };
    let (Some(name), Some(data)) = (job.volumes.first(), job.data_paths.first()) else {
        return Err(error);
    };
    let present =
        Source::open(Path::new(data), Entry::default()).and_then(|source| source.stored_bytes());
    if files::check_room(&directory, bytes.saturating_sub(present.unwrap_or(0)), "").is_err() {
        return Err(error);
    }
    Err(io::Error::other(format!(
        "{error}, or give up the present data first: scale its services to 0, and run `muster volume reset {name}` and \
         `muster volume rm --former --now {name}`"
    )))
}

pub(crate) fn dump(
    job: &v1::VolumeJob,
    control: &Control,
    mut output: File,
    later: Option<crate::store::keys::LaterKeys>,
) -> Result<()> {
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        if job.backup_id.is_empty() {
            repository::check_latest(&repository)?;
        }
        let snapshot = repository::find(&repository, &job.backup_id)?;
        if let Some(later) = later
            && job.backup_id.is_empty()
        {
            return Err(note_error(crate::JobError::Other(format!(
                "{later}, or restore the state of {:.0} with `--from {}`",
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
    /// Adds the content and the metadata of an entry that exists.
    fn fill(&mut self, path: PathBuf, stored: &Node) -> RusticResult<()> {
        if path.components().count() > files::DEPTH_MAX {
            return Err(failed(io::Error::other(
                "the backup has too many levels of directories; restore it with restic",
            )));
        }
        for blob in stored.content.iter().flatten() {
            let hole = self.zeros.get(blob).copied();
            self.push(hole.map_or(RestoreStep::Append(*blob), RestoreStep::Skip))?;
        }
        for child in stored
            .subtree
            .map(|id| self.repository.get_tree(&id))
            .transpose()?
            .unwrap_or_default()
            .nodes
        {
            let path = path.join(child.name());
            if child.meta.links > 1 && !child.is_dir() {
                match self
                    .first_names
                    .entry((child.meta.inode, child.content.clone()))
                {
                    hash_map::Entry::Vacant(first) => _ = first.insert(path.clone()),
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

    fn push(&mut self, step: RestoreStep) -> RusticResult<()> {
        if let RestoreStep::Append(blob) = &step
            && self.blobs.insert(*blob)
        {
            self.bytes += u64::from(self.repository.get_index_entry(blob)?.data_length());
        }
        self.steps.push(step);
        // A batch arrives at full speed, so with a limit of the rate it has the bytes of one second.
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

    fn flush(&mut self) -> RusticResult<()> {
        // The limit of the rate does not count the bytes of gaps.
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
            self.carry_out(&step, blob).map_err(failed)?;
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
