//! Opens, creates and lists restic repositories, and reads the tags that Muster puts on snapshots.
//!
//! All jobs that use a store begin here. A repository is created only by [`prepare`], and never over the remains of one
//! that has lost its `config`. Snapshots are ordered by their [position](place_after) and not only by their time, so a
//! wrong clock does not change which one is the latest.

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
    repofile::{Node, SnapshotFile, SnapshotId},
};

use crate::{
    JobError, Result,
    control::Control,
    store::{Store, first_error, record_error},
};

/// Name of the directory in a snapshot that has the files of a volume.
pub(crate) const DATA: &str = "data";
/// Name of the file in a snapshot that has the input of a job, such as the dump of a database.
pub(crate) const DUMP: &str = "dump";

/// Name of the tags that name the other volumes which were backed up together with this one.
pub(crate) const WITH: &str = "with";
/// Name of the tag with a random value that the snapshots of such volumes have in common.
pub(crate) const MOMENT: &str = "moment";

/// Values of the tag `reason`.
pub(crate) const SCHEDULE: &str = "schedule";
pub(crate) const DEMAND: &str = "demand";
pub(crate) const DEFAULT: &str = "default";

/// The size of a pack, as in restic. The library's default grows with the repository, which takes too much memory
/// because several packs are held at once.
const PACK_SIZE: &str = "16MiB";

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// Runs `work` with the job's store, and replaces an error of the library with its cause.
pub(crate) fn with_store(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&Arc<Store>) -> RusticResult<()>,
) -> Result<()> {
    with_stores(std::slice::from_ref(job), control, |stores| {
        work(&stores[0]).map_err(|error| stores[0].explain(&error))
    })
}

/// Runs `work` with one store for each job. After a failure, it removes the packs that no index names.
pub(crate) fn with_stores(
    jobs: &[v1::VolumeJob],
    control: &Control,
    work: impl FnOnce(&[Arc<Store>]) -> Result<()>,
) -> Result<()> {
    let stores = jobs.iter().map(|job| Store::open(job).map(Arc::new));
    let stores = stores.collect::<Result<Vec<_>>>()?;
    if let Err(error) = work(&stores) {
        drop(record_error(error.clone()));
        stores.iter().for_each(|store| store.remove_unindexed());
        return Err(error);
    }
    control.report(|status| status.is_local = stores.iter().any(|store| store.is_local()));
    Ok(())
}

/// Returns the repository before it is opened, and its credentials. The job's master key is preferred to its password.
fn unopened(
    job: &v1::VolumeJob,
    store: &Arc<Store>,
) -> RusticResult<(Repository<()>, Credentials)> {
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
        return Err(record_error(JobError::Other(missing)));
    }
    let (repository, credentials) = unopened(job, store)?;
    repository.open(&credentials)
}

/// Returns whether the store has this repository. Fails if the repository has data but no `config`.
pub(crate) fn exists(store: &Store) -> RusticResult<bool> {
    if !store.list(FileType::Config)?.is_empty() {
        return Ok(true);
    }
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        if !store.list(kind)?.is_empty() {
            return Err(record_error(store.damaged("its file `config` is missing")));
        }
    }
    Ok(false)
}

/// Returns whether the index has all blobs of a file.
pub(crate) fn has_all_blobs(repository: &IndexedRepository, node: &Node) -> bool {
    let mut blobs = node.content.iter().flatten();
    blobs.all(|blob| repository.get_index_entry(blob).is_ok())
}

/// Returns a status that reports the repository's master key.
fn status_with_key(repository: &Repository<OpenStatus>) -> v1::VolumeJobStatus {
    let key = serde_json::to_vec(&repository.key()).unwrap_or_default();
    v1::VolumeJobStatus {
        secrets: Some(v1::StoreSecrets {
            key,
            ..v1::StoreSecrets::default()
        }),
        ..v1::VolumeJobStatus::default()
    }
}

/// Runs `work` for each of the job's repositories. The result for the first one becomes the status itself, and the
/// others are added to its `parts`.
fn for_each_part(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl Fn(&v1::VolumeJob, &Arc<Store>) -> RusticResult<v1::VolumeJobStatus>,
) -> Result<()> {
    for (index, part) in crate::parts(job).iter().enumerate() {
        with_store(part, control, |store| {
            let part_status = work(part, store)?;
            control.report(|status| match index {
                0 => *status = part_status,
                _ => status.parts.push(part_status),
            });
            Ok(())
        })?;
    }
    Ok(())
}

/// Creates the job's repositories, or checks that the existing ones can be opened and written to. Reports their keys.
pub(crate) fn prepare(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    for_each_part(job, control, |job, store| {
        let (repository, credentials) = unopened(job, store)?;
        let repository = if exists(store)? {
            let repository = repository.open(&credentials)?;
            store.check_writable().map_err(record_error)?;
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
        Ok(status_with_key(&repository))
    })
}

/// Reports the backups in the job's repositories, or only the one with the job's `backup_id`.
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
            ..status_with_key(&repository)
        })
    })
}

pub(crate) struct Snapshots {
    /// The readable snapshots, oldest first.
    pub(crate) intact: Vec<SnapshotFile>,
    /// A message about the snapshot files that cannot be decrypted, if there are any. Their times are unknown.
    pub(crate) unreadable: Option<String>,
}

