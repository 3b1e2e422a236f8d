//! Makes a backup: captures the files of one moment, uploads them, checks that the store has them, and then applies
//! the retention.
//!
//! Each volume of a job has a repository of its own. No older backup is removed from any of them until all have the new
//! backup and have passed their checks. None is removed either if a volume has shrunk suspiciously, or if an image is
//! missing. A job that runs a second time uses the snapshots of its first run, if those are complete.
//!
//! The library, `rustic_core`, never reads a volume by itself. It gets the entries of a [source](crate::source), and
//! takes the content of a file from the previous backup if the size, the times and the inode are the same.

mod capture;
pub(crate) mod entries;
mod sparse;

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex},
};

use muster_proto::v1::{self, stored_backup::Reason, volume_job::Action, volume_job_status::State};
use muster_types::show;
use rustic_core::{
    BackupOptions, OpenStatus, Repository, RusticResult,
    repofile::{Node, SnapshotFile, SnapshotSummary},
};

use self::{
    capture::Capture,
    entries::{Entries, EntryList},
};
use crate::{
    JobError, Result,
    control::Control,
    images,
    repository::{
        self, DATA, DUMP, IndexedRepository, MOMENT, WITH,
        maintenance::{self, GroupMoments},
        node, size,
    },
    source::Entry,
    store::{
        Store,
        lock::{Lock, LockMode},
        record_error,
    },
};

/// The host name in all snapshots. It is the same for all nodes, so restic shows one history even after moves.
const HOST: &str = "muster";

/// One repository of the job, opened and locked.
struct BackupTarget<'a> {
    job: &'a v1::VolumeJob,
    store: &'a Arc<Store>,
    repository: Repository<OpenStatus>,
    /// The snapshots that the repository had when it was opened, oldest first.
    earlier: Vec<SnapshotFile>,
    _lock: Lock,
}

/// Records an IO error as the job's error, and returns an error for the library.
pub(crate) fn record_io_error(error: io::Error) -> Box<rustic_core::RusticError> {
    record_error(error.into())
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let jobs = crate::parts(job);
    repository::with_stores(&jobs, control, |stores| {
        let mut targets = Vec::new();
        for (part, store) in jobs.iter().zip(stores) {
            targets.push(BackupTarget::open(part, store).map_err(|error| store.explain(&error))?);
        }
        back_up(job, &targets, control)
    })
}

