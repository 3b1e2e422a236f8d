//! Backup format: everything that a cluster needs to continue elsewhere, which is its state and its
//! cluster key.
//!
//! ```text
//! magic (8) | format (4) | body | SHA-256 of all before it (32)
//! ```
//!
//! The body is MessagePack with field names. The leader writes it after a read index, in chunks.
//! The daemon that restores the backup reads it. A backup is secret, because whoever has it can
//! create nodes. The command line encrypts it, because the passphrase is only known there.

use std::io::{self, Write};

use muster_ca::{ClusterKey, SealError};
use muster_core::state::{State, snapshot::SnapshotError};
use muster_types::time::Timestamp;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use tokio::sync::mpsc;

/// Version of the format. It is incremented when the previous version of muster could misread a
/// backup.
pub const FORMAT: u32 = 1;

const MAGIC: [u8; 8] = *b"MSTRBKUP";
const HEADER_BYTES: usize = 12;
/// Maximum size of one message of the stream.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("this is no backup of a cluster; name the file that `muster backup` wrote")]
    NoBackup,
    #[error(
        "the backup has format {0} and this muster reads {FORMAT}; restore it with the version \
         that wrote it, or a newer one"
    )]
    Format(u32),
    #[error("the backup is damaged or cut short; take another copy of it")]
    Damaged,
    #[error("the state in the backup is inconsistent ({0}); use another backup")]
    State(#[from] SnapshotError),
    #[error("the backup's cluster key cannot be used ({0}); use another backup")]
    Key(#[from] SealError),
}

/// Contents of a backup.
#[derive(Debug)]
pub struct Backup {
    pub state: State,
    pub cluster_key: ClusterKey,
    pub made_at: Timestamp,
}

pub fn write(
    out: impl Write,
    state: &State,
    cluster_key: &ClusterKey,
    made_at: Timestamp,
) -> io::Result<()> {
    let mut out = HashingWriter {
        out,
        sum: Context::new(&SHA256),
    };
    out.write_all(&MAGIC)?;
    out.write_all(&FORMAT.to_be_bytes())?;
    // A key that is only offered must not reach a store that still has its former password.
    let key_bytes = cluster_key.bytes_with(&state.keys().later);
    muster_codec::encode_backup(&mut out, state, &key_bytes, made_at).map_err(io::Error::other)?;
    let HashingWriter { mut out, sum } = out;
    out.write_all(sum.finish().as_ref())?;
    out.flush()
}

pub fn read(bytes: &[u8]) -> Result<Backup, BackupError> {
    let rest = bytes.strip_prefix(&MAGIC).ok_or(BackupError::NoBackup)?;
    let format = u32::from_be_bytes(*rest.first_chunk().ok_or(BackupError::Damaged)?);
    // Every format begins with this header so that an unknown format is recognised.
    if format != FORMAT {
        return Err(BackupError::Format(format));
    }
    let end = bytes
        .len()
        .checked_sub(SHA256_OUTPUT_LEN)
        .filter(|end| *end >= HEADER_BYTES);
    let (summed, sum) = bytes.split_at(end.ok_or(BackupError::Damaged)?);
    if ring::digest::digest(&SHA256, summed).as_ref() != sum {
        return Err(BackupError::Damaged);
    }
    let body =
        muster_codec::decode_backup(&summed[HEADER_BYTES..]).map_err(|_| BackupError::Damaged)?;
    let cluster_key = ClusterKey::from_bytes(&body.cluster_key)?;
    Ok(Backup {
        state: body.state.into_state()?,
        cluster_key,
        made_at: body.made_at,
    })
}

/// Hashes the bytes that are written through it.
struct HashingWriter<W> {
    out: W,
    sum: Context,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Splits written bytes into chunks for a stream. Writing blocks while the reader is slow, and
/// fails once the reader is gone.
#[derive(Debug)]
pub struct ChunkWriter {
    out: mpsc::Sender<io::Result<Vec<u8>>>,
    piece: Vec<u8>,
}

impl ChunkWriter {
    pub fn new(out: mpsc::Sender<io::Result<Vec<u8>>>) -> Self {
        Self {
            out,
            piece: Vec::with_capacity(CHUNK_BYTES_MAX),
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES_MAX - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == CHUNK_BYTES_MAX {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(CHUNK_BYTES_MAX));
        self.out
            .blocking_send(Ok(piece))
            .map_err(|_gone| io::ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use muster_core::{
        apply::apply,
        command::{Command, CommandEntry},
        state::LogPosition,
    };
    use muster_types::{
        cluster::ClusterSpec,
        id::{ClusterId, NodeId, ServiceId},
        node::{NodeSpec, Role},
        service::ServiceSpec,
        version::Term,
    };

    use super::*;

    fn written() -> (ClusterKey, Vec<u8>) {
        let key = ClusterKey::generate().unwrap();
        let mut bytes = Vec::new();
        write(
            &mut bytes,
            &State::default(),
            &key,
            Timestamp::from_millis(7),
        )
        .unwrap();
        (key, bytes)
    }

    #[test]
    fn a_backup_is_read_as_it_was_written() {
        let (key, bytes) = written();
        let backup = read(&bytes).unwrap();
        assert_eq!(backup.state, State::default());
        assert_eq!(
            (backup.cluster_key.bytes(), backup.made_at),
            (key.bytes(), Timestamp::from_millis(7))
        );
    }

    #[test]
    fn damage_anywhere_is_noticed() {
        let (_, bytes) = written();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged).is_err(), "byte {at}");
            assert!(read(&bytes[..at]).is_err(), "cut at {at}");
        }
        assert!(matches!(
            read(&[bytes.as_slice(), b"x"].concat()),
            Err(BackupError::Damaged)
        ));
        assert!(matches!(read(b"another file"), Err(BackupError::NoBackup)));
        let mut newer = bytes;
        newer[11] = 9;
        assert!(matches!(read(&newer), Err(BackupError::Format(9))));
    }

    #[test]
    fn chunks_have_a_maximum_size_and_lose_no_bytes() {
        let (sender, mut receiver) = mpsc::channel(16);
        let mut pieces = ChunkWriter::new(sender);
        let whole: Vec<u8> = (0..CHUNK_BYTES_MAX * 2 + 5)
            .map(|at| (at % 251) as u8)
            .collect();
        pieces.write_all(&whole[..3]).unwrap();
        pieces.write_all(&whole[3..]).unwrap();
        pieces.flush().unwrap();
        drop(pieces);
        let mut received = Vec::new();
        while let Some(piece) = receiver.blocking_recv() {
            let piece = piece.unwrap();
            assert!(piece.len() <= CHUNK_BYTES_MAX);
            received.extend(piece);
        }
        assert!(received == whole);
        let (sender, receiver) = mpsc::channel(1);
        drop(receiver);
        assert!(ChunkWriter::new(sender).write_all(&whole).is_err());
    }

    /// The checksum is computed after the mutation, so it reaches the decoder that snapshots use too.
    #[test]
    fn fuzz_backups() {
        let commands = [
            Command::CreateCluster {
                id: ClusterId::from_bits(1),
                spec: ClusterSpec::default(),
                node_id: NodeId::from_bits(1),
                node: NodeSpec {
                    role: Role::Manager,
                    ..NodeSpec::default()
                },
                address: "10.0.0.1:7377".to_owned(),
                trust: muster_fixtures::initial_trust(),
            },
            Command::CreateService {
                id: ServiceId::from_bits(2),
                spec: Box::new(ServiceSpec::new("web", "web:1")),
            },
        ];
        let mut state = State::default();
        for (command, index) in commands.into_iter().zip(1..) {
            let at = LogPosition {
                term: Term(1),
                index,
            };
            let _ = apply(
                &mut state,
                at,
                &CommandEntry::new(Timestamp::EPOCH, None, command),
            );
        }
        let key = ClusterKey::from_bytes(&[7; 32]).unwrap();
        let mut sample = Vec::new();
        write(&mut sample, &state, &key, Timestamp::EPOCH).unwrap();
        sample.truncate(sample.len() - SHA256_OUTPUT_LEN);
        muster_fuzz::bytes(&[sample], |input| {
            let mut file = input.to_vec();
            file.extend_from_slice(ring::digest::digest(&SHA256, input).as_ref());
            read(&file).is_ok_and(|backup| backup.state.services().next().is_some())
        });
    }
}
