//! The volume process: one host's part of a move, a backup or a restore.
//!
//! The daemon starts a process for each job ([`muster_proto::volume_process`]). The work blocks, cannot be cancelled
//! and needs memory for each file, so it stays out of the daemon. The process knows directories and repositories.
//! It knows neither tasks nor generations, and never writes to the data of a volume.

mod backup;
mod control;
mod freezer;
mod images;
mod repository;
mod restore;
mod source;
mod staging;
mod store;
#[cfg(test)]
mod tests;
mod transfer;

use std::{io, process::ExitCode};

use muster_proto::v1::{self, volume_job::Action};
pub use muster_proto::volume_process::PROCESS;
use rustix::process::{Resource, Rlimit, setrlimit};

use self::control::Control;

/// Limit of the process's memory. It is enough for about five million files.
const MEMORY_MAX: u64 = 4 << 30;
/// The daemon and the tasks go first when the CPU is short.
const NICENESS: i32 = 5;

/// An error with its next step.
#[derive(Clone, Debug)]
enum JobError {
    WrongPassword(String),
    Damaged(String),
    Other(String),
}

type Result<T> = std::result::Result<T, JobError>;

impl From<io::Error> for JobError {
    fn from(error: io::Error) -> Self {
        Self::Other(match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                format!("{error}; make room on the node's disk")
            }
            // Errors of this crate have their next step already.
            io::ErrorKind::Other => error.to_string(),
            _ => format!("{error}; check that file and the node's disk"),
        })
    }
}

#[must_use]
pub fn main() -> ExitCode {
    // The limits are a precaution, and the job also works without them.
    let _ = setrlimit(
        Resource::Data,
        Rlimit {
            current: Some(MEMORY_MAX),
            maximum: Some(MEMORY_MAX),
        },
    );
    let _ = rustix::process::nice(NICENESS);
    let _ = std::fs::write("/proc/self/oom_score_adj", "500");
    let Ok((control, job)) = Control::connect() else {
        return ExitCode::FAILURE;
    };
    control.finish(run(&job, &control))
}

/// Returns one job for each repository.
fn parts(job: &v1::VolumeJob) -> Vec<v1::VolumeJob> {
    let parts = [job].into_iter().chain(&job.parts).cloned().enumerate();
    let parts = parts.map(|(at, part)| {
        let own = |all: &[String]| all.get(at).cloned().collect::<Vec<_>>();
        v1::VolumeJob {
            volumes: own(&job.volumes),
            data_paths: own(&job.data_paths),
            staging_paths: own(&job.staging_paths),
            repository: part.repository,
            backup_id: part.backup_id,
            owner: part.owner,
            keep: part.keep,
            time_zone: part.time_zone,
            maintenance: part.maintenance,
            keeps_scheduled: part.keeps_scheduled,
            verified_backup_id: part.verified_backup_id,
            expected_bytes: part.expected_bytes,
            // The user has seen only this volume's size.
            accepts_size: job.accepts_size && at == 0,
            parts: Vec::new(),
            ..job.clone()
        }
    });
    parts.collect()
}

fn run(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    match job.action() {
        Action::Send => transfer::send(job, control, control::data_socket()?),
        Action::Receive => transfer::receive(job, control::data_socket()?),
        Action::BackUpFrozen | Action::BackUpStopped | Action::BackUpLive | Action::BackUpInput => {
            backup::run(job, control)
        }
        Action::Restore | Action::Verify => parts(job)
            .iter()
            .try_for_each(|part| restore::run(part, control)),
        Action::RestoreImages => images::restore(job, control),
        Action::Dump => store::keys::with_newest(job, control, |job, later| {
            restore::dump(job, control, control::data_socket()?, later)
        }),
        Action::Prepare => repository::prepare(job, control),
        Action::List => {
            store::keys::with_newest(job, control, |job, _| repository::list(job, control))
        }
        Action::Unspecified => Err(JobError::Other(
            "its muster is too old for this; upgrade it".to_owned(),
        )),
    }
}
