//! Reads a backup into an empty directory. The library only fetches the blobs, because its own restore panics when a
//! write fails.

use std::{
    collections::{HashMap, hash_map},
    fs::File,
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use muster_proto::v1;
use rayon::prelude::*;
use rustic_core::{
    DataId, RusticResult,
    repofile::{BlobType, Node},
};
use rustix::fs::FileType;

use crate::{
    Result,
    backup::failed,
    control::Control,
    destination::Destination,
    files::{self, FileMetadata},
    repository::{self, DATA, DUMP, IndexedRepository, node},
    source::EntryChange,
};

/// Number of requests to the store at a time.
const REQUESTS_MAX: usize = 8;
/// Number of steps whose blobs are fetched together. A blob has at most 8 MiB.
const BATCH_MAX: usize = 64;

enum RestoreStep {
    Create(PathBuf, FileMetadata),
    Link(PathBuf, PathBuf),
    Append(DataId),
    Finish(PathBuf, FileMetadata),
}

struct Restorer<'a> {
    repository: &'a IndexedRepository,
    control: &'a Control,
    destination: Destination,
    steps: Vec<RestoreStep>,
    /// Length of the open file so far.
    offset: u64,
    /// The first path of each file with several names. The content is part of the key, because an inode may have
    /// been used again during a live backup.
    first_names: HashMap<(u64, Option<Vec<DataId>>), PathBuf>,
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let destination = Destination::new(Path::new(
        job.staging_paths.first().map_or("", String::as_str),
    ))?;
    // Without it, there is one request for each core.
    let _ = rayon::ThreadPoolBuilder::new()
        .num_threads(REQUESTS_MAX)
        .build_global();
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        let snapshot = repository::find(&repository, &job.backup_id)?;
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
        control.begin(
            repository::describe(&snapshot).size_bytes,
            job.bytes_per_second,
        );
        let mut restorer = Restorer {
            repository,
            control,
            destination,
            steps: Vec::new(),
            offset: 0,
            first_names: HashMap::new(),
        };
        restorer.fill(PathBuf::new(), &root)?;
        restorer.flush()?;
        restorer.destination.sync().map_err(failed)
    })
}

pub(crate) fn dump(job: &v1::VolumeJob, control: &Control, mut output: File) -> Result<()> {
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        if job.backup_id.is_empty() {
            repository::check_one_owner(&repository)?;
        }
        let snapshot = repository::find(&repository, &job.backup_id)?;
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
            self.push(RestoreStep::Append(*blob))?;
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
        self.steps.push(step);
        if self.steps.len() < BATCH_MAX {
            Ok(())
        } else {
            self.flush()
        }
    }

    fn flush(&mut self) -> RusticResult<()> {
        let (steps, repository, control) = (
            std::mem::take(&mut self.steps),
            self.repository,
            self.control,
        );
        let fetch = |step: &RestoreStep| match step {
            RestoreStep::Append(blob) => repository
                .get_blob_cached(&(**blob).into(), BlobType::Data)
                .inspect(|bytes| control.count(bytes.len())),
            RestoreStep::Create(..) | RestoreStep::Link(..) | RestoreStep::Finish(..) => {
                Ok(Bytes::new())
            }
        };
        let blobs = steps
            .par_iter()
            .map(fetch)
            .collect::<RusticResult<Vec<_>>>()?;
        steps
            .iter()
            .zip(blobs)
            .try_for_each(|(step, blob)| self.carry_out(step, &blob))
            .map_err(failed)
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
