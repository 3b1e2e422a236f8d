//! Checks a repository, applies the retention to its snapshots, and prunes its data.
//!
//! A backup job calls these functions around the upload of a new snapshot. The retention removes only snapshots of the
//! same owner and kind as the new one. It never removes the new snapshot, or the one that was verified last. A prune
//! does nothing while a snapshot is unreadable or another program holds a lock.

use std::{collections::HashSet, sync::Arc};

use muster_proto::v1::{self, stored_backup::Reason};
use rustic_core::{
    CheckOptions, FileType, OpenStatus, PruneOptions, ReadBackend, ReadSubsetOption, Repository,
    RusticResult,
    jiff::Zoned,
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
        record_error,
    },
};

/// Checks that the store has every pack that the index names. A new backup refers to those packs instead of uploading
/// their content again, so it would be damaged too.
pub(crate) fn check_packs(repository: &Repository<OpenStatus>, store: &Store) -> RusticResult<()> {
    let present: HashSet<_> = store.list_with_size(FileType::Pack)?.into_iter().collect();
    let mut missing = 0;
    for index in repository.stream_files::<IndexFile>()? {
        let (_, index) = index?;
        missing += index
            .packs
            .iter()
            .filter(|pack| !present.contains(&(*pack.id, pack.pack_size())))
            .count();
    }
    match missing {
        0 => Ok(()),
        _ => Err(record_error(store.damaged(&format!(
            "{missing} of its packs are missing or have another size"
        )))),
    }
}

/// Reads a new snapshot and its trees back, and deletes it if a blob is missing. That can happen because the library
/// skips a tree if it has just written a chunk with the same bytes, and the other way round.
pub(crate) fn check_snapshot(
    repository: &super::IndexedRepository,
    snapshot: &SnapshotFile,
) -> RusticResult<()> {
    let mut trees = vec![repository.get_file::<SnapshotFile>(&snapshot.id)?.tree];
    let mut is_complete = true;
    // The loop ends early at a tree that the index lacks, which then stays in `trees`.
    while let Some(tree) = trees.pop_if(|tree| repository.get_index_entry(tree).is_ok()) {
        for node in repository.get_tree(&tree)?.nodes {
            is_complete &= super::has_all_blobs(repository, &node);
            trees.extend(node.subtree);
        }
    }
    if is_complete && trees.is_empty() {
        return Ok(());
    }
    repository.delete_snapshots(&[snapshot.id])?;
    Err(record_error(JobError::Other(
        "the store lacks a part of the new backup; try again".to_owned(),
    )))
}

/// Returns whether a chunk has the id of a tree. The library's prune would keep only one of the two.
fn has_id_collision(repository: &Repository<OpenStatus>) -> RusticResult<bool> {
    let mut blobs = Vec::new();
    for index in repository.stream_files::<IndexFile>()? {
        let (_, index) = index?;
        blobs.extend(
            index
                .packs
                .iter()
                .flat_map(|pack| &pack.blobs)
                .map(|blob| (blob.id, blob.tpe)),
        );
    }
    blobs.sort_unstable();
    // After this, two neighbours with the same id differ in their type.
    blobs.dedup();
    Ok(blobs.windows(2).any(|pair| pair[0].0 == pair[1].0))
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
        .map(|snapshot| snapshot.tree);
    let mut results = repository.check_with_trees(
        CheckOptions::default()
            .read_data(true)
            .read_data_subset(part),
        trees.collect(),
    )?;
    // A missing pack that was marked for deletion is no damage, because `restic prune` deletes those. The error is
    // recognized by its text, because the library does not export its type.
    results
        .0
        .retain(|(_, error)| !format!("{error:?}").contains("to_delete: true"));
    results
        .is_ok()
        .map_err(|_| record_error(store.damaged("it does not read back as it was written")))
}

/// The moments at which a group of volumes was backed up together, and that need the same treatment in all of the
/// group's repositories.
#[derive(Debug, Default)]
pub(crate) struct GroupMoments<'a> {
    /// The moments that have the last verified backup of a volume. They are never removed.
    verified: HashSet<&'a str>,
    /// The moments at which a volume had shrunk, or whose backup of a volume is missing. They do not displace others.
    unusable: HashSet<&'a str>,
}

