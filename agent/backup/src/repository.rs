//! Opens, creates and lists repositories.

pub(crate) mod fetch;
pub(crate) mod maintenance;
pub(crate) mod node;
pub(crate) mod pack;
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

/// Names of tags: each volume that was backed up together with this one, and what all their backups have in common.
pub(crate) const WITH: &str = "with";
pub(crate) const MOMENT: &str = "moment";

/// Values of the tag `reason`.
pub(crate) const SCHEDULE: &str = "schedule";
pub(crate) const DEMAND: &str = "demand";
pub(crate) const DEFAULT: &str = "default";

/// restic's size of a pack. The library's grows with the repository, and several are in memory at once.
const PACK_SIZE: &str = "16MiB";

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// Runs `work` with the job's store, and explains the library's errors.
pub(crate) fn with_store(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&Arc<Store>) -> RusticResult<()>,
) -> Result<()> {
    with_stores(std::slice::from_ref(job), control, |stores| {
        work(&stores[0]).map_err(|error| stores[0].explain(&error))
    })
}

/// The same with one store for each job.
pub(crate) fn with_stores(
    jobs: &[v1::VolumeJob],
    control: &Control,
    work: impl FnOnce(&[Arc<Store>]) -> Result<()>,
) -> Result<()> {
    let stores = jobs.iter().map(|job| Store::open(job).map(Arc::new));
    let stores = stores.collect::<Result<Vec<_>>>()?;
    if let Err(error) = work(&stores) {
        drop(note_error(error.clone()));
        stores.iter().for_each(|store| store.remove_unindexed());
        return Err(error);
    }
    control.report(|status| status.is_local = stores.iter().any(|store| store.is_local()));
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

pub(crate) fn exists(store: &Store) -> RusticResult<bool> {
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

fn with_key(repository: &Repository<OpenStatus>) -> v1::VolumeJobStatus {
    let key = serde_json::to_vec(&repository.key()).unwrap_or_default();
    v1::VolumeJobStatus {
        secrets: Some(v1::StoreSecrets {
            key,
            ..v1::StoreSecrets::default()
        }),
        ..v1::VolumeJobStatus::default()
    }
}

/// Reports the result of `work` for each of the job's repositories.
fn for_each_part(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl Fn(&v1::VolumeJob, &Arc<Store>) -> RusticResult<v1::VolumeJobStatus>,
) -> Result<()> {
    for (at, part) in crate::parts(job).iter().enumerate() {
        with_store(part, control, |store| {
            let found = work(part, store)?;
            control.report(|status| match at {
                0 => *status = found,
                _ => status.parts.push(found),
            });
            Ok(())
        })?;
    }
    Ok(())
}

pub(crate) fn prepare(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    for_each_part(job, control, |job, store| {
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
            config.set_datapack_size = PACK_SIZE.parse().ok();
            config.set_datapack_growfactor = Some(0);
            repository.init(&credentials, &KeyOptions::default(), &config)?
        };
        Ok(with_key(&repository))
    })
}

pub(crate) fn list(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    for_each_part(job, control, |job, store| {
        if !exists(store)? {
            return Ok(v1::VolumeJobStatus::default());
        }
        let repository = open(job, store)?;
        let Snapshots { intact, unreadable } = if job.backup_id.is_empty() {
            snapshots(&repository)?
        } else {
            Snapshots {
                intact: vec![find(&repository, &job.backup_id)?],
                unreadable: None,
            }
        };
        Ok(v1::VolumeJobStatus {
            backups: intact.iter().map(describe).collect(),
            error: unreadable.unwrap_or_default(),
            ..with_key(&repository)
        })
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
    let mut intact: Vec<_> = files
        .flatten()
        .map(|(id, snapshot)| SnapshotFile { id, ..snapshot })
        .collect();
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

/// restic separates tags with commas.
pub(crate) fn escaped(value: &str) -> String {
    value.replace('%', "%25").replace(',', "%2C")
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
        Some(DEFAULT) => Reason::Default,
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
        others: (snapshot.tags.iter())
            .filter_map(|tag| {
                Some(
                    tag.strip_prefix(WITH)?
                        .strip_prefix('=')?
                        .replace("%2C", ",")
                        .replace("%25", "%"),
                )
            })
            .collect(),
        moment: text(MOMENT),
        origin: v1::stored_backup::Origin::Unspecified.into(),
    }
}