/// Makes and checks the new backup in all repositories, and then removes older ones. A problem that only prevents the
/// removal does not fail the job. It is reported in the `error` of the status.
fn back_up(job: &v1::VolumeJob, targets: &[BackupTarget<'_>], control: &Control) -> Result<()> {
    crate::store::keys::check_newest(job)?;
    let snapshots = match snapshots_of_earlier_run(targets) {
        Some(snapshots) => snapshots,
        None => archive_all(job, targets, control)?,
    };
    control.report(|status| status.set_state(State::Copied));
    let mut image_warning = None;
    for (target, snapshot) in targets.iter().zip(&snapshots) {
        let warning = target.explained(target.check(snapshot))?;
        image_warning = image_warning.or(warning);
    }
    let backups: Vec<_> = snapshots.iter().map(repository::describe).collect();
    control.report(|status| status.backups = combined(&backups).into_iter().collect());
    if let Some(warning) = shrink_warning(&job.volumes, &backups).or(image_warning) {
        control.report(|status| status.error = warning);
        return Ok(());
    }
    let may_remove_data = targets
        .iter()
        .any(|target| !target.job.keep.is_empty() || target.job.maintenance.is_some());
    if job.needs_permission && may_remove_data {
        control.wait_for_permission();
    }
    if let Err(error) = remove_older_from_all(targets, &snapshots) {
        let (JobError::WrongPassword(reason) | JobError::Damaged(reason) | JobError::Other(reason)) =
            error;
        let warning = format!("the backup is complete, but old data was not removed: {reason}");
        control.report(|status| status.error = warning);
    }
    Ok(())
}

/// Returns the description of the first backup, with the sizes of all backups added up.
fn combined(backups: &[v1::StoredBackup]) -> Option<v1::StoredBackup> {
    Some(v1::StoredBackup {
        size_bytes: backups.iter().map(|backup| backup.size_bytes).sum(),
        added_bytes: backups.iter().map(|backup| backup.added_bytes).sum(),
        ..backups.first()?.clone()
    })
}

/// Returns a warning about the first volume whose backup is far smaller than expected.
fn shrink_warning(volumes: &[String], backups: &[v1::StoredBackup]) -> Option<String> {
    for (name, backup) in volumes.iter().zip(backups) {
        if let Some(expected_bytes) = backup.shrunk_from_bytes {
            let expected = show::bytes(expected_bytes);
            let actual = show::bytes(backup.size_bytes);
            return Some(format!(
                "the backup has only {actual} after {expected}, so no older one was removed; check the \
                 data, and if {name} has shrunk on purpose, run \
                 `muster volume backup --accept-size {name}`"
            ));
        }
    }
    None
}

/// Applies the retention to each repository. `snapshots[i]` is the new snapshot in `targets[i]`.
fn remove_older_from_all(targets: &[BackupTarget<'_>], snapshots: &[SnapshotFile]) -> Result<()> {
    let histories: Vec<_> = targets
        .iter()
        .map(|target| (target.job, target.earlier.as_slice()))
        .collect();
    let group = GroupMoments::of(&histories);
    for (target, snapshot) in targets.iter().zip(snapshots) {
        target.explained(target.remove_older(snapshot, &group))?;
    }
    Ok(())
}

/// Returns the snapshots that an earlier run of this job has made, if all repositories have one of the same moment.
fn snapshots_of_earlier_run(targets: &[BackupTarget<'_>]) -> Option<Vec<SnapshotFile>> {
    // A run writes to the repositories in order, so only a complete run has reached the last one.
    let last_snapshot = targets.last()?.snapshots_of_job().next()?;
    let moment = repository::tag(last_snapshot, MOMENT);
    let mut snapshots = Vec::new();
    for target in targets {
        let snapshot = target
            .snapshots_of_job()
            .find(|snapshot| repository::tag(snapshot, MOMENT) == moment)?;
        snapshots.push(snapshot.clone());
    }
    Some(snapshots)
}

/// Captures all volumes at one moment, and writes a snapshot to each repository.
fn archive_all(
    job: &v1::VolumeJob,
    targets: &[BackupTarget<'_>],
    control: &Control,
) -> Result<Vec<SnapshotFile>> {
    // All snapshots get the same time, so the retention keeps the same backups in all repositories.
    let mut template = SnapshotFile {
        hostname: HOST.to_owned(),
        ..SnapshotFile::default()
    };
    if targets.len() > 1 {
        template
            .tags
            .add(format!("{MOMENT}={:016x}", rand::random::<u64>()));
    }
    if job.action() == Action::BackUpInput {
        let target = &targets[0];
        let snapshot = target.explained(target.archive_input(template, control))?;
        return Ok(vec![snapshot]);
    }
    let mut captures = Vec::new();
    let mut parents = Vec::new();
    for target in targets {
        let indexed = target.explained(target.indexed())?;
        // Without a readable parent, all files are read.
        let readable_parent = target.previous_backup().and_then(|parent| {
            let root = indexed.node_from_snapshot_and_path(parent, DATA).ok()?;
            Some((parent, stored_entry(&indexed, &root).ok()?))
        });
        let (parent, parent_tree) = readable_parent.unzip();
        captures.push(Capture::open(target.job, parent_tree.unwrap_or_default())?);
        parents.push((indexed, parent));
    }
    let is_direct = capture::take(job, &mut captures, control)?;
    // The tasks are stopped during a direct upload, so it has no rate limit.
    control.begin(0, if is_direct { 0 } else { job.bytes_per_second });
    let mut snapshots = Vec::new();
    for ((target, capture), (indexed, parent)) in targets.iter().zip(captures).zip(parents) {
        let mut snapshot = template.clone();
        for name in &job.volumes {
            if !target.job.volumes.contains(name) {
                snapshot
                    .tags
                    .add(format!("{WITH}={}", repository::escaped(name)));
            }
        }
        let archived = target.archive_files(indexed, parent, capture, snapshot, control);
        snapshots.push(target.explained(archived)?);
    }
    Ok(snapshots)
}

impl<'a> BackupTarget<'a> {
    fn open(job: &'a v1::VolumeJob, store: &'a Arc<Store>) -> RusticResult<Self> {
        let repository = repository::open(job, store)?;
        let lock = Lock::acquire(store, &repository.key(), LockMode::Shared)
            .and_then(|lock| lock.map_err(|conflict| conflict.into_error(store)))
            .map_err(record_error)?;
        maintenance::check_packs(&repository, store)?;
        let earlier = repository::snapshots(&repository)?.intact;
        Ok(Self {
            job,
            store,
            repository,
            earlier,
            _lock: lock,
        })
    }

    /// Returns the earlier snapshots that have the id of this job.
    fn snapshots_of_job(&self) -> impl Iterator<Item = &SnapshotFile> {
        self.earlier
            .iter()
            .filter(|snapshot| repository::tag(snapshot, "run") == Some(&self.job.id))
    }

    /// Replaces an error of the library with its cause.
    fn explained<T>(&self, result: RusticResult<T>) -> Result<T> {
        result.map_err(|error| self.store.explain(&error))
    }

    /// Opens the repository again, and loads its present index.
    fn indexed(&self) -> RusticResult<IndexedRepository> {
        repository::open(self.job, self.store)?.to_indexed()
    }

    /// Returns the latest backup of the same owner and kind.
    fn previous_backup(&self) -> Option<&SnapshotFile> {
        self.earlier.iter().rfind(|snapshot| {
            repository::is_dump(snapshot) == (self.job.action() == Action::BackUpInput)
                && repository::tag(snapshot, "owner") == Some(&self.job.owner)
        })
    }

    /// Backs up the bytes from the data socket as a single file, together with the job's images.
    fn archive_input(
        &self,
        snapshot: SnapshotFile,
        control: &Control,
    ) -> RusticResult<SnapshotFile> {
        let indexed = self.indexed()?;
        // A parent only provides the blobs of images. Those are the same for all owners, so any snapshot will do.
        let parent = if self.job.images.is_empty() {
            None
        } else {
            self.earlier.last()
        };
        let input = entries::input(self.job, control).map_err(record_io_error)?;
        let entries = Box::new(input.chain(images::entries(self.job, &indexed, parent, control)));
        self.archive(
            &indexed,
            parent.map(|parent| *parent.id).into_iter().collect(),
            DUMP,
            entries,
            snapshot,
        )
    }

    /// Uploads the captured files of a volume.
    fn archive_files(
        &self,
        mut indexed: IndexedRepository,
        parent: Option<&SnapshotFile>,
        mut capture: Capture,
        mut snapshot: SnapshotFile,
        control: &Control,
    ) -> RusticResult<SnapshotFile> {
        let mut parents: Vec<_> = parent.iter().map(|parent| *parent.id).collect();
        if let Some(uploaded) = sparse::upload(&indexed, self.store, &mut capture, control)? {
            parents.push(uploaded.parent);
            let summary = snapshot.summary.insert(SnapshotSummary::default());
            summary.data_added_packed = uploaded.added_bytes;
            // The library has to see the blobs that were just uploaded.
            indexed = indexed.drop_index().to_indexed()?;
        }
        size::record_stored(&mut snapshot, capture.stored_bytes);
        control.restart(entries::changed_bytes(&capture.source.tree));
        let entries = entries::of_volume(capture.source, capture.staging, control);
        self.archive(&indexed, parents, DATA, entries, snapshot)
    }

    /// Adds Muster's tags to the snapshot, and lets the library store the entries below `/name`.
    fn archive(
        &self,
        repository: &IndexedRepository,
        parents: Vec<rustic_core::Id>,
        name: &str,
        entries: Entries,
        mut snapshot: SnapshotFile,
    ) -> RusticResult<SnapshotFile> {
        let job = self.job;
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = parents.is_empty();
        options.parent_opts.parents = parents
            .iter()
            .map(|id| id.to_hex().as_str().to_owned())
            .collect();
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
            Reason::Default => repository::DEFAULT,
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
        // A backup without volumes is of the cluster's state, which may shrink whenever a stack is removed.
        if !job.accepts_size && !job.volumes.is_empty() {
            size::record_expected(&mut snapshot, self.previous_backup(), job.expected_bytes);
        }
        repository::place_after(&mut snapshot, &self.earlier);
        repository.archive(
            &options,
            &EntryList(Mutex::new(Some(entries))),
            snapshot,
            &[Path::new("/").join(name)],
        )
    }

    /// Checks that the store has all of the new snapshot, and reads back a part of the repository if that is due.
    /// Returns a warning if the snapshot lacks one of the cluster's images.
    fn check(&self, snapshot: &SnapshotFile) -> RusticResult<Option<String>> {
        maintenance::check_packs(&self.repository, self.store)?;
        let indexed = self.indexed()?;
        maintenance::check_snapshot(&indexed, snapshot)?;
        let image_warning = images::missing_image_warning(self.job, &indexed, snapshot);
        drop(indexed);
        if let Some(part) = self.job.maintenance {
            maintenance::check(&self.repository, self.store, part)?;
        }
        Ok(image_warning)
    }

    /// Applies the retention, and prunes the repository if its maintenance is due.
    fn remove_older(&self, snapshot: &SnapshotFile, group: &GroupMoments<'_>) -> RusticResult<()> {
        maintenance::retain(
            &self.repository,
            self.job,
            self.earlier.clone(),
            snapshot,
            group,
        )?;
        if self.job.maintenance.is_some() {
            maintenance::prune(&self.repository, self.store)?;
        }
        Ok(())
    }
}

/// Converts a node of a backup, with all nodes below it, to the entry with which a pass compares the volume. A file is
/// settled, and so may be skipped, only if the index has all of its blobs.
fn stored_entry(repository: &IndexedRepository, stored: &Node) -> RusticResult<Entry> {
    let mut children = Vec::new();
    if let Some(tree) = stored.subtree {
        for child in repository.get_tree(&tree)?.nodes {
            children.push(stored_entry(repository, &child)?);
        }
    }
    children.shrink_to_fit();
    Ok(Entry {
        name: stored.name().into_owned(),
        metadata: node::metadata(stored),
        inode: stored.meta.inode,
        links: stored.meta.links,
        ctime: node::file_time(stored.meta.ctime),
        is_settled: repository::has_all_blobs(repository, stored),
        children,
        ..Entry::default()
    })
}
