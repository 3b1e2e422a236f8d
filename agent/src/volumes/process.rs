//! Starts a volume process and communicates with it. [`muster_proto::volume_process`] describes the protocol.
//!
//! Each job has its own process, which is this binary running the crate `muster_backup`. Its standard input is the
//! control socket, which carries the job, the releases and the statuses. Its standard output is a socket for bulk data.
//! The process exits when the control socket closes, so it does not outlive the daemon.

use std::{io, os::fd::OwnedFd, process::Stdio};

use muster_proto::{
    v1::{self, volume_job_status::State},
    volume_process::{PROCESS, frame},
};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    process::{Child, Command},
};

/// Time after which a process that does not exit is killed.
const STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// Maximum output of [`run_job`], which is held in memory.
const OUTPUT_BYTES_MAX: u64 = 1 << 30;

/// A running volume process. It exits by itself when this is dropped. Dropping does not kill it, because it may have
/// containers to thaw.
#[derive(Debug)]
pub(super) struct VolumeProcess {
    child: Child,
    control: UnixStream,
    /// The bytes from the control socket that are not yet a complete status.
    received: Vec<u8>,
}

/// Returns the daemon's end and the process's end of a new connection.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (daemon_end, process_end) = std::os::unix::net::UnixStream::pair()?;
    daemon_end.set_nonblocking(true)?;
    Ok((UnixStream::from_std(daemon_end)?, process_end.into()))
}

pub(super) fn failed(error: impl Into<String>) -> v1::VolumeJobStatus {
    v1::VolumeJobStatus {
        state: State::Failed.into(),
        error: error.into(),
        ..v1::VolumeJobStatus::default()
    }
}

pub(super) fn is_final(status: &v1::VolumeJobStatus) -> bool {
    matches!(status.state(), State::Done | State::Failed)
}

impl VolumeProcess {
    /// Starts a process for the job. Also returns the socket for bulk data.
    pub(super) async fn start(job: &v1::VolumeJob) -> Result<(Self, UnixStream), String> {
        Self::spawn(job).await.map_err(|error| {
            format!("the volume process cannot start: {error}; check the host's memory and limits")
        })
    }

    async fn spawn(job: &v1::VolumeJob) -> io::Result<(Self, UnixStream)> {
        let (mut control, input) = socket_pair()?;
        let (data, output) = socket_pair()?;
        let child = Command::new(muster_process::OWN_BINARY)
            .arg0("muster")
            .arg(PROCESS)
            .process_group(0)
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::inherit())
            .spawn()?;
        control.write_all(&frame(job)).await?;
        let process = Self {
            child,
            control,
            received: Vec::new(),
        };
        Ok((process, data))
    }

    /// Waits for a final status, and skips the others.
    async fn final_status(&mut self) -> v1::VolumeJobStatus {
        loop {
            let status = self.status().await;
            if is_final(&status) {
                return status;
            }
        }
    }

    /// Waits for the next status. Returns a failure if the process has exited. Cancel-safe.
    pub(super) async fn status(&mut self) -> v1::VolumeJobStatus {
        loop {
            if let Some((length, rest)) = self.received.split_first_chunk()
                && let Some(bytes) = rest.get(..u32::from_be_bytes(*length) as usize)
                && let Ok(status) = v1::VolumeJobStatus::decode(bytes)
            {
                self.received.drain(..length.len() + bytes.len());
                return status;
            }
            if !matches!(self.control.read_buf(&mut self.received).await, Ok(1..)) {
                return failed(
                    "the volume process was killed or ran out of memory; check the daemon's log, and try again",
                );
            }
        }
    }

    /// Makes the process exit and waits for that. Kills it after [`STOP_TIMEOUT`].
    pub(super) async fn stop(mut self) {
        drop(self.control);
        if tokio::time::timeout(STOP_TIMEOUT, self.child.wait())
            .await
            .is_err()
        {
            let _ = self.child.kill().await;
        }
    }

    /// Lets the process make its last pass, during which it freezes these cgroups. For a job with input, it confirms
    /// that the input is complete. A failure is ignored, because the next status shows whether the process still runs.
    pub(super) async fn release(&mut self, freezers: Vec<String>) {
        let release = v1::VolumeJobRelease {
            freezers,
            may_remove: false,
        };
        let _ = self.control.write_all(&frame(&release)).await;
    }

    /// Requests a step of a standby round. The next status shows whether the process still runs.
    pub(super) async fn request_round(&mut self, request: &v1::RoundRequest) {
        let _ = self.control.write_all(&frame(request)).await;
    }

    /// Lets a backup remove older backups.
    pub(super) async fn permit_removal(&mut self) {
        let release = v1::VolumeJobRelease {
            freezers: Vec::new(),
            may_remove: true,
        };
        let _ = self.control.write_all(&frame(&release)).await;
    }
}

/// Runs a job that needs no volume. Returns its last status and its output.
pub async fn run_job(job: &v1::VolumeJob, input: &[u8]) -> (v1::VolumeJobStatus, Vec<u8>) {
    let (mut process, mut data) = match VolumeProcess::start(job).await {
        Ok(started) => started,
        Err(error) => return (failed(error), Vec::new()),
    };
    if data.write_all(input).await.is_ok() && data.shutdown().await.is_ok() {
        process.release(Vec::new()).await;
    }
    let mut output = Vec::new();
    let read = async { data.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await };
    let (status, _read) = tokio::join!(process.final_status(), read);
    (status, output)
}
