//! The two sides of a standby copy, which keeps the volumes of a stack on a second node and renews them in rounds.
//!
//! A round has the state of all volumes at one moment. The [`sender`] makes the passes of a move, with smaller
//! blocks. The last pass runs in a freeze and writes to a spool in memory, so the tasks never wait for the network.
//! The [`receiver`] keeps the blocks in side files, and leaves its copy alone until the round is committed.
//! [`storage`] describes the commit.
//!
//! A connection begins with the sender's [`Greeting`]. The receiver responds with its [`manifest`], from which
//! the sender continues. So the sender stores nothing, and either side may be killed at any time. [`Message`]s follow,
//! in the frames of a [move](crate::transfer).
//!
//! The daemon decides when a round begins, which tasks it freezes, and when a copy is promoted.

mod apply;
mod clock;
mod compare;
mod manifest;
mod mirror;
mod receiver;
mod sender;
mod storage;
#[cfg(test)]
mod tests;

use std::{
    error::Error,
    ffi::OsString,
    fmt,
    fs::File,
    io::{self, BufReader, BufWriter, ErrorKind},
    sync::mpsc,
};

use muster_files as files;
use muster_proto::v1;
use serde::{Deserialize, Serialize};

use self::{manifest::Change, sender::RoundSender, storage::CopyStorage};
use crate::{JobError, Result, control::Control};

/// Size of a block. Databases write pages of 4 to 16 KiB all over their files, so larger blocks multiply the traffic.
const BLOCK_BYTES: usize = 16 << 10;
/// Maximum number of hashes in one message. They stand for 64 MiB of a file.
const HASHES_MAX: usize = 4 << 10;
/// Size of the buffers of the socket and of the manifest's files.
const BUFFER_BYTES: usize = 256 << 10;

/// The sender's first message. Both nodes must mean the same copy.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Greeting {
    copy_id: String,
    volumes: Vec<String>,
}

/// A message from the sender. The receiver responds to `Mark`, `Compare` and `Commit`, each time with one byte.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// Fails the connection unless the volume's disk has this much room.
    Reserve {
        volume: usize,
        bytes: u64,
    },
    Change(Box<Change>),
    /// Replaces a block in the file of the last `Change`. The bytes follow the message.
    Write {
        offset: u64,
    },
    /// Turns a block in the file of the last `Change` into a hole.
    Punch {
        offset: u64,
    },
    /// The moment of the next round is later than the response. This dates a round without comparing two clocks.
    Mark,
    /// The response is one if the file in the committed copy has this size and these blocks, and zero if not.
    Compare {
        volume: usize,
        path: OsString,
        size: u64,
        blocks: Vec<(u64, u128)>,
    },
    /// Stores the changes so far, although they are no round. Only a copy without a round accepts this.
    Checkpoint,
    Commit {
        taken_at_ms: u64,
        token: u64,
    },
}

/// A failure that the daemon distinguishes, with its message. It travels inside of an [`io::Error`].
#[derive(Debug)]
enum CopyError {
    /// A directory is absent or unmounted. Nothing is lost if it returns.
    Missing(String),
    /// The standby's files are not as the receiver has left them.
    Damaged(String),
}

impl CopyError {
    fn inside(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for CopyError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Missing(message) | Self::Damaged(message)) = self;
        formatter.write_str(message)
    }
}

impl Error for CopyError {}

impl Greeting {
    fn of(job: &v1::VolumeJob) -> Self {
        Self {
            copy_id: job.id.clone(),
            volumes: job.volumes.clone(),
        }
    }
}

/// Returns the length of the block at this offset in a file of this size, or `None` if no block begins there.
fn block_length(offset: u64, size: u64) -> Option<usize> {
    if offset >= size || !offset.is_multiple_of(BLOCK_BYTES as u64) {
        return None;
    }
    usize::try_from((size - offset).min(BLOCK_BYTES as u64)).ok()
}

/// Carries out the daemon's requests until the connection fails.
pub(crate) fn send(
    job: &v1::VolumeJob,
    control: &Control,
    socket: File,
    requests: &mpsc::Receiver<v1::RoundRequest>,
) -> Result<()> {
    let result = RoundSender::connect(job, control, socket).and_then(|mut sender| {
        for request in requests {
            control.report_round(sender.carry_out(&request)?);
        }
        Ok(())
    });
    result.map_err(|error| job_error(error, control))
}

/// Receives rounds until the connection fails.
pub(crate) fn receive(job: &v1::VolumeJob, control: &Control, socket: &File) -> Result<()> {
    let mut storage = CopyStorage::lock(job).map_err(|error| job_error(error, control))?;
    let mut input = BufReader::with_capacity(BUFFER_BYTES, socket);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, socket);
    let Err(error) = receiver::run(job, control, &mut storage, &mut input, &mut output);
    let error = storage.explain(error);
    if matches!(CopyError::inside(&error), Some(CopyError::Damaged(_))) {
        // If this fails, the next process finds the damage again.
        let _ = storage.give_up();
    } else {
        // The next process would remove them too, but a full disk needs the room now.
        let _ = storage.remove_side_files();
    }
    Err(job_error(error, control))
}

/// Makes the copy equal to its last committed round, and reports that round.
pub(crate) fn replay(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let round = CopyStorage::lock(job)
        .and_then(|mut storage| storage.recover())
        .map_err(|error| job_error(error, control))?
        .ok_or_else(|| {
            JobError::Other("the standby has no complete copy yet; restore a backup".to_owned())
        })?;
    let report = round.report()?;
    control.report(|status| status.round = Some(report));
    Ok(())
}

/// Reports the kind of a failure, and returns its message.
fn job_error(error: io::Error, control: &Control) -> JobError {
    match CopyError::inside(&error) {
        Some(CopyError::Damaged(message)) => return JobError::Damaged(message.clone()),
        Some(CopyError::Missing(_)) => control.report(|status| status.is_data_missing = true),
        None => control.report(|status| status.is_disk_full = files::is_disk_full(&error)),
    }
    if matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
    ) {
        return JobError::Other(
            "the connection to the other node has closed; check that node and the network"
                .to_owned(),
        );
    }
    error.into()
}
