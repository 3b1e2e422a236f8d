//! The encoding of everything that managers store or send through Raft: MessagePack with field names.
//!
//! Serde's code for commands and for the state is large. It is compiled once for each type of serializer or
//! deserializer, in the crate that first uses it. Two rules keep it to one copy:
//!
//! - Only [`encode_into`] and [`decode`] call `rmp_serde`, with one type of writer and one type of reader.
//! - Each large type has functions here that are not generic, so its code is compiled in this crate.
//!
//! The generic functions are for small types, and for openraft's entries and messages around the commands. Those reuse
//! this crate's code for the commands, because crates share their instantiations at the optimization levels 0, 1, `s`
//! and `z`. This crate and `muster-raft` must therefore not get level 2 or 3.

use std::io::{self, Write};

use muster_core::{
    action::Action,
    command::{BeginDeployment, Command, CommandEntry},
    state::{ReleasePart, State, snapshot::Snapshot},
};
use muster_types::{assignment::TaskReport, time::Timestamp};
pub use rmp_serde::{decode::Error as DecodeError, encode::Error as EncodeError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub fn encode_into<T: Serialize + ?Sized>(
    out: &mut dyn Write,
    value: &T,
) -> Result<(), EncodeError> {
    rmp_serde::encode::write_named(out, value)
}

pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value)?;
    Ok(bytes)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes)
}

/// Returns the encoded size of a value. A value that cannot be encoded counts as too large for any limit.
pub fn encoded_len<T: Serialize + ?Sized>(value: &T) -> usize {
    let mut counter = ByteCounter(0);
    match encode_into(&mut counter, value) {
        Ok(()) => counter.0,
        Err(_) => usize::MAX,
    }
}

struct ByteCounter(usize);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes the commands of a batch.
#[inline(never)]
pub fn encode_commands(commands: &[CommandEntry]) -> Result<Vec<u8>, EncodeError> {
    encode(commands)
}

/// Decodes the commands of a batch.
#[inline(never)]
pub fn decode_commands(bytes: &[u8]) -> Result<Vec<CommandEntry>, DecodeError> {
    decode(bytes)
}

/// Writes the state as a snapshot holds it. The state's digest is the hash of these bytes.
#[inline(never)]
pub fn encode_state(out: &mut dyn Write, state: &State) -> Result<(), EncodeError> {
    encode_into(out, &Snapshot::of(state))
}

/// Decodes the result of [`encode_state`].
#[inline(never)]
pub fn decode_snapshot(bytes: &[u8]) -> Result<Snapshot, DecodeError> {
    decode(bytes)
}

/// The body of a backup, as it is written.
#[derive(Serialize)]
struct BackupBodyRef<'a> {
    made_at: Timestamp,
    muster_version: &'a str,
    cluster_key: &'a [u8],
    state: Snapshot,
}

/// The body of a backup, as it is read.
#[derive(Deserialize)]
pub struct BackupBody {
    pub made_at: Timestamp,
    pub cluster_key: Vec<u8>,
    pub state: Snapshot,
}

/// Leaves out the cluster key.
impl std::fmt::Debug for BackupBody {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("BackupBody")
            .field("made_at", &self.made_at)
            .finish_non_exhaustive()
    }
}

/// Writes the body of a backup.
#[inline(never)]
pub fn encode_backup(
    out: &mut dyn Write,
    state: &State,
    cluster_key: &[u8],
    made_at: Timestamp,
) -> Result<(), EncodeError> {
    let body = BackupBodyRef {
        made_at,
        muster_version: env!("CARGO_PKG_VERSION"),
        cluster_key,
        state: Snapshot::of(state),
    };
    encode_into(out, &body)
}

/// Decodes the result of [`encode_backup`].
#[inline(never)]
pub fn decode_backup(bytes: &[u8]) -> Result<BackupBody, DecodeError> {
    decode(bytes)
}

/// Returns the [`encoded_len`] of a command.
#[inline(never)]
#[must_use]
pub fn command_len(command: &Command) -> usize {
    encoded_len(command)
}

/// Returns the [`encoded_len`] of an action.
#[inline(never)]
#[must_use]
pub fn action_len(action: &Action) -> usize {
    encoded_len(action)
}

/// Returns the [`encoded_len`] of a node's reports.
#[inline(never)]
#[must_use]
pub fn reports_len(reports: &[TaskReport]) -> usize {
    encoded_len(reports)
}

/// Returns the [`encoded_len`] of the start of a deployment.
#[inline(never)]
#[must_use]
pub fn deployment_len(deployment: &BeginDeployment) -> usize {
    encoded_len(deployment)
}

/// Returns the [`encoded_len`] of a part of a release.
#[inline(never)]
#[must_use]
pub fn release_part_len(release_part: &ReleasePart) -> usize {
    encoded_len(release_part)
}
