//! Makes a backup: takes the files of one moment aside, uploads them, and checks that the store has
//! them. Each volume of a job has a repository of its own, and none loses an older backup before
//! all have the new one.
//!
//! The library reads no volume by itself. It gets the entries of a [source](crate::source), and
//! takes the content of a file from the previous backup if size, times and inode are the same.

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
        note_error,
    },
};

/// The same for all nodes, so restic shows one history across moves.
const HOST: &str = "muster";

/// One repository of the job.
struct Part<'a> {
    job: &'a v1::VolumeJob,
    store: &'a Arc<Store>,
    repository: Repository<OpenStatus>,
    earlier: Vec<SnapshotFile>,
    _lock: Lock,
}

pub(crate) fn failed(error: io::Error) -> Box<rustic_core::RusticError> {
    note_error(error.into())
}

pub(crate) fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let jobs = crate::parts(job);
    repository::with_stores(&jobs, control, |stores| {
        let open = |(job, store): (_, _)| {
            Part::open(job, store).map_err(|error| Store::explain(store, &error))
        };
        let parts = jobs
            .iter()
            .zip(stores)
            .map(open)
            .collect::<Result<Vec<_>>>()?;
        crate::store::keys::check_newest(job)?;
        let snapshots = match made_before(&parts) {
            Some(snapshots) => snapshots,
            None => archive_all(job, &parts, control)?,
        };
        control.report(|status| status.set_state(State::Copied));
        let mut lacking = None;
        for (part, snapshot) in parts.iter().zip(&snapshots) {
            lacking = lacking.or(part.explained(part.check(snapshot))?);
        }
        let described: Vec<_> = snapshots.iter().map(repository::describe).collect();
        let together = described
            .iter()
            .cloned()
            .reduce(|first, other| v1::StoredBackup {
                size_bytes: first.size_bytes + other.size_bytes,
                added_bytes: first.added_bytes + other.added_bytes,
                ..first
            });
        control.report(|status| status.backups = together.into_iter().collect::<Vec<_>>());
        let mut named = job.volumes.iter().zip(&described);
        let doubt = named.find_map(|(name, backup)| {
            let [before, now] = [backup.shrunk_from_bytes?, backup.size_bytes].map(show::bytes);
            Some(format!(
                "the backup has only {now} after {before}, so no older one was removed; check the \
                 data, and if {name} has shrunk on purpose, run \
                 `muster volume backup --accept-size {name}`"
            ))
        });
        if let Some(doubt) = doubt.or(lacking) {
            control.report(|status| status.error = doubt);
            return Ok(());
        }
        if job.needs_permission
            && jobs
                .iter()
                .any(|job| !job.keep.is_empty() || job.maintenance.is_some())
        {
            control.wait_for_permission();
        }
        let group = GroupMoments::of(
            &parts
                .iter()
                .map(|part| (part.job, part.earlier.as_slice()))
                .collect::<Vec<_>>(),
        );
        let mut all = parts.iter().zip(&snapshots);
        if let Err(JobError::WrongPassword(why) | JobError::Damaged(why) | JobError::Other(why)) =
            all.try_for_each(|(part, snapshot)| part.explained(part.remove_older(snapshot, &group)))
        {
            control.report(|status| {
                status.error =
                    format!("the backup is complete, but old data was not removed: {why}")
            });
        }
        Ok(())
    })
}

/// Returns the snapshots of an earlier run of this job, if that got to all repositories.
fn made_before(parts: &[Part<'_>]) -> Option<Vec<SnapshotFile>> {
    let is_own =
        |part: &Part<'_>, one: &SnapshotFile| repository::tag(one, "run") == Some(&part.job.id);
    let last = parts.last()?;
    let moment = repository::tag(last.earlier.iter().find(|one| is_own(last, one))?, MOMENT);
    let of_part = |part: &Part<'_>| {
        let mut earlier = part.earlier.iter();
        earlier
            .find(|one| is_own(part, one) && repository::tag(one, MOMENT) == moment)
            .cloned()
    };
    parts.iter().map(of_part).collect()
}

