//! Encrypts data in restic's format, for the packs and locks that are written without the library.
//!
//! Each message has a random nonce of its own, which precedes the ciphertext.

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce, aead::Aead};
use rustic_core::repofile::MasterKey;

use crate::JobError;

pub(crate) const NONCE_BYTES: usize = 16;

pub(crate) fn cipher(key: &MasterKey) -> Aes256CtrPoly1305Aes {
    Aes256CtrPoly1305Aes::new(Key::from_slice(
        &[&key.encrypt[..], &key.mac.k, &key.mac.r].concat(),
    ))
}

/// Encrypts a file or a blob.
pub(crate) fn seal(cipher: &Aes256CtrPoly1305Aes, plain: &[u8]) -> Result<Vec<u8>, JobError> {
    let nonce: [u8; NONCE_BYTES] = rand::random();
    let sealed = cipher.encrypt(Nonce::from_slice(&nonce), plain);
    let sealed =
        sealed.map_err(|_| JobError::Other("data cannot be encrypted; report this".to_owned()))?;
    Ok([&nonce[..], &sealed].concat())
}