impl<'a> GroupMoments<'a> {
    /// Finds these moments. `parts` has the job and the earlier snapshots of each volume.
    pub(crate) fn of(parts: &[(&v1::VolumeJob, &'a [SnapshotFile])]) -> Self {
        let mut moments_by_job = Vec::new();
        for &(job, snapshots) in parts {
            let moments: HashSet<_> = snapshots
                .iter()
                .filter_map(|snapshot| tag(snapshot, MOMENT))
                .collect();
            moments_by_job.push((job, moments));
        }
        let mut group = Self::default();
        for &(job, snapshots) in parts {
            for snapshot in snapshots {
                let Some(moment) = tag(snapshot, MOMENT) else {
                    continue;
                };
                let backup = describe(snapshot);
                // A volume with another retention is not compared, because its backup may just have expired.
                let is_partial = moments_by_job.iter().any(|(other_job, other_moments)| {
                    let was_included = other_job
                        .volumes
                        .iter()
                        .any(|name| backup.others.contains(name));
                    other_job.keep == job.keep && was_included && !other_moments.contains(moment)
                });
                if backup.id == job.verified_backup_id {
                    group.verified.insert(moment);
                }
                if is_partial || backup.shrunk_from_bytes.is_some() {
                    group.unusable.insert(moment);
                }
            }
        }
        group
    }
}

/// Deletes the earlier snapshots of the same owner and kind that the job's retention does not keep. The newest snapshot
/// always stays, and so does the one that was verified last.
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
    earlier.retain(|snapshot| {
        snapshot.id != newest.id
            && tag(snapshot, "owner") == Some(&job.owner)
            && is_dump(snapshot) == is_dump(newest)
            && has_same_retention(job, snapshot)
    });
    let mut backups: Vec<_> = earlier
        .iter()
        .map(|snapshot| (local_time(job, snapshot), role_of(job, snapshot, group)))
        .collect();
    backups.push((local_time(job, newest), Role::Counted));
    let mut expired_ids = Vec::new();
    for index in retention::forgotten(&job.keep, &backups) {
        let snapshot = &earlier[index];
        if !is_protected(job, snapshot, newest, group) {
            expired_ids.push(snapshot.id);
        }
    }
    repository.delete_snapshots(&expired_ids)
}

/// Returns the time of a snapshot in the job's time zone, which decides where days and weeks begin.
fn local_time(job: &v1::VolumeJob, snapshot: &SnapshotFile) -> Zoned {
    snapshot
        .time
        .in_tz(&job.time_zone)
        .unwrap_or_else(|_| snapshot.time.clone())
}

/// Returns how the job's retention treats an earlier snapshot.
fn role_of(job: &v1::VolumeJob, snapshot: &SnapshotFile, group: &GroupMoments<'_>) -> Role {
    let was_on_demand = tag(snapshot, "reason") == Some(DEMAND);
    if !was_on_demand && job.keeps_scheduled {
        return Role::Kept;
    }
    // A backup on demand takes no place in a schedule's retention.
    let is_outside_of_schedule = was_on_demand && job.reason() == Reason::Schedule;
    let has_shrunk = size::shrunk_from(snapshot).is_some();
    let has_unusable_group =
        tag(snapshot, MOMENT).is_some_and(|moment| group.unusable.contains(moment));
    if is_outside_of_schedule || has_shrunk || has_unusable_group {
        Role::Extra
    } else {
        Role::Counted
    }
}

/// Returns whether a snapshot stays although the retention does not keep it.
fn is_protected(
    job: &v1::VolumeJob,
    snapshot: &SnapshotFile,
    newest: &SnapshotFile,
    group: &GroupMoments<'_>,
) -> bool {
    if snapshot.id.to_hex().as_str() == job.verified_backup_id {
        return true;
    }
    let Some(moment) = tag(snapshot, MOMENT) else {
        return false;
    };
    // A backup of one volume on demand removes no backup of a group, whose other volumes still need it.
    let is_single_on_demand = tag(newest, MOMENT).is_none() && job.reason() == Reason::Demand;
    group.verified.contains(moment) || is_single_on_demand
}

/// Returns whether the job's retention applies to the snapshot. The retention of default backups applies only to those,
/// because no user has chosen it. The retention of any other job also applies to default backups.
fn has_same_retention(job: &v1::VolumeJob, snapshot: &SnapshotFile) -> bool {
    job.reason() != Reason::Default || tag(snapshot, "reason") == Some(DEFAULT)
}

/// Removes the data that no snapshot needs. While another program uses the repository, that is left to a later backup.
pub(crate) fn prune(repository: &Repository<OpenStatus>, store: &Arc<Store>) -> RusticResult<()> {
    // The data of an unreadable snapshot looks unused. It must stay, because an intact copy of the snapshot may exist.
    if let Some(damage) = snapshots(repository)?.unreadable {
        return Err(record_error(JobError::Other(format!(
            "{damage}; put an intact copy in its place, or delete it"
        ))));
    }
    let lock =
        Lock::acquire(store, &repository.key(), LockMode::Exclusive).map_err(record_error)?;
    if lock.is_ok() && !has_id_collision(repository)? {
        // The default deletes a pack a day after it has become unused.
        let options = PruneOptions::default();
        repository.prune(&options, repository.prune_plan(&options)?)?;
    }
    Ok(())
}
