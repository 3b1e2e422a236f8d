//! Opens, creates and lists repositories.

pub(crate) mod fetch;
pub(crate) mod maintenance;
pub(crate) mod node;
mod retention;
pub(crate) mod size;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_proto::v1::{self, stored_backup::Reason};
use muster_types::{backup::RESTORED, parse::QuotedInput};
use rustic_core::{
    ConfigOptions, Credentials, FileType, IndexedFullStatus, KeyOptions, OpenStatus, ReadBackend,
    Repository, RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend,
    repofile::{SnapshotFile, SnapshotId},
};

use crate::{
    JobError, Result,
    control::Control,
    store::{Store, first_error, note_error},
};

/// Names of a snapshot's only entry: the volume's directory, or the file with a job's input.
pub(crate) const DATA: &str = "data";
pub(crate) const DUMP: &str = "dump";

/// Values of the tag `reason`.
pub(crate) const SCHEDULE: &str = "schedule";
pub(crate) const DEMAND: &str = "demand";

/// restic's size of a pack. The library's grows with the repository, and several are in memory at once.
const PACK_SIZE: &str = "16MiB";

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// Runs `work` with the job's store, and explains the library's errors.
pub(crate) fn with_store(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&Arc<Store>) -> RusticResult<()>,
) -> Result<()> {
    let store = Arc::new(Store::open(job)?);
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
            let Snapshots { intact, unreadable } = snapshots(&repository)?;
            control.report(|status| status.error = unreadable.unwrap_or_default());
            intact
        } else {
            vec![find(&repository, &job.backup_id)?]
        };
        control.report(|status| status.backups = listed.iter().map(describe).collect());
        Ok(())
    })
}

pub(crate) struct Snapshots {
    /// From the oldest on.
    pub(crate) intact: Vec<SnapshotFile>,
    /// Names the files that do not decrypt, if there are any. Their times are unknown.
    pub(crate) unreadable: Option<String>,
}

pub(crate) fn snapshots(repository: &Repository<OpenStatus>) -> RusticResult<Snapshots> {
    let mut ids: BTreeSet<SnapshotId> = repository.list()?.collect();
    let files = repository.stream_files_list::<SnapshotFile>(ids.iter().copied().collect())?;
    let mut intact = Vec::from_iter(
        files
            .flatten()
            .map(|(id, snapshot)| SnapshotFile { id, ..snapshot }),
    );
    // A request that failed says nothing about its file.
    if let Some(error) = first_error() {
        return Err(note_error(error));
    }
    intact.sort_by_key(position);
    intact.iter().for_each(|one| _ = ids.remove(&one.id));
    let unreadable = ids.first().map(|first| {
        let others = match ids.len() - 1 {
            0 => String::new(),
            count => format!(", and so are {count} more"),
        };
        format!(
            "the backup {}/snapshots/{} is damaged{others}",
            repository.name,
            first.to_hex().as_str()
        )
    });
    Ok(Snapshots { intact, unreadable })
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
        return snapshots(repository)?.intact.pop().ok_or_else(|| {
            failed(format!(
                "{} has no backup yet; check the URL",
                repository.name
            ))
        });
    }
    let ids = repository.list::<SnapshotId>()?;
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

/// Fails if the latest state is in doubt: it may be damaged, or be that of another cluster.
pub(crate) fn check_latest(repository: &Repository<OpenStatus>) -> RusticResult<()> {
    let Snapshots {
        intact: snapshots,
        unreadable,
    } = snapshots(repository)?;
    // A restored cluster writes under another owner until it replaces its original.
    let is_of_original =
        |one: &SnapshotFile| !tag(one, "owner").unwrap_or_default().contains(RESTORED);
    let latest: BTreeMap<_, _> = snapshots
        .iter()
        .filter(|one| is_of_original(one) || snapshots.last().is_some_and(|last| last.id == one.id))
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
    let doubt = match unreadable {
        _ if choices.len() > 1 => {
            "the store has the states of several clusters; choose one".to_owned()
        }
        Some(files) if choices.is_empty() => {
            return Err(note_error(JobError::Damaged(format!(
                "{files}, and there is no other; use another store"
            ))));
        }
        Some(files) => format!("{files}, which may be the latest; choose the latest intact one"),
        None => return Ok(()),
    };
    Err(note_error(JobError::Other(format!(
        "{doubt} with --from: {}",
        choices.join(", ")
    ))))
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
    let text = |name| tag(snapshot, name).unwrap_or_default().to_owned();
    let reason = match tag(snapshot, "reason") {
        Some(SCHEDULE) => Reason::Schedule,
        Some(DEMAND) => Reason::Demand,
        Some(_) | None => Reason::Unspecified,
    };
    v1::StoredBackup {
        id: snapshot.id.to_hex().as_str().to_owned(),
        created_at: u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or_default(),
        size_bytes: size::bytes(snapshot),
        added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
        method: text("method"),
        is_dump: is_dump(snapshot),
        owner: text("owner"),
        cluster: text("cluster"),
        reason: reason.into(),
        shrunk_from_bytes: size::shrunk_from(snapshot),
        origin: v1::stored_backup::Origin::Unspecified.into(),
    }
}
