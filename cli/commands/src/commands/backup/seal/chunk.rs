//! Writes and reads the chunks that follow the header of a sealed file.
//!
//! Each chunk consists of one byte that says whether more chunks follow, a big-endian length of four bytes, and the
//! encrypted content with its authentication tag. Every chunk but the last has [`CHUNK_BYTES`] of content. A file
//! always has a last chunk, and nothing may follow it.

use std::io::{self, Read, Write};

use ring::{
    aead::{self, Aad, CHACHA20_POLY1305, NONCE_LEN, Nonce},
    rand::{SecureRandom, SystemRandom},
};

use super::{
    OpenError,
    header::{HEADER_LEN, Header},
    key::Secret,
};

/// Length of the content of every chunk except the last.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// Length of the position byte and the length field before the encrypted content.
const CHUNK_PREFIX_LEN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkPosition {
    MoreFollow,
    Last,
}

impl ChunkPosition {
    fn byte(self) -> u8 {
        match self {
            ChunkPosition::MoreFollow => 0,
            ChunkPosition::Last => 1,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        [Self::MoreFollow, Self::Last]
            .into_iter()
            .find(|position| position.byte() == byte)
    }
}

/// Returns a nonce that is unique within the file. The key is unique to the file, so a counter is
/// enough.
fn nonce(number: u64, position: ChunkPosition) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    bytes[NONCE_LEN - 1] = position.byte();
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts the content piece by piece and writes the sealed file.
pub(in crate::commands::backup) struct Sealer<W> {
    writer: W,
    key: aead::LessSafeKey,
    /// The associated data of each chunk, which binds the chunk to this file's header.
    header_digest: [u8; 32],
    /// The number of the next chunk, counted from zero.
    chunk_number: u64,
    /// Content that is not sealed yet. It is at most one chunk.
    buffer: Vec<u8>,
}

impl<W: Write> Sealer<W> {
    pub(in crate::commands::backup) fn new(secret: &Secret, mut writer: W) -> io::Result<Self> {
        let mut salt = [0; 16];
        SystemRandom::new()
            .fill(&mut salt)
            .map_err(|_| io::Error::other("the system gives no random bytes"))?;
        let header = Header::new(secret.kind(), salt);
        let keys = secret.derive_keys(&header);
        header.write(&keys.proof_key, &mut writer)?;
        Ok(Self {
            writer,
            key: keys.encryption_key,
            header_digest: header.digest(),
            chunk_number: 0,
            buffer: Vec::new(),
        })
    }

    pub(in crate::commands::backup) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            // Keep a full chunk back until more content arrives, because it may be the last.
            if self.buffer.len() == CHUNK_BYTES {
                self.seal(ChunkPosition::MoreFollow)?;
            }
            let count = bytes.len().min(CHUNK_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Writes the last chunk. A file without it counts as truncated.
    pub(in crate::commands::backup) fn finish(mut self) -> io::Result<W> {
        self.seal(ChunkPosition::Last)?;
        Ok(self.writer)
    }

    /// Encrypts the buffer as one chunk, and writes it.
    fn seal(&mut self, position: ChunkPosition) -> io::Result<()> {
        let mut chunk = std::mem::take(&mut self.buffer);
        let nonce = nonce(self.chunk_number, position);
        self.key
            .seal_in_place_append_tag(nonce, Aad::from(self.header_digest), &mut chunk)
            .map_err(|_| io::Error::other("a chunk cannot be sealed"))?;
        let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
        self.writer.write_all(&[position.byte()])?;
        self.writer.write_all(&length.to_be_bytes())?;
        self.writer.write_all(&chunk)?;
        self.chunk_number += 1;
        chunk.clear();
        self.buffer = chunk;
        Ok(())
    }
}

/// Decrypts a sealed file piece by piece. The file is known to be complete only after the last
/// piece.
pub(in crate::commands::backup) struct Opener<R> {
    reader: R,
    key: aead::LessSafeKey,
    /// The associated data of each chunk, which binds the chunk to this file's header.
    header_digest: [u8; 32],
    /// The number of the next chunk, counted from zero.
    chunk_number: u64,
    /// Offset in the file, in bytes.
    offset: u64,
    is_finished: bool,
}

impl<R: Read> Opener<R> {
    /// Expects `reader` to be positioned after the header.
    pub(in crate::commands::backup) fn new(
        secret: &Secret,
        header: &Header,
        reader: R,
    ) -> Result<Self, OpenError> {
        let keys = secret.verified_keys(header)?;
        Ok(Self {
            reader,
            key: keys.encryption_key,
            header_digest: header.digest(),
            chunk_number: 0,
            offset: HEADER_LEN as u64,
            is_finished: false,
        })
    }

    /// Returns the next piece, or `None` after the last one.
    pub(in crate::commands::backup) fn next(&mut self) -> Result<Option<Vec<u8>>, OpenError> {
        if self.is_finished {
            return Ok(None);
        }
        let chunk_offset = self.offset;
        let damaged = || OpenError::Damaged(chunk_offset);
        let mut prefix = [0; CHUNK_PREFIX_LEN];
        self.read_exact(&mut prefix)?;
        let [position, length @ ..] = prefix;
        let position = ChunkPosition::from_byte(position).ok_or_else(damaged)?;
        let length = u32::from_be_bytes(length) as usize;
        let length_max = CHUNK_BYTES + CHACHA20_POLY1305.tag_len();
        let is_valid_length = match position {
            ChunkPosition::MoreFollow => length == length_max,
            ChunkPosition::Last => (CHACHA20_POLY1305.tag_len()..=length_max).contains(&length),
        };
        if !is_valid_length {
            return Err(damaged());
        }
        let mut chunk = vec![0; length];
        self.read_exact(&mut chunk)?;
        let nonce = nonce(self.chunk_number, position);
        let content_length = self
            .key
            .open_in_place(nonce, Aad::from(self.header_digest), &mut chunk)
            .map_err(|_| damaged())?
            .len();
        chunk.truncate(content_length);
        self.chunk_number += 1;
        if position == ChunkPosition::Last {
            self.is_finished = true;
            self.check_end_of_file()?;
        }
        Ok(Some(chunk))
    }

    /// Fills the buffer, and counts the bytes in `offset`, so an error can say where the file ends.
    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), OpenError> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.reader.read(&mut buffer[filled..]) {
                Ok(0) => return Err(OpenError::Truncated(self.offset)),
                Ok(count) => {
                    filled += count;
                    self.offset += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn check_end_of_file(&mut self) -> Result<(), OpenError> {
        match self.read_exact(&mut [0]) {
            Err(OpenError::Truncated(_)) => Ok(()),
            Ok(()) => Err(OpenError::Damaged(self.offset - 1)),
            Err(error) => Err(error),
        }
    }
}
