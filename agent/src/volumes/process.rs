//! Starts a volume process and talks to it. [`muster_proto::volume_process`] has the protocol.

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

/// The process exits when this is dropped. It is not killed, because it may have containers to thaw.
#[derive(Debug)]
pub(super) struct VolumeProcess {
    child: Child,
    control: UnixStream,
    received: Vec<u8>,
}

fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (own, other) = std::os::unix::net::UnixStream::pair()?;
    own.set_nonblocking(true)?;
    Ok((UnixStream::from_std(own)?, other.into()))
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
    /// Also returns the socket for bulk data.
    pub(super) async fn start(job: &v1::VolumeJob) -> Result<(Self, UnixStream), String> {
        let start = async {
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
            Ok::<_, io::Error>((
                Self {
                    child,
                    control,
                    received: Vec::new(),
                },
                data,
            ))
        };
        start.await.map_err(|error| {
            format!("the volume process cannot start: {error}; check the host's memory and limits")
        })
    }

    /// Cancel-safe.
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

    pub(super) async fn stop(mut self) {
        drop(self.control);
        if tokio::time::timeout(STOP_TIMEOUT, self.child.wait())
            .await
            .is_err()
        {
            let _ = self.child.kill().await;
        }
    }

    /// The next status shows whether the process still runs.
    pub(super) async fn release(&mut self, freezers: Vec<String>) {
        let release = v1::VolumeJobRelease {
            freezers,
            may_remove: false,
        };
        let _ = self.control.write_all(&frame(&release)).await;
    }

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
    let last = async {
        loop {
            let status = process.status().await;
            if is_final(&status) {
                return status;
            }
        }
    };
    let (status, _read) = tokio::join!(last, read);
    (status, output)
}
