//! The process's side of the connection to its daemon: statuses, the release, and the limit of the rate.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
    process,
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::{Duration, Instant},
};

use muster_proto::{
    v1::{self, volume_job_status::State},
    volume_process::frame,
};
use muster_types::lock::MutexExt;
use prost::Message;

use crate::{JobError, Result, freezer, store};

/// Minimum interval between two statuses that differ only in their progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The default reports to nobody.
#[derive(Clone, Debug, Default)]
pub(crate) struct Control {
    reporter: Arc<Mutex<Reporter>>,
    release: Arc<OnceLock<v1::VolumeJobRelease>>,
    permission: Arc<OnceLock<()>>,
}

#[derive(Debug, Default)]
struct Reporter {
    socket: Option<File>,
    status: v1::VolumeJobStatus,
    sent_at: Option<Instant>,
    bytes_per_second: u64,
    /// Time at which the rate allows the next byte.
    allowed_at: Option<Instant>,
}

pub(crate) fn data_socket() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

fn receive<M: Message + Default>(socket: &mut File) -> io::Result<M> {
    let mut length = [0; 4];
    let mut bytes = Vec::new();
    socket.read_exact(&mut length)?;
    socket
        .take(u32::from_be_bytes(length).into())
        .read_to_end(&mut bytes)?;
    Ok(M::decode(bytes.as_slice())?)
}

impl Control {
    /// From now on, the process exits with its daemon.
    pub(crate) fn connect() -> io::Result<(Self, v1::VolumeJob)> {
        let mut socket = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let control = Self::default();
        let job = receive(&mut socket)?;
        control.reporter.locked().socket = Some(socket.try_clone()?);
        let listener = control.clone();
        thread::spawn(move || {
            while let Ok(release) = receive::<v1::VolumeJobRelease>(&mut socket) {
                if release.may_remove {
                    let _ = listener.permission.set(());
                } else {
                    let _ = listener.release.set(release);
                }
            }
            listener.finish(Err(JobError::Other(String::new())))
        });
        // A panic in one of the library's threads could leave the others waiting.
        let observer = control.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let crashed = JobError::Other(format!(
                "the volume process {panic}; try again, and report this if it repeats"
            ));
            observer.finish(Err(store::first_error().unwrap_or(crashed)))
        }));
        Ok((control, job))
    }

    pub(crate) fn finish(&self, result: Result<()>) -> ! {
        // No other thread can freeze or report after this one.
        let _thawed = freezer::thaw();
        let mut reporter = self.reporter.locked();
        let status = &mut reporter.status;
        status.set_state(if result.is_ok() {
            State::Done
        } else {
            State::Failed
        });
        match result {
            Ok(()) => {}
            Err(JobError::WrongPassword(error)) => {
                (status.error, status.is_wrong_password) = (error, true)
            }
            Err(JobError::Damaged(error)) => (status.error, status.is_damaged) = (error, true),
            Err(JobError::Other(error)) => status.error = error,
        }
        reporter.send();
        // Only a job that is cancelled or has crashed still has locks. The error ends its writes and repetitions.
        drop(store::note_error(JobError::Other(String::new())));
        store::lock::release_all();
        process::exit(0)
    }

    pub(crate) fn report(&self, change: impl FnOnce(&mut v1::VolumeJobStatus)) {
        let mut reporter = self.reporter.locked();
        change(&mut reporter.status);
        reporter.send();
    }

    pub(crate) fn wait_for_release(&self) -> &v1::VolumeJobRelease {
        self.release.wait()
    }

    /// Returns once the leader has said that it still wants this backup. A node that is cut off cannot know that.
    pub(crate) fn wait_for_permission(&self) {
        self.report(|status| status.awaits_permission = true);
        self.permission.wait();
    }

    /// Starts the progress from zero. A rate of zero is no limit.
    pub(crate) fn begin(&self, total_bytes: u64, bytes_per_second: u64) {
        self.reporter.locked().bytes_per_second = bytes_per_second;
        self.restart(total_bytes);
    }

    /// The same at the present rate.
    pub(crate) fn restart(&self, total_bytes: u64) {
        self.report(|status| (status.done_bytes, status.total_bytes) = (0, total_bytes));
    }

    /// Counts bytes, and waits as the rate demands.
    pub(crate) fn count(&self, bytes: usize) {
        let mut reporter = self.reporter.locked();
        let now = Instant::now();
        reporter.status.done_bytes += bytes as u64;
        if reporter
            .sent_at
            .is_none_or(|at| at + PROGRESS_INTERVAL <= now)
        {
            reporter.send();
        }
        if let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(reporter.bytes_per_second) {
            let recent = reporter
                .allowed_at
                .filter(|at| *at + PROGRESS_INTERVAL > now);
            let allowed_at = *reporter
                .allowed_at
                .insert(recent.unwrap_or(now) + Duration::from_nanos(nanos));
            drop(reporter);
            thread::sleep(allowed_at.saturating_duration_since(now));
        }
    }
}

impl Reporter {
    fn send(&mut self) {
        self.sent_at = Some(Instant::now());
        if let Some(socket) = &mut self.socket {
            // The listener notices a daemon that is gone.
            let _ = socket.write_all(&frame(&self.status));
        }
    }
}
