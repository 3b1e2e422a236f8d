//! The volume process's end of the control socket to its daemon.
//!
//! All parts of a job use [`Control`] to report statuses and progress, to wait for the daemon's release, and to keep to
//! the rate limit. Every job ends in [`Control::finish`], also after a panic or when the daemon closes the socket. That
//! function thaws the containers and releases the locks in the repository before the process exits.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
    process,
    sync::{Arc, Mutex, OnceLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use muster_proto::{
    v1::{self, volume_job::Action, volume_job_status::State},
    volume_process::frame,
};
use muster_types::lock::MutexExt;
use prost::Message;

use crate::{JobError, Result, freezer, store};

/// Minimum interval between two statuses that differ only in their progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// A handle to the control socket. Cheap to clone. The default value is not connected, and discards all reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct Control {
    reporter: Arc<Mutex<Reporter>>,
    /// Set when the daemon allows the last pass, or confirms that the input is complete.
    release: Arc<OnceLock<v1::VolumeJobRelease>>,
    /// Set when the leader allows the removal of older backups.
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

/// Returns the socket for bulk data, which the daemon has passed as the standard output.
pub(crate) fn data_socket() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Reads one message, which has its length in four bytes before it.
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
    /// Reads the job from the control socket. From then on, the process exits when the daemon closes that socket.
    /// Also returns the daemon's requests, which only a job that sends rounds receives.
    pub(crate) fn connect() -> io::Result<(Self, v1::VolumeJob, mpsc::Receiver<v1::RoundRequest>)> {
        let mut socket = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let control = Self::default();
        let job: v1::VolumeJob = receive(&mut socket)?;
        control.reporter.locked().socket = Some(socket.try_clone()?);
        let listener = control.clone();
        let (forwarded, requests) = mpsc::channel();
        if job.action() == Action::SendRounds {
            thread::spawn(move || listener.forward_requests(socket, &forwarded));
        } else {
            thread::spawn(move || listener.listen(socket));
        }
        // A panic in one of the library's threads could leave the others waiting.
        let observer = control.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let crashed = JobError::Other(format!(
                "the volume process {panic}; try again, and report this if it repeats"
            ));
            observer.finish(Err(store::first_error().unwrap_or(crashed)))
        }));
        Ok((control, job, requests))
    }

    /// Receives the daemon's releases until it closes the socket, which cancels the job.
    fn listen(&self, mut socket: File) {
        while let Ok(release) = receive::<v1::VolumeJobRelease>(&mut socket) {
            if release.may_remove {
                let _ = self.permission.set(());
            } else {
                let _ = self.release.set(release);
            }
        }
        self.finish(Err(JobError::Other(String::new())))
    }

    /// Receives the daemon's requests for rounds until it closes the socket, which cancels the job.
    fn forward_requests(&self, mut socket: File, requests: &mpsc::Sender<v1::RoundRequest>) {
        while let Ok(request) = receive::<v1::RoundRequest>(&mut socket) {
            // The other end is only dropped when the process exits.
            let _ = requests.send(request);
        }
        self.finish(Err(JobError::Other(String::new())))
    }

    /// Thaws the containers, reports the result, releases the locks in the repository, and exits the process.
    pub(crate) fn finish(&self, result: Result<()>) -> ! {
        // Both guards are held until the exit, so no other thread can freeze a container or report afterwards.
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
                status.error = error;
                status.is_wrong_password = true;
            }
            Err(JobError::Damaged(error)) => {
                status.error = error;
                status.is_damaged = true;
            }
            Err(JobError::Other(error)) => status.error = error,
        }
        reporter.send();
        // Only a job that was cancelled or has crashed still has locks. Recording an error first stops its other
        // threads from writing to the store and from retrying requests.
        drop(store::record_error(JobError::Other(String::new())));
        store::lock::release_all();
        process::exit(0)
    }

    pub(crate) fn report(&self, change: impl FnOnce(&mut v1::VolumeJobStatus)) {
        let mut reporter = self.reporter.locked();
        change(&mut reporter.status);
        reporter.send();
    }

    /// Sends one status with this report. Later statuses do not repeat it.
    pub(crate) fn report_round(&self, report: v1::RoundReport) {
        let mut reporter = self.reporter.locked();
        reporter.status.round = Some(report);
        reporter.send();
        reporter.status.round = None;
    }

    pub(crate) fn wait_for_release(&self) -> &v1::VolumeJobRelease {
        self.release.wait()
    }

    /// Waits until the leader confirms that it still wants this backup. A node that is cut off cannot know that itself.
    pub(crate) fn wait_for_permission(&self) {
        self.report(|status| status.awaits_permission = true);
        self.permission.wait();
    }

    /// Resets the progress to zero, and sets the rate limit. A rate of zero means no limit.
    pub(crate) fn begin(&self, total_bytes: u64, bytes_per_second: u64) {
        self.reporter.locked().bytes_per_second = bytes_per_second;
        self.restart(total_bytes);
    }

    /// Resets the progress to zero, and keeps the rate limit.
    pub(crate) fn restart(&self, total_bytes: u64) {
        self.report(|status| {
            status.done_bytes = 0;
            status.total_bytes = total_bytes;
        });
    }

    /// Adds bytes to the progress, and sleeps for as long as the rate limit demands.
    pub(crate) fn count(&self, bytes: usize) {
        let mut reporter = self.reporter.locked();
        let now = Instant::now();
        reporter.status.done_bytes += bytes as u64;
        if reporter
            .sent_at
            .is_none_or(|sent_at| sent_at + PROGRESS_INTERVAL <= now)
        {
            reporter.send();
        }
        if reporter.bytes_per_second == 0 {
            return;
        }
        let duration =
            Duration::from_nanos(bytes as u64 * 1_000_000_000 / reporter.bytes_per_second);
        // A short delay can be made up for. After a longer one, the limit starts again from now.
        let start = match reporter.allowed_at {
            Some(allowed_at) if allowed_at + PROGRESS_INTERVAL > now => allowed_at,
            Some(_) | None => now,
        };
        let allowed_at = start + duration;
        reporter.allowed_at = Some(allowed_at);
        drop(reporter);
        thread::sleep(allowed_at.saturating_duration_since(now));
    }
}

impl Reporter {
    fn send(&mut self) {
        self.sent_at = Some(Instant::now());
        if let Some(socket) = &mut self.socket {
            // If the daemon is gone, `Control::listen` ends the process.
            let _ = socket.write_all(&frame(&self.status));
        }
    }
}
