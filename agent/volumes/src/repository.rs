//! Opens, creates and lists repositories.

pub(crate) mod maintenance;
pub(crate) mod node;

use std::{collections::BTreeMap, sync::Arc};

use muster_proto::v1;
use muster_types::parse::QuotedInput;
use rustic_core::{
    ConfigOptions, Credentials, FileType, IndexedFullStatus, KeyOptions, OpenStatus, ReadBackend,
    Repository, RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend,
    repofile::SnapshotFile,
};

use crate::{
    JobError, Result,
    control::Control,
    store::{Store, note_error},
};

/// Names of a snapshot's only entry: the volume's directory, or the file with a job's input.
pub(crate) const DATA: &str = "data";
pub(crate) const DUMP: &str = "dump";

/// restic's size of a pack. The library's grows with the repository, and several are in memory at once.
const PACK_SIZE: &str = "16MiB";

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// Runs `work` with the job's store, and explains the library's errors.
pub(crate) fn with_store(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&Arc<Store>) -> RusticResult<()>,
) -> Result<()> {
    let store = Arc::new(Store::open(&job.repository.clone().unwrap_or_default())?);
    if let Err(error) = work(&store).map_err(|error| store.explain(&error)) {
        drop(note_error(error.clone()));
        store.remove_unindexed();
        return Err(error);
    }
    control.report(|status| status.is_local = store.is_local());
    Ok(())
}

fn closed(job: &v1::VolumeJob, store: &Arc<Store>) -> RusticResult<(Repository<()>, Credentials)> {
    let secrets = job
        .repository
        .clone()
        .and_then(|repository| repository.secrets)
        .unwrap_or_default();
    let credentials = serde_json::from_slice(&secrets.key).map_or(
        Credentials::Password(secrets.password),
        Credentials::Masterkey,
    );
    let backends = RepositoryBackends::new(store.clone(), None);
    Ok((
        Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?,
        credentials,
    ))
}

pub(crate) fn open(
    job: &v1::VolumeJob,
    store: &Arc<Store>,
) -> RusticResult<Repository<OpenStatus>> {
    if !exists(store)? {
        let missing = format!(
            "there is no repository at {}; check the URL, and mount a directory on every node",
            store.location()
        );
        return Err(note_error(JobError::Other(missing)));
    }
    let (repository, credentials) = closed(job, store)?;
    repository.open(&credentials)
}

fn exists(store: &Store) -> RusticResult<bool> {
    if !store.list(FileType::Config)?.is_empty() {
        return Ok(true);
    }
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        if !store.list(kind)?.is_empty() {
            return Err(note_error(store.damaged("its file `config` is missing")));
        }
    }
    Ok(false)
}

fn report_key(repository: &Repository<OpenStatus>, control: &Control) {
    let key = serde_json::to_vec(&repository.key()).unwrap_or_default();
    control.report(|status| {
        status.secrets = Some(v1::StoreSecrets {
            key,
            ..v1::StoreSecrets::default()
        })
    });
}

pub(crate) fn prepare(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    with_store(job, control, |store| {
        let (repository, credentials) = closed(job, store)?;
        let repository = if exists(store)? {
            let repository = repository.open(&credentials)?;
            store.check_writable().map_err(note_error)?;
            repository
        } else {
            // An interrupted creation leaves a key that the same password opens.
            for key in store.list(FileType::Key)? {
                store.remove(FileType::Key, &key, false)?;
            }
            let mut config = ConfigOptions::default();
            (config.set_datapack_size, config.set_datapack_growfactor) =
                (PACK_SIZE.parse().ok(), Some(0));
            repository.init(&credentials, &KeyOptions::default(), &config)?
        };
        report_key(&repository, control);
        Ok(())
    })
}

pub(crate) fn list(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    with_store(job, control, |store| {
        if !exists(store)? {
            return Ok(());
        }
        let repository = open(job, store)?;
        report_key(&repository, control);
        let listed = if job.backup_id.is_empty() {
            snapshots(&repository)?
        } else {
            vec![find(&repository, &job.backup_id)?]
        };
        control.report(|status| status.backups = listed.iter().map(describe).collect());
        Ok(())
    })
}

