//! Makes a backup: takes the files of one moment aside, uploads them, and checks that the store has them.
//!
//! The library reads no volume by itself. It gets the entries of [`Source`], and takes the content of a file from the
//! previous backup if size, times and inode are the same.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use muster_proto::v1::{self, stored_backup::Reason, volume_job::Action, volume_job_status::State};
use muster_types::{lock::MutexExt, show};
use rustic_core::{
    BackupOptions, ReadSource, ReadSourceEntry, RusticResult,
    repofile::{Node, SnapshotFile},
};
use rustix::fs::FileType;

use crate::{
    JobError, Result,
    control::{self, Control},
    files::{self, FileMetadata, at},
    freezer,
    repository::{self, DATA, DUMP, IndexedRepository, maintenance, node, size},
    source::{self, BLOCK_BYTES, Entry, Mirror, Source, present},
    staging::Staging,
    store::{
        first_error,
        lock::{Lock, LockMode},
        note_error,
    },
};

/// The same for all nodes, so restic shows one history across moves.
const HOST: &str = "muster";

type Entries = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

struct EntryList(Mutex<Option<Entries>>);

impl ReadSource for EntryList {
    type Open = Content;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        self.0
            .locked()
            .take()
            .unwrap_or_else(|| Box::new(std::iter::empty()))
    }
}

struct Content {
    reader: BufReader<io::Take<File>>,
    path: PathBuf,
    control: Control,
    /// Its end counts only when the daemon confirms it.
    is_input: bool,
}

impl Read for Content {
    /// Fills the buffer, because the library shrinks its own to the shortest read.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.reader.read(&mut buffer[filled..]) {
                Ok(0) if self.is_input => {
                    self.control.wait_for_release();
                    break;
                }
                Ok(0) => break,
                Ok(length) => filled += length,
                Err(error) => return Err(io::Error::other(failed(at(&self.path)(error)))),
            }
        }
        self.control.count(filled);
        Ok(filled)
    }
}

pub(crate) fn failed(error: io::Error) -> Box<rustic_core::RusticError> {
    note_error(error.into())
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    repository::with_store(job, control, |store| {
        let mut repository = repository::open(job, store)?;
        let _lock = Lock::acquire(store, &repository.key(), LockMode::Shared)
            .and_then(|lock| lock.map_err(|conflict| conflict.into_error(store)))
            .map_err(note_error)?;
        maintenance::check_packs(&repository, store)?;
        let earlier = repository::snapshots(&repository)?.intact;
        // The job may have run before a restart.
        let snapshot = match earlier
            .iter()
            .find(|one| repository::tag(one, "run") == Some(&job.id))
        {
            Some(snapshot) => snapshot.clone(),
            None => {
                let indexed = repository.to_indexed()?;
                let snapshot = archive(&indexed, job, &earlier, control)?;
                repository = indexed.drop_index();
                snapshot
            }
        };
        control.report(|status| status.set_state(State::Copied));
        maintenance::check_packs(&repository, store)?;
        let repository = maintenance::check_snapshot(repository, &snapshot)?;
        if let Some(part) = job.maintenance {
            maintenance::check(&repository, store, part)?;
        }
        let described = repository::describe(&snapshot);
        control.report(|status| status.backups = vec![described.clone()]);
        if let (Some(before), Some(name)) = (described.shrunk_from_bytes, job.volumes.first()) {
            let [before, now] = [before, described.size_bytes].map(show::bytes);
            control.report(|status| {
                status.error = format!(
                    "the backup has only {now} after {before}, so no older one was removed; check the data, and if it has \
                     shrunk on purpose, run `muster volume backup --accept-size {name}`"
                )
            });
            return Ok(());
        }
        if job.needs_permission && (!job.keep.is_empty() || job.maintenance.is_some()) {
            control.wait_for_permission();
        }
        let mut removed = maintenance::retain(&repository, job, earlier, &snapshot);
        if job.maintenance.is_some() {
            removed = removed.and_then(|()| maintenance::prune(&repository, store));
        }
        if let Err(error) = removed {
            let (JobError::WrongPassword(why) | JobError::Damaged(why) | JobError::Other(why)) =
                store.explain(&error);
            control.report(|status| {
                status.error =
                    format!("the backup is complete, but old data was not removed: {why}")
            });
        }
        Ok(())
    })
}

