//! Checks of a repository, retention and pruning.

use std::collections::HashSet;

use muster_proto::v1;
use muster_types::backup::Retention;
use rustic_core::{
    CheckOptions, FileType, KeepOptions, OpenStatus, PruneOptions, ReadBackend, ReadSubsetOption,
    Repository, RusticResult,
    repofile::{IndexFile, SnapshotFile},
};

use super::{is_dump, tag};
use crate::{
    JobError,
    store::{Store, note_error},
};

/// Checks that the store has every pack that the index names. A backup refers to them instead of uploading their
/// content again.
pub(crate) fn check_packs(repository: &Repository<OpenStatus>, store: &Store) -> RusticResult<()> {
    let (present, mut missing) = (
        HashSet::<_>::from_iter(store.list_with_size(FileType::Pack)?),
        0,
    );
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
    repository: Repository<OpenStatus>,
    snapshot: &SnapshotFile,
) -> RusticResult<Repository<OpenStatus>> {
    let repository = repository.to_indexed()?;
    let (mut trees, mut is_complete) = (
        vec![repository.get_file::<SnapshotFile>(&snapshot.id)?.tree],
        true,
    );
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
        return Ok(repository.drop_index());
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

/// Checks the structure of all snapshots, and reads a part of the data back.
pub(crate) fn check(
    repository: &Repository<OpenStatus>,
    store: &Store,
    part: v1::RepositoryPart,
) -> RusticResult<()> {
    let part = ReadSubsetOption::IdSubSet((part.index, part.count.max(1)));
    let mut results = repository.check(
        CheckOptions::default()
            .read_data(true)
            .read_data_subset(part),
    )?;
    // `restic prune` deletes the packs that wait for their deletion. The library does not export the error's type.
    results
        .0
        .retain(|(_, error)| !format!("{error:?}").contains("to_delete: true"));
    results
        .is_ok()
        .map_err(|_| note_error(store.damaged("it does not read back as it was written")))
}

/// Forgets the earlier snapshots of the same owner and kind that the job does not keep. The newest always stays.
pub(crate) fn retain(
    repository: &Repository<OpenStatus>,
    job: &v1::VolumeJob,
    mut earlier: Vec<SnapshotFile>,
    newest: &SnapshotFile,
) -> RusticResult<()> {
    if !job.keep.is_empty() {
        let mut keep = KeepOptions::default();
        [
            keep.keep_last,
            keep.keep_hourly,
            keep.keep_daily,
            keep.keep_weekly,
            keep.keep_monthly,
            keep.keep_yearly,
        ] = Retention::PERIODS.map(|period| i32::try_from(*job.keep.get(period)?).ok());
        earlier.retain(|one| {
            one.id != newest.id
                && tag(one, "owner") == Some(&job.owner)
                && is_dump(one) == is_dump(newest)
        });
        // The library goes by the recorded times, of which some may be wrong.
        let last = job.keep.get("last").map_or(0, |count| *count as usize);
        let recent = earlier.iter().rev().take(last.saturating_sub(1));
        let recent: HashSet<_> = recent.chain([newest]).map(|one| one.id).collect();
        earlier.retain(|one| one.time <= newest.time);
        earlier.push(newest.clone());
        for snapshot in &mut earlier {
            snapshot.time = snapshot
                .time
                .in_tz(&job.time_zone)
                .unwrap_or_else(|_| snapshot.time.clone());
        }
        let forgotten = keep
            .apply(earlier, &newest.time)?
            .into_iter()
            .filter(|one| !one.keep && !recent.contains(&one.snapshot.id));
        repository.delete_snapshots(&forgotten.map(|one| one.snapshot.id).collect::<Vec<_>>())?;
    }
    if job.maintenance.is_some() && !has_shared_id(repository)? {
        // The library takes no locks. Its default deletes a pack a day after it has become unused.
        let options = PruneOptions::default();
        repository.prune(&options, repository.prune_plan(&options)?)?;
    }
    Ok(())
}
