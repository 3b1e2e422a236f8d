//! Writes and reads the header of a sealed file.
//!
//! The header has three parts. The *parameters* are the magic bytes, the format, and the inputs of the key derivation.
//! The *proof* is an HMAC of the parameters, with a key that is derived from the secret. The *checksum* covers the
//! parameters and the proof, and needs no secret.
//!
//! A wrong checksum therefore means that the file is damaged, and a wrong proof means that the secret is wrong.

use std::io::{self, Read, Write};

use ring::{digest, hmac};

use super::OpenError;

const MAGIC: &[u8; 14] = b"muster-backup\n";
pub(super) const FORMAT: u16 = 1;
const SALT_LEN: usize = 16;
const PROOF_LEN: usize = 32;
const CHECKSUM_LEN: usize = 8;
/// Length of the parameters: the magic bytes, the format, the kind of secret, the number of rounds, and the salt.
const PARAMETERS_LEN: usize = MAGIC.len() + 2 + 1 + 4 + SALT_LEN;
pub(super) const HEADER_LEN: usize = PARAMETERS_LEN + PROOF_LEN + CHECKSUM_LEN;
/// Number of rounds that OWASP recommends for PBKDF2-HMAC-SHA256 (2023). They take about a quarter
/// of a second. Tests use fewer, because nobody attacks their files.
const ROUNDS: u32 = if cfg!(test) { 1_000 } else { 600_000 };
/// Maximum number of rounds in a valid header. A damaged header with more would keep the reader
/// busy for minutes.
const ROUNDS_MAX: u32 = 100_000_000;

/// Kind of secret that the key is derived from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands::backup) enum SecretKind {
    Passphrase,
    KeyFile,
}

impl SecretKind {
    fn byte(self) -> u8 {
        match self {
            SecretKind::Passphrase => 1,
            SecretKind::KeyFile => 2,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        [SecretKind::Passphrase, SecretKind::KeyFile]
            .into_iter()
            .find(|kind| kind.byte() == byte)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands::backup) struct Header {
    pub(in crate::commands::backup) kind: SecretKind,
    pub(super) rounds: u32,
    pub(super) salt: [u8; SALT_LEN],
    /// Proof from the file. `None` in a header that was not read from a file.
    proof: Option<[u8; PROOF_LEN]>,
}

impl Header {
    /// Creates the header of a new file.
    pub(super) fn new(kind: SecretKind, salt: [u8; SALT_LEN]) -> Self {
        let rounds = match kind {
            SecretKind::Passphrase => ROUNDS,
            SecretKind::KeyFile => 0,
        };
        Self {
            kind,
            rounds,
            salt,
            proof: None,
        }
    }

    fn parameters(&self) -> [u8; PARAMETERS_LEN] {
        let mut bytes = [0; PARAMETERS_LEN];
        let parts: [&[u8]; 5] = [
            MAGIC,
            &FORMAT.to_be_bytes(),
            &[self.kind.byte()],
            &self.rounds.to_be_bytes(),
            &self.salt,
        ];
        bytes.copy_from_slice(&parts.concat());
        bytes
    }

    /// Returns the digest that every chunk is bound to.
    pub(super) fn digest(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest::digest(&digest::SHA256, &self.parameters()).as_ref());
        bytes
    }

    pub(super) fn write(&self, proof_key: &hmac::Key, writer: &mut impl Write) -> io::Result<()> {
        let mut bytes = self.parameters().to_vec();
        bytes.extend_from_slice(hmac::sign(proof_key, &self.parameters()).as_ref());
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        writer.write_all(&bytes)
    }

    /// Reads the header from the start of a file.
    pub(in crate::commands::backup) fn read(reader: &mut impl Read) -> Result<Self, OpenError> {
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        reader.take(HEADER_LEN as u64).read_to_end(&mut bytes)?;
        let Some(rest) = bytes.strip_prefix(MAGIC) else {
            // A file that contains only the beginning of the magic bytes is a truncated backup.
            let is_truncated = !bytes.is_empty() && MAGIC.starts_with(&bytes);
            return Err(if is_truncated {
                OpenError::Truncated(bytes.len() as u64)
            } else {
                OpenError::NoBackup
            });
        };
        if let Some(format) = rest.first_chunk().map(|bytes| u16::from_be_bytes(*bytes))
            && format != FORMAT
        {
            return Err(OpenError::Format { format });
        }
        if bytes.len() < HEADER_LEN {
            return Err(OpenError::Truncated(bytes.len() as u64));
        }
        let damaged = || OpenError::Damaged(0);
        let (covered_bytes, stored_checksum) = bytes
            .split_last_chunk::<CHECKSUM_LEN>()
            .ok_or_else(damaged)?;
        if checksum(covered_bytes) != *stored_checksum {
            return Err(damaged());
        }
        let (_format, rest) = rest.split_first_chunk::<2>().ok_or_else(damaged)?;
        let (&kind, rest) = rest.split_first().ok_or_else(damaged)?;
        let (rounds, rest) = rest.split_first_chunk::<4>().ok_or_else(damaged)?;
        let (salt, rest) = rest.split_first_chunk::<SALT_LEN>().ok_or_else(damaged)?;
        let (proof, _) = rest.split_first_chunk::<PROOF_LEN>().ok_or_else(damaged)?;
        let rounds = u32::from_be_bytes(*rounds);
        if rounds > ROUNDS_MAX {
            return Err(damaged());
        }
        Ok(Self {
            kind: SecretKind::from_byte(kind).ok_or_else(damaged)?,
            rounds,
            salt: *salt,
            proof: Some(*proof),
        })
    }

    /// Returns true if this key was derived from the secret that the file was sealed with.
    pub(super) fn has_valid_proof(&self, proof_key: &hmac::Key) -> bool {
        self.proof
            .is_some_and(|proof| hmac::verify(proof_key, &self.parameters(), &proof).is_ok())
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_LEN] {
    let mut sum = [0; CHECKSUM_LEN];
    sum.copy_from_slice(&digest::digest(&digest::SHA256, bytes).as_ref()[..CHECKSUM_LEN]);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_sealed_headers() {
        let mut sample = Header::new(SecretKind::Passphrase, [7; SALT_LEN])
            .parameters()
            .to_vec();
        sample.extend([9; PROOF_LEN]);
        muster_fuzz::bytes(&[sample], |input| {
            let file = [input, &checksum(input)[..]].concat();
            let Ok(header) = Header::read(&mut file.as_slice()) else {
                return false;
            };
            assert!(header.rounds <= ROUNDS_MAX && file.starts_with(&header.parameters()));
            true
        });
    }
}