fn archive_all(
    job: &v1::VolumeJob,
    parts: &[Part<'_>],
    control: &Control,
) -> Result<Vec<SnapshotFile>> {
    // All get one time, so their retention keeps the same ones.
    let mut common = SnapshotFile {
        hostname: HOST.to_owned(),
        ..SnapshotFile::default()
    };
    if parts.len() > 1 {
        common
            .tags
            .add(format!("{MOMENT}={:016x}", rand::random::<u64>()));
    }
    if job.action() == Action::BackUpInput {
        return parts[0]
            .explained(parts[0].archive_input(common, control))
            .map(|snapshot| vec![snapshot]);
    }
    let mut captures = Vec::new();
    let mut parents = Vec::new();
    for part in parts {
        let indexed = part.explained(part.indexed())?;
        // Without a readable parent, all files are read.
        let parent = part.before().and_then(|parent| {
            let root = indexed.node_from_snapshot_and_path(parent, DATA).ok()?;
            Some((parent, known(&indexed, &root).ok()?))
        });
        let (parent, tree) = parent.unzip();
        captures.push(Capture::open(part.job, tree.unwrap_or_default())?);
        parents.push((indexed, parent));
    }
    let is_direct = capture::take(job, &mut captures, control)?;
    control.begin(0, if is_direct { 0 } else { job.bytes_per_second });
    let all = parts.iter().zip(captures).zip(parents);
    let snapshots = all.map(|((part, capture), (indexed, parent))| {
        let mut snapshot = common.clone();
        for other in job
            .volumes
            .iter()
            .filter(|name| !part.job.volumes.contains(name))
        {
            snapshot
                .tags
                .add(format!("{WITH}={}", repository::escaped(other)));
        }
        part.explained(part.archive_files(indexed, parent, capture, snapshot, control))
    });
    snapshots.collect()
}

impl<'a> Part<'a> {
    fn open(job: &'a v1::VolumeJob, store: &'a Arc<Store>) -> RusticResult<Self> {
        let repository = repository::open(job, store)?;
        let lock = Lock::acquire(store, &repository.key(), LockMode::Shared)
            .and_then(|lock| lock.map_err(|conflict| conflict.into_error(store)))
            .map_err(note_error)?;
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

    fn explained<T>(&self, result: RusticResult<T>) -> Result<T> {
        result.map_err(|error| self.store.explain(&error))
    }

    fn indexed(&self) -> RusticResult<IndexedRepository> {
        repository::open(self.job, self.store)?.to_indexed()
    }

    /// Returns the latest backup of the same owner and kind.
    fn before(&self) -> Option<&SnapshotFile> {
        self.earlier.iter().rfind(|one| {
            repository::is_dump(one) == (self.job.action() == Action::BackUpInput)
                && repository::tag(one, "owner") == Some(&self.job.owner)
        })
    }

    fn archive_input(
        &self,
        snapshot: SnapshotFile,
        control: &Control,
    ) -> RusticResult<SnapshotFile> {
        let indexed = self.indexed()?;
        // Blobs of images are the same for all owners.
        let parent = self.earlier.last().filter(|_| !self.job.images.is_empty());
        let input = entries::input(self.job, control).map_err(failed)?;
        let entries = Box::new(input.chain(images::entries(self.job, &indexed, parent, control)));
        self.archive(
            &indexed,
            parent.map(|parent| *parent.id).into_iter().collect(),
            DUMP,
            entries,
            snapshot,
        )
    }

    fn archive_files(
        &self,
        mut indexed: IndexedRepository,
        parent: Option<&SnapshotFile>,
        mut capture: Capture,
        mut snapshot: SnapshotFile,
        control: &Control,
    ) -> RusticResult<SnapshotFile> {
        let mut parents: Vec<_> = parent.map(|parent| *parent.id).collect();
        if let Some(uploaded) = sparse::upload(&indexed, self.store, &mut capture, control)? {
            parents.push(uploaded.parent);
            snapshot
                .summary
                .insert(SnapshotSummary::default())
                .data_added_packed = uploaded.added_bytes;
            indexed = indexed.drop_index().to_indexed()?;
        }
        size::note_stored(&mut snapshot, capture.stored_bytes);
        control.restart(entries::changed_bytes(&capture.source.tree));
        let entries = entries::of_volume(capture.source, capture.staging, control);
        self.archive(&indexed, parents, DATA, entries, snapshot)
    }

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
        // The cluster's state shrinks with every stack that is removed.
        if !job.accepts_size && !job.volumes.is_empty() {
            size::note_expected(&mut snapshot, self.before(), job.expected_bytes);
        }
        repository::place_after(&mut snapshot, &self.earlier);
        repository.archive(
            &options,
            &EntryList(Mutex::new(Some(entries))),
            snapshot,
            &[Path::new("/").join(name)],
        )
    }

    /// Returns what the snapshot lacks of the cluster's images.
    fn check(&self, snapshot: &SnapshotFile) -> RusticResult<Option<String>> {
        maintenance::check_packs(&self.repository, self.store)?;
        let indexed = self.indexed()?;
        maintenance::check_snapshot(&indexed, snapshot)?;
        let lacking = images::left_out(self.job, &indexed, snapshot);
        drop(indexed);
        if let Some(part) = self.job.maintenance {
            maintenance::check(&self.repository, self.store, part)?;
        }
        Ok(lacking)
    }

    fn remove_older(&self, snapshot: &SnapshotFile, group: &GroupMoments<'_>) -> RusticResult<()> {
        maintenance::retain(
            &self.repository,
            self.job,
            self.earlier.clone(),
            snapshot,
            group,
        )?;
        self.job
            .maintenance
            .map_or(Ok(()), |_| maintenance::prune(&self.repository, self.store))
    }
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
