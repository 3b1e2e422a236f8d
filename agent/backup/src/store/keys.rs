//! Finds the newest repositories of a store whose keys were rotated. So the store keeps its URL, and a former password
//! does not silently lead to outdated backups.

use std::{cmp::Ordering, collections::BTreeSet, path::Path, sync::Arc};

use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::{STATE_REPOSITORY, StoreLocation, VOLUMES_DIRECTORY, key_generation};
use rustic_core::Id;

use super::Store;
use crate::{JobError, Result, control::Control, repository};

/// Returns the job for the cluster's state in another directory of its store.
fn moved(job: &v1::VolumeJob, directory: &str) -> v1::VolumeJob {
    let own = job.repository.clone().unwrap_or_default();
    let base = own.url.strip_suffix(&own.key_directory).unwrap_or(&own.url);
    let repository = v1::BackupRepository {
        url: match directory {
            "" => base.to_owned(),
            _ => format!("{}/{directory}", base.trim_end_matches('/')),
        },
        key_directory: directory.to_owned(),
        path: STATE_REPOSITORY.to_owned(),
        ..own
    };
    v1::VolumeJob {
        repository: Some(repository),
        ..job.clone()
    }
}

/// Returns the last directory of keys that has a backup for this job, or the empty name of the store itself. A dump
/// needs a backup of the cluster's state. For other jobs, backups of volumes count too.
///
/// Also returns whether later keys have no such backup, as in an incomplete copy or after an interrupted rotation.
fn newest(job: &v1::VolumeJob) -> Result<(String, bool)> {
    let base = Store::open(&moved(job, ""))?;
    let names = base.objects.directories("keys-")?.into_iter();
    let ordered: BTreeSet<_> = names
        .filter_map(|name| Some((key_generation(&name)?, name)))
        .collect();
    let last = ordered.last().map(|(generation, _)| *generation);
    for (generation, name) in ordered.into_iter().rev() {
        let snapshots = base
            .objects
            .list(&format!("{name}/{STATE_REPOSITORY}/snapshots"))?;
        let has_state = snapshots.iter().any(|(id, _)| id.parse::<Id>().is_ok());
        if has_state || job.action() != Action::Dump && !of_volumes(&moved(job, &name))?.is_empty()
        {
            return Ok((name, last > Some(generation)));
        }
    }
    Ok((String::new(), last.is_some()))
}

/// Returns the same job for the repository of each volume.
fn of_volumes(job: &v1::VolumeJob) -> Result<Vec<v1::VolumeJob>> {
    let own = job.repository.clone().unwrap_or_default();
    let at = |url, path| v1::VolumeJob {
        repository: Some(v1::BackupRepository {
            url,
            path,
            ..own.clone()
        }),
        ..job.clone()
    };
    let parent = format!("{}/{VOLUMES_DIRECTORY}", own.url.trim_end_matches('/'));
    let names = Store::open(&at(parent, STATE_REPOSITORY.to_owned()))?
        .objects
        .directories("")?;
    let jobs = names
        .iter()
        .map(|name| at(own.url.clone(), format!("{VOLUMES_DIRECTORY}/{name}")));
    Ok(jobs.collect())
}

/// A restore does not look behind the newest directory, and a former password may be stolen.
pub(crate) fn check_newest(job: &v1::VolumeJob) -> Result<()> {
    let own = job.repository.clone().unwrap_or_default().key_directory;
    let newest = newest(job)?.0;
    let error = match key_generation(&newest).cmp(&key_generation(&own)) {
        Ordering::Greater => {
            "the store has later backups with another password; give that with \
             `muster backup-store update --password-file FILE STORE`"
        }
        Ordering::Equal if newest != own => {
            "another cluster has replaced the store's keys at the same time; give this cluster another store"
        }
        Ordering::Equal | Ordering::Less => return Ok(()),
    };
    Err(JobError::Other(error.to_owned()))
}

/// Why the backups that a job reads may not be the store's latest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LaterKeys {
    OtherPassword,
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

