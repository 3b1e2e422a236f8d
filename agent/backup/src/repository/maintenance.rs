//! Checks of a repository, retention and pruning.

use std::{collections::HashSet, sync::Arc};

use muster_proto::v1::{self, stored_backup::Reason};
use rustic_core::{
    CheckOptions, FileType, OpenStatus, PruneOptions, ReadBackend, ReadSubsetOption, Repository,
    RusticResult,
    repofile::{IndexFile, SnapshotFile},
};

use super::{
    DEFAULT, DEMAND, MOMENT, describe, is_dump,
    retention::{self, Role},
    size, snapshots, tag,
};
use crate::{
    JobError,
    store::{
        Store,
        lock::{Lock, LockMode},
        note_error,
    },
};

/// Checks that the store has every pack that the index names. A backup refers to them instead of uploading their
/// content again.
pub(crate) fn check_packs(repository: &Repository<OpenStatus>, store: &Store) -> RusticResult<()> {
    let present: HashSet<_> = store.list_with_size(FileType::Pack)?.into_iter().collect();
    let mut missing = 0;
    for index in repository.stream_files::<IndexFile>()? {
        missing += index?
            .1
            .packs
            .iter()
            .filter(|pack| !present.contains(&(*pack.id, pack.pack_size())))
            .count();
    }
    match missing {
        0 => Ok(()),
        _ => Err(note_error(store.damaged(&format!(
            "{missing} of its packs are missing or have another size"
        )))),
    }
}

/// Reads a new snapshot and its trees back, and removes it if a blob is missing. The library drops a tree or a chunk
/// if it has just written the other with the same bytes.
pub(crate) fn check_snapshot(
    repository: &super::IndexedRepository,
    snapshot: &SnapshotFile,
) -> RusticResult<()> {
    let mut trees = vec![repository.get_file::<SnapshotFile>(&snapshot.id)?.tree];
    let mut is_complete = true;
    while let Some(tree) = trees.pop_if(|tree| repository.get_index_entry(tree).is_ok()) {
        for node in repository.get_tree(&tree)?.nodes {
            is_complete &= node
                .content
                .iter()
                .flatten()
                .all(|blob| repository.get_index_entry(blob).is_ok());
            trees.extend(node.subtree);
        }
    }
    if is_complete && trees.is_empty() {
        return Ok(());
    }
    repository.delete_snapshots(&[snapshot.id])?;
    Err(note_error(JobError::Other(
        "the store lacks a part of the new backup; try again".to_owned(),
    )))
}

/// Returns whether a chunk has the id of a tree. The library's prune would keep only one of the two.
fn has_shared_id(repository: &Repository<OpenStatus>) -> RusticResult<bool> {
    let mut blobs = Vec::new();
    for index in repository.stream_files::<IndexFile>()? {
        blobs.extend(
            index?
                .1
                .packs
                .iter()
                .flat_map(|pack| &pack.blobs)
                .map(|blob| (blob.id, blob.tpe)),
        );
    }
    blobs.sort_unstable();
    Ok(blobs
        .windows(2)
        .any(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1))
}

/// Checks the structure of all readable snapshots, and reads a part of the data back.
pub(crate) fn check(
    repository: &Repository<OpenStatus>,
    store: &Store,
    part: v1::RepositoryPart,
) -> RusticResult<()> {
    let part = ReadSubsetOption::IdSubSet((part.index, part.count.max(1)));
    let trees = snapshots(repository)?
        .intact
        .into_iter()
        .map(|one| one.tree);
    let mut results = repository.check_with_trees(
        CheckOptions::default()
            .read_data(true)
            .read_data_subset(part),
        trees.collect(),
    )?;
    // `restic prune` deletes the packs that wait for their deletion. The library does not export the error's type.
    results
        .0
        .retain(|(_, error)| !format!("{error:?}").contains("to_delete: true"));
    results
        .is_ok()
        .map_err(|_| note_error(store.damaged("it does not read back as it was written")))
}

/// The moments of a group that retention treats alike in all its repositories.
#[derive(Debug, Default)]
pub(crate) struct GroupMoments<'a> {
    verified: HashSet<&'a str>,
    /// A volume has shrunk at them, or lacks its backup.
    unusable: HashSet<&'a str>,
}

