//! Takes the files of one moment aside, for all volumes of a job.

use std::{io, path::Path};

use muster_proto::v1::{self, stored_backup::Reason, volume_job::Action, volume_job_status::State};

use crate::{
    control::Control,
    freezer,
    source::{Entry, Mirror, Source},
    staging::Staging,
};

pub(super) struct Capture {
    pub(super) source: Source,
    pub(super) staging: Staging,
    /// The room that the files take.
    pub(super) stored_bytes: u64,
}

impl Capture {
    /// `known` has the files of the previous backup.
    pub(super) fn open(job: &v1::VolumeJob, known: Entry) -> io::Result<Self> {
        let source = Source::open(
            Path::new(job.data_paths.first().ok_or(io::ErrorKind::InvalidInput)?),
            known,
        )?;
        Ok(Self {
            staging: Staging::new(job.staging_paths.first().map(Path::new))?,
            stored_bytes: source.stored_bytes()?,
            source,
        })
    }
}

/// Returns true if the disk has no room for a copy, so the tasks stay stopped during the upload.
pub(super) fn take(
    job: &v1::VolumeJob,
    captures: &mut [Capture],
    control: &Control,
) -> io::Result<bool> {
    let mut is_direct = false;
    // Managers that record no reason allow only minutes for the stop.
    if job.action() == Action::BackUpStopped && job.reason() != Reason::Unspecified {
        let growth = captures
            .iter()
            .map(|one| one.source.growth::<Staging>())
            .sum::<io::Result<u64>>()?;
        is_direct = captures
            .iter_mut()
            .any(|one| one.staging.reserve(growth).is_err());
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
                .try_for_each(|one| one.source.last_pass(&mut one.staging, control))
        })?;
    }
    if !is_direct {
        control.report(|status| status.set_state(State::Copied));
    }
    Ok(is_direct)
}
