//! Finds the newest repositories of a store whose keys were rotated.
//!
//! A rotation keeps the store's URL, and begins new repositories in a key directory `keys-…` below it. Each key
//! directory has a generation and its own password. A backup calls [`check_newest`], and fails if the store has backups
//! in a later directory than its own. A listing or a dump runs through [`with_newest`], so a former password never
//! leads to outdated backups without a notice.

use std::{cmp::Ordering, collections::BTreeSet, path::Path, sync::Arc};

use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::{STATE_REPOSITORY, StoreLocation, VOLUMES_DIRECTORY, key_generation};
use rustic_core::Id;

use super::Store;
use crate::{JobError, Result, control::Control, repository};

/// Returns the same job for the repository of the cluster's state in another key directory. An empty name stands for
/// the store's top directory.
fn in_key_directory(job: &v1::VolumeJob, directory: &str) -> v1::VolumeJob {
    let current = job.repository.clone().unwrap_or_default();
    let base = current
        .url
        .strip_suffix(&current.key_directory)
        .unwrap_or(&current.url);
    let repository = v1::BackupRepository {
        url: match directory {
            "" => base.to_owned(),
            _ => format!("{}/{directory}", base.trim_end_matches('/')),
        },
        key_directory: directory.to_owned(),
        path: STATE_REPOSITORY.to_owned(),
        ..current
    };
    v1::VolumeJob {
        repository: Some(repository),
        ..job.clone()
    }
}

/// Returns the name of the latest key directory that has a backup for this job, or an empty name for the store's top
/// directory. A dump needs a backup of the cluster's state. For other jobs, repositories of volumes count too.
///
/// Also returns whether a later key directory exists that has no such backup. That happens in an incomplete copy of the
/// store, and after an interrupted rotation.
fn newest_key_directory(job: &v1::VolumeJob) -> Result<(String, bool)> {
    let base = Store::open(&in_key_directory(job, ""))?;
    let names = base.objects.directories("keys-")?.into_iter();
    let directories: BTreeSet<_> = names
        .filter_map(|name| Some((key_generation(&name)?, name)))
        .collect();
    let last_generation = directories.last().map(|(generation, _)| *generation);
    for (generation, name) in directories.into_iter().rev() {
        let snapshots = base
            .objects
            .list(&format!("{name}/{STATE_REPOSITORY}/snapshots"))?;
        let has_state = snapshots.iter().any(|(id, _)| id.parse::<Id>().is_ok());
        let accepts_volumes = job.action() != Action::Dump;
        if has_state || (accepts_volumes && !volume_jobs(&in_key_directory(job, &name))?.is_empty())
        {
            return Ok((name, last_generation > Some(generation)));
        }
    }
    Ok((String::new(), last_generation.is_some()))
}

/// Returns the same job for another repository, with the same secrets.
fn with_repository(job: &v1::VolumeJob, url: String, path: String) -> v1::VolumeJob {
    let current = job.repository.clone().unwrap_or_default();
    v1::VolumeJob {
        repository: Some(v1::BackupRepository {
            url,
            path,
            ..current
        }),
        ..job.clone()
    }
}

/// Returns the same job for the repository of each volume at the job's URL.
fn volume_jobs(job: &v1::VolumeJob) -> Result<Vec<v1::VolumeJob>> {
    let url = job.repository.clone().unwrap_or_default().url;
    let volumes_url = format!("{}/{VOLUMES_DIRECTORY}", url.trim_end_matches('/'));
    // With the path of the state's repository, a store opens without checking that it exists.
    let listing_job = with_repository(job, volumes_url, STATE_REPOSITORY.to_owned());
    let names = Store::open(&listing_job)?.objects.directories("")?;
    let jobs = names
        .iter()
        .map(|name| with_repository(job, url.clone(), format!("{VOLUMES_DIRECTORY}/{name}")));
    Ok(jobs.collect())
}

/// Fails if the store has backups under later keys than the job's. A backup under the old keys would be useless and
/// unsafe: a restore looks only in the newest key directory, and the former password may have been stolen.
pub(crate) fn check_newest(job: &v1::VolumeJob) -> Result<()> {
    let job_directory = job.repository.clone().unwrap_or_default().key_directory;
    let (newest, _) = newest_key_directory(job)?;
    let error = match key_generation(&newest).cmp(&key_generation(&job_directory)) {
        Ordering::Greater => {
            "the store has later backups with another password; give that with \
             `muster backup-store update --password-file FILE STORE`"
        }
        Ordering::Equal if newest != job_directory => {
            "another cluster has replaced the store's keys at the same time; give this cluster another store"
        }
        Ordering::Equal | Ordering::Less => return Ok(()),
    };
    Err(JobError::Other(error.to_owned()))
}

/// Why the backups that a job reads may not be the store's latest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LaterKeys {
    /// Later keys have backups, and the job has not opened them.
    OtherPassword,
    /// Later keys exist, but have no backup of the cluster's state.
    WithoutState,
}

impl std::fmt::Display for LaterKeys {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::OtherPassword => {
                "the store has later backups with another password; give the one that \
                 `muster cluster rotate-keys` has printed"
            }
            Self::WithoutState => {
                "the store's newest keys have no backup of the state, so their rotation was \
                 interrupted or this copy is incomplete; use a complete copy"
            }
        })
    }
}

