//! The file `muster-keys` of a store whose keys were rotated. It names the directory with the newest repositories, so
//! the store keeps its URL, and a former password does not silently lead to outdated backups.

use std::sync::Arc;

use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::{STATE_REPOSITORY, key_generation};

use super::Store;
use crate::{JobError, Result, control::Control, repository};

const POINTER: &str = "muster-keys";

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

fn read(base: &Store) -> Result<String> {
    let bytes = base.objects.read(POINTER, None)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// A restore does not look behind the newest directory, and a former password may be stolen.
pub(crate) fn check_newest(job: &v1::VolumeJob) -> Result<()> {
    let own = job.repository.clone().unwrap_or_default();
    let base = Store::open(&moved(job, ""))?;
    let newest = read(&base)?;
    let (theirs, ours) = (key_generation(&newest), key_generation(&own.key_directory));
    Err(JobError::Other(if theirs.is_none() {
        format!(
            "{} is damaged; write the name of the store's newest directory keys-… into it",
            base.location.for_restic(POINTER)
        )
    } else if theirs > ours {
        "the store has later backups with another password; give that with \
         `muster backup-store update --password-file FILE STORE`"
            .to_owned()
    } else if theirs == ours && newest != own.key_directory {
        "another cluster has replaced the store's keys at the same time; give this cluster another store".to_owned()
    } else {
        return Ok(());
    }))
}

/// Makes the job's directory the newest one. It must have a backup of the cluster's state.
pub(crate) fn announce(job: &v1::VolumeJob) -> Result<()> {
    let own = job.repository.clone().unwrap_or_default();
    if own.path != STATE_REPOSITORY || own.key_directory.is_empty() || !own.is_own {
        return Ok(());
    }
    let base = Store::open(&moved(job, ""))?;
    if key_generation(&read(&base)?) < key_generation(&own.key_directory) {
        base.objects.write(
            POINTER,
            format!("{}\n", own.key_directory).into_bytes().into(),
        )?;
    }
    Ok(())
}

/// Runs a job that reads. `work` also learns whether the store has later backups than those that it gets.
pub(crate) fn with_newest(
    job: &v1::VolumeJob,
    control: &Control,
    work: impl FnOnce(&v1::VolumeJob, bool) -> Result<()>,
) -> Result<()> {
    let (own, base) = (
        job.repository.clone().unwrap_or_default(),
        Store::open(&moved(job, ""))?,
    );
    let (newest, is_dump) = (read(&base)?, job.action() == Action::Dump);
    if key_generation(&newest).is_none() && is_dump {
        return Err(JobError::Other(format!(
            "{} is damaged; add the store's newest directory keys-… to the URL",
            base.location.for_restic(POINTER)
        )));
    }
    if key_generation(&newest) <= key_generation(&own.key_directory) {
        return work(job, false);
    }
    let later = moved(job, &newest);
    let is_used = (own.tries_newest_keys || is_dump) && opens(&later)?;
    work(if is_used { &later } else { job }, !is_used)?;
    control.report(|status| (status.newer_keys, status.uses_newer_keys) = (newest, is_used));
    Ok(())
}

fn opens(job: &v1::VolumeJob) -> Result<bool> {
    let store = Arc::new(Store::open(job)?);
    if !repository::exists(&store).map_err(|error| store.explain(&error))? {
        return Ok(false);
    }
    match repository::open(job, &store) {
        Ok(_) => Ok(true),
        Err(error) if error.is_incorrect_password() => Ok(false),
        Err(error) => Err(store.explain(&error)),
    }
}