/// Returns all snapshots from the oldest on. Unlike the library's list, it fails if one is unreadable.
pub(crate) fn snapshots(repository: &Repository<OpenStatus>) -> RusticResult<Vec<SnapshotFile>> {
    let files = repository
        .stream_files::<SnapshotFile>()?
        .collect::<Vec<_>>()
        .into_iter();
    let mut snapshots = files
        .map(|file| file.map(|(id, snapshot)| SnapshotFile { id, ..snapshot }))
        .collect::<RusticResult<Vec<_>>>()?;
    snapshots.sort_by_key(position);
    Ok(snapshots)
}

/// A snapshot's time in nanoseconds, unless [`place_after`] had to move it.
fn position(snapshot: &SnapshotFile) -> i128 {
    tag(snapshot, "position")
        .and_then(|position| position.parse().ok())
        .unwrap_or(snapshot.time.timestamp().as_nanosecond())
}

/// Makes `snapshot` the latest, also if this clock is behind or an earlier one was ahead. Its time stays, because
/// retention would otherwise see all backups after a jump in one hour.
pub(crate) fn place_after(snapshot: &mut SnapshotFile, earlier: &[SnapshotFile]) {
    if let Some(last) = earlier.last().map(position)
        && last >= position(snapshot)
    {
        snapshot
            .tags
            .add(format!("position={}", last.saturating_add(1)));
    }
}

/// An empty prefix stands for the latest snapshot.
pub(crate) fn find(
    repository: &Repository<OpenStatus>,
    prefix: &str,
) -> RusticResult<SnapshotFile> {
    let failed = |error: String| note_error(JobError::Other(error));
    if prefix.is_empty() {
        return snapshots(repository)?.pop().ok_or_else(|| {
            failed(format!(
                "{} has no backup yet; check the URL",
                repository.name
            ))
        });
    }
    let ids = repository.list::<rustic_core::repofile::SnapshotId>()?;
    let ids: Vec<_> = ids
        .filter(|id| id.to_hex().as_str().starts_with(prefix))
        .collect();
    match ids.as_slice() {
        [id] => Ok(SnapshotFile {
            id: *id,
            ..repository.get_file(id)?
        }),
        [] => Err(failed(format!(
            "there is no backup {}; `muster volume backups` and `restic snapshots` list them",
            QuotedInput(prefix)
        ))),
        _ => Err(failed(format!(
            "several backups begin with {prefix}; give more of the id"
        ))),
    }
}

/// The latest state in a store that several clusters have used may be that of the wrong one.
pub(crate) fn check_one_owner(repository: &Repository<OpenStatus>) -> RusticResult<()> {
    let snapshots = snapshots(repository)?;
    let latest: BTreeMap<_, _> = snapshots
        .iter()
        .map(|one| (tag(one, "owner").unwrap_or_default(), one))
        .collect();
    let choices: Vec<String> = latest
        .iter()
        .map(|(owner, one)| {
            format!(
                "{} for cluster {owner} at {:.0}",
                one.id,
                one.time.timestamp()
            )
        })
        .collect();
    if choices.len() > 1 {
        return Err(note_error(JobError::Other(format!(
            "the store has the states of several clusters; choose one with --from: {}",
            choices.join(", ")
        ))));
    }
    Ok(())
}

/// Returns the value of the tag `NAME=VALUE`.
pub(crate) fn tag<'a>(snapshot: &'a SnapshotFile, name: &str) -> Option<&'a str> {
    snapshot
        .tags
        .iter()
        .find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}

pub(crate) fn is_dump(snapshot: &SnapshotFile) -> bool {
    snapshot.paths.contains(&format!("/{DUMP}"))
}

pub(crate) fn describe(snapshot: &SnapshotFile) -> v1::StoredBackup {
    let summary = snapshot.summary.as_ref();
    v1::StoredBackup {
        id: snapshot.id.to_hex().as_str().to_owned(),
        created_at: u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or_default(),
        size_bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
        added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
        method: tag(snapshot, "method").unwrap_or_default().to_owned(),
        is_dump: is_dump(snapshot),
    }
}