/// Runs a job that reads.
pub(crate) fn with_newest(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&v1::VolumeJob, Option<LaterKeys>) -> Result<()>,
) -> Result<()> {
    let own = job.repository.clone().unwrap_or_default();
    let (newest, is_behind) = newest(job)?;
    let is_dump = job.action() == Action::Dump;
    if newest.is_empty() && own.path == STATE_REPOSITORY {
        check_outermost(&moved(job, ""))?;
    }
    let gap = is_behind.then_some(LaterKeys::WithoutState);
    if is_dump && is_behind && !opens(&moved(job, &newest))? && !opens(job)? {
        return Err(JobError::Other(format!(
            "{}, or give the previous password",
            LaterKeys::WithoutState
        )));
    }
    if newest == own.key_directory || key_generation(&newest) < key_generation(&own.key_directory) {
        work(job, gap)?;
        return check_without_state(job, control);
    }
    let later = moved(job, &newest);
    let is_rival = key_generation(&newest) == key_generation(&own.key_directory);
    let is_used = !is_rival && (own.tries_newest_keys || is_dump) && opens(&later)?;
    if is_used {
        work(&later, gap)?;
    } else {
        work(job, Some(LaterKeys::OtherPassword))?;
        check_without_state(job, control)?;
    }
    control.report(|status| (status.newer_keys, status.uses_newer_keys) = (newest, is_used));
    Ok(())
}

/// Rejects the URL of a directory that belongs to another store, unless it is a store already.
fn check_outermost(job: &v1::VolumeJob) -> Result<()> {
    let own = job.repository.clone().unwrap_or_default();
    let url = without_links(&own.url).unwrap_or_else(|| own.url.clone());
    let url = url.trim_end_matches('/');
    let is_store = |url: &str| {
        let at = v1::VolumeJob {
            repository: Some(v1::BackupRepository {
                url: url.to_owned(),
                ..own.clone()
            }),
            ..job.clone()
        };
        Store::open(&at)?.has_repository(STATE_REPOSITORY)
    };
    let mut outer = url.match_indices('/').filter_map(|(at, _)| {
        let part = url[at + 1..].split('/').next()?;
        let is_of_store =
            [STATE_REPOSITORY, VOLUMES_DIRECTORY].contains(&part) || key_generation(part).is_some();
        is_of_store.then(|| &url[..at])
    });
    // The credentials may not reach above the URL.
    match outer.find(|outer| is_store(outer).unwrap_or(false)) {
        Some(outer) if !is_store(url)? => Err(JobError::Other(format!(
            "{url} is a part of the store at {outer}; give that URL, or choose an empty place"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Returns `None` unless the store is a directory. It need not exist.
fn without_links(url: &str) -> Option<String> {
    let StoreLocation::Directory(path) = StoreLocation::parse(url).ok()? else {
        return None;
    };
    let path = Path::new(&path);
    let resolve = |above: &Path| {
        Some(
            above
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(above).ok()?),
        )
    };
    path.ancestors()
        .find_map(resolve)?
        .to_str()
        .map(str::to_owned)
}

/// Checks the password against a volume if the state's repository is missing. A new one would otherwise be created with
/// any password, and reject the right one from then on.
fn check_without_state(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let path = |job: &v1::VolumeJob| job.repository.clone().unwrap_or_default().path;
    if path(job) != STATE_REPOSITORY {
        return Ok(());
    }
    let base = Store::open(job)?;
    if base.has_repository(STATE_REPOSITORY)? {
        return Ok(());
    }
    for volume in of_volumes(job)? {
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

/// Checks the job's password. An incomplete copy may have only repositories of volumes.
fn opens(job: &v1::VolumeJob) -> Result<bool> {
    if let Some(is_open) = opens_repository(job)? {
        return Ok(is_open);
    }
    let volumes = of_volumes(job)?;
    let first = volumes
        .iter()
        .find_map(|job| opens_repository(job).transpose());
    first.unwrap_or(Ok(false))
}

/// Returns `None` if there is no repository.
fn opens_repository(job: &v1::VolumeJob) -> Result<Option<bool>> {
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
