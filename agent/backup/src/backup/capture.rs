//! Captures the files of all volumes of a backup job at one moment.
//!
//! The changed files are copied to a [staging directory](crate::staging) while the tasks run. The last pass over all
//! volumes happens while the tasks are frozen or stopped, so the tasks can go on before the upload begins. A live
//! backup has neither a copy nor a last pass, and does not show one moment.

use std::{io, path::Path};

use muster_proto::v1::{self, stored_backup::Reason, volume_job::Action, volume_job_status::State};

use crate::{
    control::Control,
    freezer,
    source::{Entry, Mirror, Source},
    staging::Staging,
};

/// The files of one volume, and the copies of those that have changed.
pub(super) struct Capture {
    pub(super) source: Source,
    pub(super) staging: Staging,
    /// The disk space that the volume's files take.
    pub(super) stored_bytes: u64,
}

impl Capture {
    /// Opens the job's volume. `previous_tree` has the files of the previous backup.
    pub(super) fn open(job: &v1::VolumeJob, previous_tree: Entry) -> io::Result<Self> {
        let source = Source::open(
            Path::new(job.data_paths.first().ok_or(io::ErrorKind::InvalidInput)?),
            previous_tree,
        )?;
        Ok(Self {
            staging: Staging::new(job.staging_paths.first().map(Path::new))?,
            stored_bytes: source.stored_bytes()?,
            source,
        })
    }
}

/// Captures all volumes. Returns true if the upload is direct: the disk has no room for a copy, so the upload reads the
/// volumes themselves while the tasks stay stopped.
pub(super) fn take(
    job: &v1::VolumeJob,
    captures: &mut [Capture],
    control: &Control,
) -> io::Result<bool> {
    let mut is_direct = false;
    // A direct upload can take long. If the operation has no recorded reason, its leader may allow only minutes for the
    // stop.
    if job.action() == Action::BackUpStopped && job.reason() != Reason::Unspecified {
        let growth = captures
            .iter()
            .map(|capture| capture.source.growth::<Staging>())
            .sum::<io::Result<u64>>()?;
        is_direct = captures
            .iter_mut()
            .any(|capture| capture.staging.reserve(growth).is_err());
    }
    for Capture {
        source, staging, ..
    } in &mut *captures
    {
        if is_direct {
            *staging = Staging::new(None)?;
            control.report(|status| status.is_direct = true);
        }
        if job.action() == Action::BackUpLive {
            source.pass(staging, control)?;
        } else {
            source.converge(staging, control, job.bytes_per_second)?;
        }
    }
    if job.action() != Action::BackUpLive {
        control.report(|status| status.set_state(State::Ready));
        freezer::while_frozen(&control.wait_for_release().freezers, control, || {
            captures
                .iter_mut()
                .try_for_each(|capture| capture.source.last_pass(&mut capture.staging, control))
        })?;
    }
    if !is_direct {
        control.report(|status| status.set_state(State::Copied));
    }
    Ok(is_direct)
}