/// Runs `work` for a job that reads. It uses the newest key directory if the job may try that and its password opens
/// it, and otherwise the job's own. The second argument of `work` says why the store may have later backups.
pub(crate) fn with_newest(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&v1::VolumeJob, Option<LaterKeys>) -> Result<()>,
) -> Result<()> {
    let requested = job.repository.clone().unwrap_or_default();
    let (newest, has_keys_without_backup) = newest_key_directory(job)?;
    let is_dump = job.action() == Action::Dump;
    if newest.is_empty() && requested.path == STATE_REPOSITORY {
        check_outermost(&in_key_directory(job, ""))?;
    }
    let later_keys = has_keys_without_backup.then_some(LaterKeys::WithoutState);
    if is_dump
        && has_keys_without_backup
        && !password_opens_any(&in_key_directory(job, &newest))?
        && !password_opens_any(job)?
    {
        return Err(JobError::Other(format!(
            "{}, or give the previous password",
            LaterKeys::WithoutState
        )));
    }
    if newest == requested.key_directory
        || key_generation(&newest) < key_generation(&requested.key_directory)
    {
        work(job, later_keys)?;
        return check_without_state(job, control);
    }
    let newest_job = in_key_directory(job, &newest);
    // Another directory of the same generation belongs to another cluster, which has rotated at the same time.
    let has_same_generation = key_generation(&newest) == key_generation(&requested.key_directory);
    let uses_newest = !has_same_generation
        && (requested.tries_newest_keys || is_dump)
        && password_opens_any(&newest_job)?;
    if uses_newest {
        work(&newest_job, later_keys)?;
    } else {
        work(job, Some(LaterKeys::OtherPassword))?;
        check_without_state(job, control)?;
    }
    control.report(|status| {
        status.newer_keys = newest;
        status.uses_newer_keys = uses_newest;
    });
    Ok(())
}

/// Fails if the job's URL is a directory inside another store, unless it is already a store itself.
fn check_outermost(job: &v1::VolumeJob) -> Result<()> {
    let requested = job.repository.clone().unwrap_or_default();
    let url = without_links(&requested.url).unwrap_or_else(|| requested.url.clone());
    let url = url.trim_end_matches('/');
    let is_store = |url: &str| {
        let job = with_repository(job, url.to_owned(), requested.path.clone());
        Store::open(&job)?.has_repository(STATE_REPOSITORY)
    };
    // An error is ignored, because the credentials may not reach above the URL.
    let outer_store = possible_outer_stores(url)
        .into_iter()
        .find(|outer| is_store(outer).unwrap_or(false));
    match outer_store {
        Some(outer) if !is_store(url)? => Err(JobError::Other(format!(
            "{url} is a part of the store at {outer}; give that URL, or choose an empty place"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Returns each prefix of the URL that is followed by the name of a directory that stores have, shortest first.
fn possible_outer_stores(url: &str) -> Vec<&str> {
    let mut prefixes = Vec::new();
    for (offset, _) in url.match_indices('/') {
        let name = url[offset + 1..].split('/').next().unwrap_or_default();
        if [STATE_REPOSITORY, VOLUMES_DIRECTORY].contains(&name) || key_generation(name).is_some() {
            prefixes.push(&url[..offset]);
        }
    }
    prefixes
}

/// Returns the path of a store's directory without symbolic links, or `None` if the store is not a directory. The
/// directory need not exist.
fn without_links(url: &str) -> Option<String> {
    let StoreLocation::Directory(path) = StoreLocation::parse(url).ok()? else {
        return None;
    };
    let path = Path::new(&path);
    for ancestor in path.ancestors() {
        if let Ok(resolved) = ancestor.canonicalize()
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            return resolved.join(rest).to_str().map(str::to_owned);
        }
    }
    None
}

/// Checks the password against the repository of a volume, if the repository of the cluster's state is missing. That
/// repository would otherwise be created with any password, and would reject the right one from then on.
fn check_without_state(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let path = |job: &v1::VolumeJob| job.repository.clone().unwrap_or_default().path;
    if path(job) != STATE_REPOSITORY {
        return Ok(());
    }
    let base = Store::open(job)?;
    if base.has_repository(STATE_REPOSITORY)? {
        return Ok(());
    }
    for volume in volume_jobs(job)? {
        // An interrupted copy may lack the key of a repository.
        let keys = format!("{}/keys", path(&volume));
        if base.has_repository(&path(&volume))? && !base.objects.list(&keys)?.is_empty() {
            let store = Arc::new(Store::open(&volume)?);
            repository::open(&volume, &store).map_err(|error| store.explain(&error))?;
            control.report(|status| status.has_only_volumes = true);
            break;
        }
    }
    Ok(())
}

/// Returns whether the job's password opens its repository. If that is missing, as it may be in an incomplete copy, the
/// first repository of a volume decides.
fn password_opens_any(job: &v1::VolumeJob) -> Result<bool> {
    if let Some(is_open) = password_opens(job)? {
        return Ok(is_open);
    }
    for volume_job in volume_jobs(job)? {
        if let Some(is_open) = password_opens(&volume_job)? {
            return Ok(is_open);
        }
    }
    Ok(false)
}

/// Returns whether the job's password opens its repository, or `None` if there is no repository.
fn password_opens(job: &v1::VolumeJob) -> Result<Option<bool>> {
    let store = Arc::new(Store::open(job)?);
    if !repository::exists(&store).map_err(|error| store.explain(&error))? {
        return Ok(None);
    }
    match repository::open(job, &store) {
        Ok(_) => Ok(Some(true)),
        Err(error) if error.is_incorrect_password() => Ok(Some(false)),
        Err(error) => Err(store.explain(&error)),
    }
}