impl<'a> GroupMoments<'a> {
    /// Takes the job and the earlier snapshots of each volume.
    pub(crate) fn of(parts: &[(&v1::VolumeJob, &'a [SnapshotFile])]) -> Self {
        let moments = |all: &'a [SnapshotFile]| {
            all.iter()
                .filter_map(|one| tag(one, MOMENT))
                .collect::<HashSet<_>>()
        };
        let present: Vec<_> = parts.iter().map(|(job, all)| (job, moments(all))).collect();
        let mut group = Self::default();
        for (job, all) in parts {
            for (one, moment) in all.iter().filter_map(|one| Some((one, tag(one, MOMENT)?))) {
                let backup = describe(one);
                // With another `keep`, the other half may just have expired.
                let is_partial = present.iter().any(|(other, moments)| {
                    other.keep == job.keep
                        && other
                            .volumes
                            .iter()
                            .any(|name| backup.others.contains(name))
                        && !moments.contains(moment)
                });
                group
                    .verified
                    .extend((backup.id == job.verified_backup_id).then_some(moment));
                group
                    .unusable
                    .extend((is_partial || backup.shrunk_from_bytes.is_some()).then_some(moment));
            }
        }
        group
    }
}

/// Forgets the earlier snapshots of the same owner and kind that the job does not keep. The newest always stays, and so
/// does the one that was verified last.
pub(crate) fn retain(
    repository: &Repository<OpenStatus>,
    job: &v1::VolumeJob,
    mut earlier: Vec<SnapshotFile>,
    newest: &SnapshotFile,
    group: &GroupMoments<'_>,
) -> RusticResult<()> {
    if job.keep.is_empty() {
        return Ok(());
    }
    earlier.retain(|one| {
        one.id != newest.id
            && tag(one, "owner") == Some(&job.owner)
            && is_dump(one) == is_dump(newest)
            && has_same_retention(job, one)
    });
    let local = |one: &SnapshotFile| {
        one.time
            .in_tz(&job.time_zone)
            .unwrap_or_else(|_| one.time.clone())
    };
    let role = |one: &SnapshotFile| match tag(one, "reason") == Some(DEMAND) {
        false if job.keeps_scheduled => Role::Kept,
        true if job.reason() == Reason::Schedule => Role::Extra,
        _ if size::shrunk_from(one).is_some() => Role::Extra,
        _ if tag(one, MOMENT).is_some_and(|moment| group.unusable.contains(moment)) => Role::Extra,
        _ => Role::Counted,
    };
    let backups = earlier.iter().map(|one| (local(one), role(one)));
    let backups: Vec<_> = backups.chain([(local(newest), Role::Counted)]).collect();
    let is_protected = |one: &SnapshotFile| {
        one.id.to_hex().as_str() == job.verified_backup_id
            || tag(one, MOMENT).is_some_and(|moment| {
                // The other volumes of its group would be left without it.
                group.verified.contains(moment)
                    || tag(newest, MOMENT).is_none() && job.reason() == Reason::Demand
            })
    };
    let forgotten = retention::forgotten(&job.keep, &backups)
        .into_iter()
        .map(|index| &earlier[index]);
    repository.delete_snapshots(
        &forgotten
            .filter(|one| !is_protected(one))
            .map(|one| one.id)
            .collect::<Vec<_>>(),
    )
}

/// Nobody has chosen the retention of the default backups, so it removes no others. A schedule counts them as its own.
fn has_same_retention(job: &v1::VolumeJob, snapshot: &SnapshotFile) -> bool {
    job.reason() != Reason::Default || tag(snapshot, "reason") == Some(DEFAULT)
}

/// Removes the data that no snapshot needs. While another program uses the repository, that is left to a later backup.
pub(crate) fn prune(repository: &Repository<OpenStatus>, store: &Arc<Store>) -> RusticResult<()> {
    // The data of such a snapshot looks unused, and an intact copy of its file may exist.
    if let Some(files) = snapshots(repository)?.unreadable {
        return Err(note_error(JobError::Other(format!(
            "{files}; put an intact copy in its place, or delete it"
        ))));
    }
    let lock = Lock::acquire(store, &repository.key(), LockMode::Exclusive).map_err(note_error)?;
    if lock.is_ok() && !has_shared_id(repository)? {
        // The default deletes a pack a day after it has become unused.
        let options = PruneOptions::default();
        repository.prune(&options, repository.prune_plan(&options)?)?;
    }
    Ok(())
}