fn archive(
    repository: &IndexedRepository,
    job: &v1::VolumeJob,
    earlier: &[SnapshotFile],
    control: &Control,
) -> RusticResult<SnapshotFile> {
    let mut options = BackupOptions::default().no_scan(true);
    let mut snapshot = SnapshotFile {
        hostname: HOST.to_owned(),
        ..SnapshotFile::default()
    };
    let is_dump = job.action() == Action::BackUpInput;
    let before = earlier.iter().rfind(|one| {
        repository::is_dump(one) == is_dump && repository::tag(one, "owner") == Some(&job.owner)
    });
    let (name, entries) = if is_dump {
        (DUMP, input(job, control).map_err(failed)?)
    } else {
        // Without a readable parent, all files are read.
        let known = before.and_then(|parent| {
            let tree = known(
                repository,
                &repository.node_from_snapshot_and_path(parent, DATA).ok()?,
            )
            .ok()?;
            options.parent_opts.parents = vec![parent.id.to_hex().as_str().to_owned()];
            Some(tree)
        });
        let (entries, stored_bytes) =
            volume(job, known.unwrap_or_default(), control).map_err(failed)?;
        size::note_stored(&mut snapshot, stored_bytes);
        (DATA, entries)
    };
    options.parent_opts.force = options.parent_opts.parents.is_empty();
    // The option is inverted in this version of the library: with it, inodes are compared.
    options.parent_opts.ignore_inode = true;
    let method = match job.action() {
        Action::BackUpFrozen => "snapshot",
        Action::BackUpStopped => "stop",
        Action::BackUpLive => "live",
        _ => "command",
    };
    let reason = match job.reason() {
        Reason::Schedule => repository::SCHEDULE,
        Reason::Demand => repository::DEMAND,
        Reason::Unspecified => "",
    };
    let tags = [
        ("method", method),
        ("owner", &job.owner),
        ("cluster", &job.cluster),
        ("reason", reason),
        ("run", &job.id),
    ];
    for (name, value) in tags.into_iter().filter(|(_, value)| !value.is_empty()) {
        snapshot.tags.add(format!("{name}={value}"));
    }
    // The cluster's state shrinks with every stack that is removed.
    if !job.accepts_size && !job.volumes.is_empty() {
        size::note_expected(&mut snapshot, before);
    }
    repository::place_after(&mut snapshot, earlier);
    repository.archive(
        &options,
        &EntryList(Mutex::new(Some(entries))),
        snapshot,
        &[Path::new("/").join(name)],
    )
}

/// Returns what a backup has of the files below a node.
fn known(repository: &IndexedRepository, stored: &Node) -> RusticResult<Entry> {
    let nodes = stored
        .subtree
        .map(|id| repository.get_tree(&id))
        .transpose()?
        .unwrap_or_default()
        .nodes;
    let mut children = nodes
        .iter()
        .map(|below| known(repository, below))
        .collect::<RusticResult<Vec<_>>>()?;
    children.shrink_to_fit();
    Ok(Entry {
        name: stored.name().into_owned(),
        metadata: node::metadata(stored),
        inode: stored.meta.inode,
        links: stored.meta.links,
        ctime: node::file_time(stored.meta.ctime),
        is_settled: stored
            .content
            .iter()
            .flatten()
            .all(|blob| repository.get_index_entry(blob).is_ok()),
        children,
        ..Entry::default()
    })
}

fn input(job: &v1::VolumeJob, control: &Control) -> io::Result<Entries> {
    control.begin(0, job.bytes_per_second);
    let (now, path) = (source::now_minus(Duration::ZERO), Path::new("/").join(DUMP));
    let metadata = FileMetadata {
        mode: FileType::RegularFile.as_raw_mode() | 0o644,
        mtime: now,
        ..FileMetadata::default()
    };
    let node = node::of(&Entry {
        name: DUMP.into(),
        metadata,
        ctime: now,
        ..Entry::default()
    })?;
    let reader = BufReader::with_capacity(BLOCK_BYTES, control::data_socket()?.take(u64::MAX));
    let open = Some(Content {
        reader,
        path: path.clone(),
        control: control.clone(),
        is_input: true,
    });
    Ok(Box::new(std::iter::once(Ok(ReadSourceEntry {
        path,
        node,
        open,
    }))))
}

