//! Flags of jobs, and flags that have no meaning for them.

use muster_types::{
    restart::{RestartCondition, RestartPolicy},
    service::{Mode, ServiceSpec},
};

use super::{
    flags::CommonFlags,
    rollout::{RollbackFlags, UpdateFlags},
};
use crate::error::Error;

/// Returns the restart policy of a new service without restart flags.
pub(super) fn restart_default(mode: Mode) -> RestartPolicy {
    RestartPolicy {
        condition: if mode.is_job() {
            RestartCondition::OnFailure
        } else {
            RestartCondition::default()
        },
        ..RestartPolicy::default()
    }
}

/// Applies `--max-concurrent`.
pub(super) fn apply(flag: Option<u32>, spec: &mut ServiceSpec) -> Result<(), Error> {
    let Some(max) = flag else { return Ok(()) };
    let Mode::ReplicatedJob { max_concurrent, .. } = &mut spec.mode else {
        return Err(Error::Usage(format!(
            "--max-concurrent is only for replicated jobs, and {} is none; leave it out, or create a job \
             with `muster service create --mode replicated-job IMAGE`",
            spec.name
        )));
    };
    *max_concurrent = Some(max).filter(|&max| max > 0);
    Ok(())
}

/// Rejects flags that have no meaning for jobs.
pub(super) fn check(flags: &CommonFlags, spec: &ServiceSpec) -> Result<(), Error> {
    if !spec.mode.is_job() {
        return Ok(());
    }
    let flag = if flags.rollback != RollbackFlags::default() {
        "--rollback-…"
    } else if flags.canary.is_some() {
        "--canary"
    } else if flags.update != UpdateFlags::default() {
        "--update-…"
    } else {
        return Ok(());
    };
    Err(Error::Usage(format!(
        "{} is a job, which has no rollouts: a change runs all its tasks again; leave out {flag}",
        spec.name
    )))
}
