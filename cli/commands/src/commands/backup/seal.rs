//! Encrypts a backup into a *sealed* file, and decrypts or rejects such a file.
//!
//! A header describes the key derivation. The chunks that follow are encrypted and authenticated
//! one by one, so a backup of any size needs little memory (the STREAM construction: Hoang,
//! Reyhanitabar, Rogaway, Vizár, 2015). The nonce of a chunk consists of the chunk's number and a
//! flag for the last chunk. All chunks are bound to the header. Chunks can therefore not be
//! removed, reordered, added or copied from another file.
//!
//! The key is derived from a passphrase with PBKDF2-HMAC-SHA256, or from a key file with HKDF. Both
//! use a salt that is unique to the file. A memory-hard function would make guessing more expensive
//! for an attacker. PBKDF2 is part of ring, which is well maintained and already a dependency.
//! Users with higher demands use a key file.
//!
//! [`super::create`] and [`super::restore`] call this module. It knows nothing about files,
//! terminals or the content of a backup.

mod chunk;
mod header;
mod key;
#[cfg(test)]
mod tests;

use std::io;

pub(super) use chunk::{Opener, Sealer};
pub(super) use header::{Header, SecretKind};
pub(super) use key::Secret;

/// Reason why a file was rejected. Each variant is as specific as the file allows.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error("it is not a backup made by `muster backup`; name another file")]
    NoBackup,
    #[error(
        "it is a backup of format {format}, and this muster reads format {}; use the version of muster that made it",
        header::FORMAT
    )]
    Format { format: u16 },
    #[error("it is encrypted with a key file; give that file with --key-file")]
    NeedsKeyFile,
    #[error(
        "it is encrypted with a passphrase; give that with --passphrase-file, MUSTER_PASSPHRASE or at the prompt"
    )]
    NeedsPassphrase,
    #[error("the passphrase is not the one it was encrypted with; try again with the right one")]
    WrongPassphrase,
    #[error("the key file is not the one it was encrypted with; name the right one")]
    WrongKeyFile,
    #[error(
        "it is truncated: only the first {0} bytes are there; copy it again, or use another backup"
    )]
    Truncated(u64),
    #[error("it is damaged near byte {0}; copy it again, or use another backup")]
    Damaged(u64),
    #[error("cannot read it: {0}; {next}", next = next_step(.0))]
    Io(#[from] io::Error),
}

fn next_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            "name the file that `muster backup` wrote"
        }
        io::ErrorKind::IsADirectory => "name a file in that directory",
        io::ErrorKind::PermissionDenied => "run the command as a user who may read it",
        _ => "check the disk it is on",
    }
}
