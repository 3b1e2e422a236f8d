//! The volume process: one host's part of a move, a backup, a restore or a standby copy.
//!
//! The daemon starts a process for each job, and controls it as [`muster_proto::volume_process`] describes. The work
//! stays out of the daemon because it blocks, cannot be cancelled, and needs memory for each file.
//!
//! The process knows only directories and restic repositories, and nothing about tasks or generations. It never writes
//! to the data of a volume. New data goes to a staging directory, and the daemon decides what becomes of that.

mod backup;
mod control;
mod encryption;
mod freezer;
mod images;
mod repository;
mod restore;
mod rounds;
mod source;
mod staging;
mod store;
#[cfg(test)]
mod tests;
mod transfer;

use std::{io, process::ExitCode, sync::mpsc};

use muster_proto::v1::{self, volume_job::Action};
pub use muster_proto::volume_process::PROCESS;
use rustix::process::{Resource, Rlimit, setrlimit};

use self::control::Control;

/// Limit of the process's memory. It is enough for about five million files.
const MEMORY_MAX: u64 = 4 << 30;
/// Niceness of the process. It lets the daemon and the tasks go first when CPU time is short.
const NICENESS: i32 = 5;

/// The reason why a job has failed. Each message ends with the next step for the user.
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
    let Ok((control, job, requests)) = Control::connect() else {
        return ExitCode::FAILURE;
    };
    control.finish(run(&job, &control, &requests))
}

/// Splits a job into one job for each repository. The job itself has the repository of `volumes[0]`, and `job.parts[i]`
/// has that of `volumes[i + 1]`.
fn parts(job: &v1::VolumeJob) -> Vec<v1::VolumeJob> {
    let mut jobs = Vec::new();
    for (index, part) in std::iter::once(job).chain(&job.parts).cloned().enumerate() {
        let select = |values: &[String]| values.get(index).cloned().into_iter().collect::<Vec<_>>();
        jobs.push(v1::VolumeJob {
            volumes: select(&job.volumes),
            data_paths: select(&job.data_paths),
            staging_paths: select(&job.staging_paths),
            repository: part.repository,
            backup_id: part.backup_id,
            owner: part.owner,
            keep: part.keep,
            time_zone: part.time_zone,
            maintenance: part.maintenance,
            keeps_scheduled: part.keeps_scheduled,
            verified_backup_id: part.verified_backup_id,
            expected_bytes: part.expected_bytes,
            // The user has seen and accepted the size of the first volume only.
            accepts_size: job.accepts_size && index == 0,
            parts: Vec::new(),
            ..job.clone()
        });
    }
    jobs
}

fn run(
    job: &v1::VolumeJob,
    control: &Control,
    requests: &mpsc::Receiver<v1::RoundRequest>,
) -> Result<()> {
    match job.action() {
        Action::Send => transfer::send(job, control, control::data_socket()?),
        Action::Receive => transfer::receive(job, control::data_socket()?),
        Action::SendRounds => rounds::send(job, control, control::data_socket()?, requests),
        Action::ReceiveRounds => rounds::receive(job, control, &control::data_socket()?),
        Action::ReplayRound => rounds::replay(job, control),
        Action::BackUpFrozen | Action::BackUpStopped | Action::BackUpLive | Action::BackUpInput => {
            backup::run(job, control)
        }
        Action::Restore
        | Action::RestoreDumps
        | Action::RestorePath
        | Action::RestorePathInPlace
        | Action::Verify => parts(job)
            .iter()
            .try_for_each(|part| restore::run(part, control)),
        Action::RestoreImages => images::restore(job, control),
        Action::Dump => store::keys::with_newest(job, control, |job, later_keys| {
            restore::dump(job, control, control::data_socket()?, later_keys)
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
