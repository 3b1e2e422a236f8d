//! Derives the keys of a file from a secret.

use std::{fmt, num::NonZeroU32};

use ring::{aead, hkdf, hmac, pbkdf2};

use super::{
    OpenError,
    header::{Header, SecretKind},
};

const KEYS_LEN: usize = 64;
const PURPOSE: &[&[u8]] = &[b"muster backup, 1"];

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
    pub(super) sealing: aead::LessSafeKey,
    /// Proves that the secret is right without decrypting the content.
    pub(super) prover: hmac::Key,
}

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

    pub(super) fn keys(&self, header: &Header) -> FileKeys {
        let mut bytes = [0; KEYS_LEN];
        match self {
            Secret::Passphrase(text) => {
                let rounds = NonZeroU32::new(header.rounds).unwrap_or(NonZeroU32::MIN);
                pbkdf2::derive(
                    pbkdf2::PBKDF2_HMAC_SHA256,
                    rounds,
                    &header.salt,
                    text.as_bytes(),
                    &mut bytes,
                );
            }
            Secret::KeyFile(content) => {
                let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &header.salt).extract(content);
                let filled = extracted
                    .expand(PURPOSE, KeyLength)
                    .and_then(|expanded| expanded.fill(&mut bytes));
                filled.expect("64 bytes are within what HKDF-SHA256 gives");
            }
        }
        let (sealing, proving) = bytes.split_at(KEYS_LEN / 2);
        let sealing = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, sealing)
            .expect("its key is 32 bytes long");
        FileKeys {
            sealing: aead::LessSafeKey::new(sealing),
            prover: hmac::Key::new(hmac::HMAC_SHA256, proving),
        }
    }

    /// Returns the keys for an existing file after a check that the secret is right.
    pub(super) fn keys_of(&self, header: &Header) -> Result<FileKeys, OpenError> {
        match (header.kind, self.kind()) {
            (SecretKind::Passphrase, SecretKind::KeyFile) => {
                return Err(OpenError::WantsPassphrase);
            }
            (SecretKind::KeyFile, SecretKind::Passphrase) => return Err(OpenError::WantsKeyFile),
            (SecretKind::Passphrase, SecretKind::Passphrase)
            | (SecretKind::KeyFile, SecretKind::KeyFile) => {}
        }
        let keys = self.keys(header);
        match (header.is_proven(&keys.prover), header.kind) {
            (true, _) => Ok(keys),
            (false, SecretKind::Passphrase) => Err(OpenError::WrongPassphrase),
            (false, SecretKind::KeyFile) => Err(OpenError::WrongKeyFile),
        }
    }
}