/// Also returns the room that the files take.
fn volume(job: &v1::VolumeJob, known: Entry, control: &Control) -> io::Result<(Entries, u64)> {
    let mut source = Source::open(
        Path::new(job.data_paths.first().ok_or(io::ErrorKind::InvalidInput)?),
        known,
    )?;
    let mut staging = Staging::new(job.staging_paths.first().map(Path::new))?;
    let stored_bytes = source.stored_bytes()?;
    // Managers that record no reason allow only minutes for the stop.
    let is_direct = job.action() == Action::BackUpStopped
        && job.reason() != Reason::Unspecified
        && staging.reserve(source.growth::<Staging>()?).is_err();
    if is_direct {
        staging = Staging::new(None)?;
        control.report(|status| status.is_direct = true);
    }
    if job.action() == Action::BackUpLive {
        source.pass(&mut staging, control)?;
    } else {
        source.converge(&mut staging, control, job.bytes_per_second)?;
        control.report(|status| status.set_state(State::Ready));
        freezer::while_frozen(&control.wait_for_release().freezers, control, || {
            source.last_pass(&mut staging, control)
        })?;
    }
    if is_direct {
        control.begin(changed_bytes(&source.tree), 0);
    } else {
        control.begin(changed_bytes(&source.tree), job.bytes_per_second);
        control.report(|status| status.set_state(State::Copied));
    }
    let Source { root, tree, .. } = source;
    let mut pending = vec![(
        PathBuf::new(),
        Entry {
            name: DATA.into(),
            ..tree
        },
    )];
    let entries = std::iter::from_fn(move || {
        let (path, mut entry) = pending.pop().filter(|_| first_error().is_none())?;
        pending.extend(
            entry
                .children
                .drain(..)
                .rev()
                .map(|child| (path.join(&child.name), child)),
        );
        Some((path, entry))
    });
    let control = control.clone();
    let entries = entries.filter_map(move |(path, entry)| {
        for_library(&root, &staging, &path, entry, &control)
            .map_err(|error| failed(at(&path)(error)))
            .transpose()
    });
    Ok((Box::new(entries), stored_bytes))
}

fn changed_bytes(entry: &Entry) -> u64 {
    let own = if entry.id == 0 {
        0
    } else {
        entry.metadata.size
    };
    entry
        .children
        .iter()
        .map(changed_bytes)
        .fold(own, u64::saturating_add)
}

/// Returns `None` for a file that has vanished during a live backup.
fn for_library(
    root: &File,
    staging: &Staging,
    path: &Path,
    mut entry: Entry,
    control: &Control,
) -> io::Result<Option<ReadSourceEntry<Content>>> {
    let mut open = None;
    if entry.id != 0 && entry.metadata.kind() == FileType::RegularFile {
        let file = if let Some(staged) = staging.path_of(&entry) {
            // The room is free as soon as the file is uploaded.
            let file = File::open(&staged)?;
            std::fs::remove_file(staged)?;
            file
        } else {
            let Some(handle) = present(files::handle_below(root, path))? else {
                return Ok(None);
            };
            let stat = handle.metadata()?;
            if !stat.is_file() {
                return Ok(None);
            }
            let metadata = FileMetadata::read(&handle, &stat)?;
            entry.is_settled &= metadata == entry.metadata;
            entry.metadata = metadata;
            File::open(files::path_of(&handle))?
        };
        let reader = BufReader::with_capacity(BLOCK_BYTES / 4, file.take(entry.metadata.size));
        open = Some(Content {
            reader,
            path: path.to_owned(),
            control: control.clone(),
            is_input: false,
        });
    }
    // No backup takes the content of such a file from an earlier one.
    if !entry.is_settled {
        entry.ctime = source::now_minus(Duration::ZERO);
    }
    Ok(Some(ReadSourceEntry {
        path: Path::new("/").join(DATA).join(path),
        node: node::of(&entry)?,
        open,
    }))
}