pub(crate) fn snapshots(repository: &Repository<OpenStatus>) -> RusticResult<Snapshots> {
    let mut ids: BTreeSet<SnapshotId> = repository.list()?.collect();
    let files = repository.stream_files_list::<SnapshotFile>(ids.iter().copied().collect())?;
    let mut intact: Vec<_> = files
        .flatten()
        .map(|(id, snapshot)| SnapshotFile { id, ..snapshot })
        .collect();
    // A file whose request has failed must not be reported as damaged.
    if let Some(error) = first_error() {
        return Err(record_error(error));
    }
    intact.sort_by_key(position);
    for snapshot in &intact {
        ids.remove(&snapshot.id);
    }
    let unreadable = describe_unreadable(&repository.name, &ids);
    Ok(Snapshots { intact, unreadable })
}

/// Returns a message about these damaged snapshots, or `None` if there are none.
fn describe_unreadable(repository_name: &str, ids: &BTreeSet<SnapshotId>) -> Option<String> {
    let first = ids.first()?;
    let others = match ids.len() - 1 {
        0 => String::new(),
        count => format!(", and so are {count} more"),
    };
    Some(format!(
        "the backup {repository_name}/snapshots/{} is damaged{others}",
        first.to_hex().as_str()
    ))
}

/// Returns the key by which snapshots are ordered. It is the time in nanoseconds, unless [`place_after`] has set it.
fn position(snapshot: &SnapshotFile) -> i128 {
    tag(snapshot, "position")
        .and_then(|position| position.parse().ok())
        .unwrap_or(snapshot.time.timestamp().as_nanosecond())
}

/// Makes `snapshot` sort after all earlier ones, even if this host's clock is behind or an earlier clock was ahead.
///
/// It adds a tag and leaves the time alone. If it moved the time, the retention would see all backups after a jump of
/// the clock as being in the same hour.
pub(crate) fn place_after(snapshot: &mut SnapshotFile, earlier: &[SnapshotFile]) {
    if let Some(last) = earlier.last().map(position)
        && last >= position(snapshot)
    {
        snapshot
            .tags
            .add(format!("position={}", last.saturating_add(1)));
    }
}

/// Returns the snapshot whose id begins with `prefix`. An empty prefix stands for the latest snapshot.
pub(crate) fn find(
    repository: &Repository<OpenStatus>,
    prefix: &str,
) -> RusticResult<SnapshotFile> {
    let failed = |error: String| record_error(JobError::Other(error));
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
            "there is no backup {}; `muster volume backups VOLUME` and `restic snapshots` list them",
            QuotedInput(prefix)
        ))),
        _ => Err(failed(format!(
            "several backups begin with {prefix}; give more of the id"
        ))),
    }
}

/// Fails if it is unclear which backup of the cluster's state is the latest. That is so if a snapshot is damaged, or if
/// the repository has the states of several clusters.
pub(crate) fn check_latest(repository: &Repository<OpenStatus>) -> RusticResult<()> {
    let Snapshots {
        intact: snapshots,
        unreadable,
    } = snapshots(repository)?;
    let mut latest_by_owner = BTreeMap::new();
    for snapshot in &snapshots {
        let owner = tag(snapshot, "owner").unwrap_or_default();
        // A restored cluster writes under another owner until it replaces its original. Such a backup is a candidate
        // only if it is the latest of all.
        let is_latest = snapshots.last().is_some_and(|last| last.id == snapshot.id);
        if !owner.contains(RESTORED) || is_latest {
            latest_by_owner.insert(owner, snapshot);
        }
    }
    let mut choices = Vec::new();
    for (owner, snapshot) in latest_by_owner {
        choices.push(format!(
            "{} for cluster {owner} at {:.0}",
            snapshot.id,
            snapshot.time.timestamp()
        ));
    }
    let problem = match unreadable {
        _ if choices.len() > 1 => {
            "the store has the states of several clusters; choose one".to_owned()
        }
        Some(damage) if choices.is_empty() => {
            return Err(record_error(JobError::Damaged(format!(
                "{damage}, and there is no other; use another store"
            ))));
        }
        Some(damage) => format!("{damage}, which may be the latest; choose the latest intact one"),
        None => return Ok(()),
    };
    Err(record_error(JobError::Other(format!(
        "{problem} with --from: {}",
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

/// Escapes a value for a tag, because restic separates tags with commas.
pub(crate) fn escaped(value: &str) -> String {
    value.replace('%', "%25").replace(',', "%2C")
}

/// Returns the name of the volume in a tag `with=NAME`, or `None` for any other tag.
fn volume_in_tag(tag: &str) -> Option<String> {
    let escaped_name = tag.strip_prefix(WITH)?.strip_prefix('=')?;
    Some(escaped_name.replace("%2C", ",").replace("%25", "%"))
}

/// Returns whether the snapshot has the input of a job instead of the files of a volume.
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
        others: snapshot
            .tags
            .iter()
            .filter_map(|tag| volume_in_tag(tag))
            .collect(),
        moment: text(MOMENT),
        operation_id: text("run"),
        origin: v1::stored_backup::Origin::Unspecified.into(),
    }
}
