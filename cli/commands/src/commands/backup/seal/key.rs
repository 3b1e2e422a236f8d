//! Derives the two keys of a sealed file from a passphrase or a key file, and from the salt in the file's header.
//!
//! One key encrypts the chunks, and the other one signs the header. The derivation is part of the file format: after
//! any change to it, existing backups would no longer open.

use std::{fmt, num::NonZeroU32};

use ring::{aead, hkdf, hmac, pbkdf2};

use super::{
    OpenError,
    header::{Header, SecretKind},
};

/// Length of both keys together.
const KEYS_LEN: usize = 64;
const HKDF_INFO: &[&[u8]] = &[b"muster backup, 1"];

/// The secret that opens a backup.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::commands::backup) enum Secret {
    Passphrase(String),
    KeyFile(Vec<u8>),
}

/// Omits the secret.
impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Secret(..)")
    }
}

/// The keys of one file. They depend on the file's salt.
pub(super) struct FileKeys {
    pub(super) encryption_key: aead::LessSafeKey,
    /// Proves that the secret is right without decrypting the content.
    pub(super) proof_key: hmac::Key,
}

/// Tells HKDF how many bytes to produce.
struct KeyLength;

impl hkdf::KeyType for KeyLength {
    fn len(&self) -> usize {
        KEYS_LEN
    }
}

impl Secret {
    pub(super) fn kind(&self) -> SecretKind {
        match self {
            Secret::Passphrase(_) => SecretKind::Passphrase,
            Secret::KeyFile(_) => SecretKind::KeyFile,
        }
    }

    pub(super) fn derive_keys(&self, header: &Header) -> FileKeys {
        let mut bytes = [0; KEYS_LEN];
        match self {
            Secret::Passphrase(passphrase) => {
                let rounds = NonZeroU32::new(header.rounds).unwrap_or(NonZeroU32::MIN);
                pbkdf2::derive(
                    pbkdf2::PBKDF2_HMAC_SHA256,
                    rounds,
                    &header.salt,
                    passphrase.as_bytes(),
                    &mut bytes,
                );
            }
            Secret::KeyFile(content) => {
                let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &header.salt).extract(content);
                let filled = extracted
                    .expand(HKDF_INFO, KeyLength)
                    .and_then(|expanded| expanded.fill(&mut bytes));
                filled.expect("64 bytes are within what HKDF-SHA256 gives");
            }
        }
        let (encryption_bytes, proof_bytes) = bytes.split_at(KEYS_LEN / 2);
        let encryption_key = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, encryption_bytes)
            .expect("its key is 32 bytes long");
        FileKeys {
            encryption_key: aead::LessSafeKey::new(encryption_key),
            proof_key: hmac::Key::new(hmac::HMAC_SHA256, proof_bytes),
        }
    }

    /// Returns the keys for an existing file after a check that the secret is right.
    pub(super) fn verified_keys(&self, header: &Header) -> Result<FileKeys, OpenError> {
        match (header.kind, self.kind()) {
            (SecretKind::Passphrase, SecretKind::KeyFile) => {
                return Err(OpenError::NeedsPassphrase);
            }
            (SecretKind::KeyFile, SecretKind::Passphrase) => return Err(OpenError::NeedsKeyFile),
            (SecretKind::Passphrase, SecretKind::Passphrase)
            | (SecretKind::KeyFile, SecretKind::KeyFile) => {}
        }
        let keys = self.derive_keys(header);
        if header.has_valid_proof(&keys.proof_key) {
            return Ok(keys);
        }
        match header.kind {
            SecretKind::Passphrase => Err(OpenError::WrongPassphrase),
            SecretKind::KeyFile => Err(OpenError::WrongKeyFile),
        }
    }
}
