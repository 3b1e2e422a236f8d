//! The key that only managers hold. It encrypts the CA's key, secrets and configs inside the
//! replicated state, and the secrets of join tokens are derived from it.
//!
//! A rotation adds a key. The former ones still decrypt, and the state says which one encrypts.
//!
//! Each use has its own derived key, so one use reveals nothing about another. Deliberately
//! does not know where the key is stored.

use std::{
    fmt,
    sync::{Arc, RwLock},
};

use muster_proto::join_token::JoinSecret;
use muster_types::{id::TokenId, lock::RwLockExt, trust::KeyId};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};

const KEY_BYTES: usize = 32;
/// First byte of a ciphertext of the cluster's first key.
const SEALED_FORMAT: u8 = 1;

/// All clones share their keys.
#[derive(Clone)]
pub struct ClusterKey(Arc<RwLock<Keyring>>);

struct Keyring {
    first: SecretKey,
    later: Vec<SecretKey>,
    current: Option<KeyId>,
}

#[derive(Clone, Copy)]
struct SecretKey([u8; KEY_BYTES]);

/// Omits the key.
impl fmt::Debug for ClusterKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ClusterKey(..)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("this host gave no random bytes; start its daemon again")]
    NoRandomness,
    #[error(
        "the encrypted data has format {0}, which this version does not know; run the version that wrote it"
    )]
    Format(u8),
    #[error(
        "the encrypted data is damaged, or was encrypted with another cluster key; restore the key file of this \
         cluster's managers from a copy"
    )]
    Unopened,
    #[error("the cluster key has {0} bytes instead of {KEY_BYTES}; restore its file from a copy")]
    KeyLength(usize),
}

impl ClusterKey {
    pub fn generate() -> Result<Self, SealError> {
        Self::from_bytes(&random::<KEY_BYTES>()?)
    }

    /// Restores the result of [`Self::bytes`]. The first key encrypts.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SealError> {
        let ([first, later @ ..], []) = bytes.as_chunks::<KEY_BYTES>() else {
            return Err(SealError::KeyLength(bytes.len()));
        };
        Ok(Self(Arc::new(RwLock::new(Keyring {
            first: SecretKey(*first),
            later: later.iter().copied().map(SecretKey).collect(),
            current: None,
        }))))
    }

    /// Returns all keys. Secret.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        self.bytes_with(&self.later_ids())
    }

    /// Returns the first key and these later ones. Secret.
    pub fn bytes_with(&self, ids: &[KeyId]) -> Vec<u8> {
        let ring = self.0.read_locked();
        let later = ring.later.iter().filter(|key| ids.contains(&key.id()));
        [&ring.first]
            .into_iter()
            .chain(later)
            .flat_map(|key| key.0)
            .collect()
    }

    #[must_use]
    pub fn later_ids(&self) -> Vec<KeyId> {
        self.0
            .read_locked()
            .later
            .iter()
            .map(SecretKey::id)
            .collect()
    }

    /// Adds a new key, which does not encrypt yet.
    pub fn add_new(&self) -> Result<KeyId, SealError> {
        let key = SecretKey(random()?);
        self.0.write_locked().later.push(key);
        Ok(key.id())
    }

    /// Adds the later keys that only `other` has.
    pub fn merge(&self, other: &Self) {
        let mut added = other.0.read_locked().later.clone();
        let mut ring = self.0.write_locked();
        added.retain(|key| ring.later.iter().all(|own| own.id() != key.id()));
        ring.later.extend(added);
    }

    pub fn encrypt_with(&self, id: Option<KeyId>) {
        self.0.write_locked().current = id;
    }

    fn find(&self, id: Option<KeyId>) -> Result<SecretKey, SealError> {
        let ring = self.0.read_locked();
        let key = id.map_or(Some(&ring.first), |id| {
            ring.later.iter().rfind(|key| key.id() == id)
        });
        key.copied().ok_or(SealError::Unopened)
    }

    /// Encrypts `plaintext`. `about` is authenticated as associated data. `open` needs the same
    /// value.
    pub fn seal(&self, plaintext: &[u8], about: &[u8]) -> Result<Vec<u8>, SealError> {
        // Random nonces of 96 bits. A cluster encrypts a few values a day at most, far fewer than it
        // would take for nonces to repeat.
        let nonce: [u8; NONCE_LEN] = random()?;
        let id = self.0.read_locked().current;
        let mut sealed = plaintext.to_vec();
        self.find(id)?
            .sealing_key()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(about),
                &mut sealed,
            )
            .map_err(|_| SealError::Unopened)?;
        Ok([&header(id), nonce.as_slice(), &sealed].concat())
    }

    pub fn open(&self, sealed: &[u8], about: &[u8]) -> Result<Vec<u8>, SealError> {
        let format = *sealed.first().ok_or(SealError::Unopened)?;
        let id = KeyId::of_sealed(sealed);
        if ![SEALED_FORMAT, KeyId::SEALED_FORMAT].contains(&format) {
            return Err(SealError::Format(format));
        }
        let (nonce, rest) = sealed
            .strip_prefix(header(id).as_slice())
            .and_then(<[u8]>::split_first_chunk::<NONCE_LEN>)
            .ok_or(SealError::Unopened)?;
        let mut buffer = rest.to_vec();
        let opened = self
            .find(id)?
            .sealing_key()
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(about),
                &mut buffer,
            )
            .map_err(|_| SealError::Unopened)?;
        Ok(opened.to_vec())
    }

    /// Returns the secret of the join token with this id. Every manager derives the same secret,
    /// and none stores it.
    #[must_use]
    pub fn join_secret(&self, token: TokenId) -> JoinSecret {
        JoinSecret::from_bytes(self.tag(b"muster join tokens, 1", &token.bits().to_be_bytes()))
    }

    /// Returns a MAC under the current key. A manager that lacks this key cannot admit a node or encrypt either.
    pub fn tag<const N: usize>(&self, purpose: &[u8], message: &[u8]) -> [u8; N] {
        let Keyring { first, current, .. } = *self.0.read_locked();
        self.find(current).unwrap_or(first).tag(purpose, message)
    }

    /// Identifies a secret to those who have this key.
    pub fn fingerprint(&self, id: Option<KeyId>, secret: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(
            self.find(id)
                .ok()?
                .tag(b"muster fingerprint, 1", secret.trim_ascii()),
        ))
    }
}

fn header(id: Option<KeyId>) -> Vec<u8> {
    id.map_or(vec![SEALED_FORMAT], |id| {
        [&[KeyId::SEALED_FORMAT][..], &id.0.to_be_bytes()].concat()
    })
}

fn prefix<const N: usize>(tag: hmac::Tag) -> [u8; N] {
    *tag.as_ref()
        .first_chunk()
        .expect("HMAC-SHA-256 has 32 bytes")
}

impl SecretKey {
    fn tag<const N: usize>(&self, purpose: &[u8], message: &[u8]) -> [u8; N] {
        prefix(hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, self.derived(purpose).as_ref()),
            message,
        ))
    }

    fn id(&self) -> KeyId {
        KeyId(u64::from_be_bytes(prefix(
            self.derived(b"muster key id, 1"),
        )))
    }

    fn derived(&self, purpose: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose)
    }

    fn sealing_key(&self) -> LessSafeKey {
        let key = self.derived(b"muster sealing, 1");
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("the tag has the key's 32 bytes"),
        )
    }
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], SealError> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| SealError::NoRandomness)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_opens_only_with_the_same_key_and_purpose() {
        let key = ClusterKey::generate().unwrap();
        let other = ClusterKey::generate().unwrap();
        let sealed = key.seal(b"the CA's key", b"ca").unwrap();
        assert_eq!(key.open(&sealed, b"ca").unwrap(), b"the CA's key");
        assert_eq!(
            ClusterKey::from_bytes(&key.bytes())
                .unwrap()
                .open(&sealed, b"ca")
                .unwrap(),
            b"the CA's key"
        );
        assert_eq!(key.open(&sealed, b"token"), Err(SealError::Unopened));
        assert_eq!(other.open(&sealed, b"ca"), Err(SealError::Unopened));
        assert_ne!(
            key.seal(b"the CA's key", b"ca").unwrap(),
            sealed,
            "nothing reveals that the same was sealed twice"
        );
    }

    #[test]
    fn a_former_key_opens_only_what_it_has_encrypted() {
        let key = ClusterKey::generate().unwrap();
        let stolen = ClusterKey::from_bytes(&key.bytes()).unwrap();
        let token = TokenId::from_bits(1);
        let id = key.add_new().unwrap();
        let before = key.seal(b"before", b"").unwrap();
        assert_eq!(key.bytes_with(&[]), stolen.bytes());
        key.encrypt_with(Some(id));
        let after = key.seal(b"after", b"").unwrap();
        assert_eq!(
            [&before, &after].map(|sealed| KeyId::of_sealed(sealed)),
            [None, Some(id)]
        );
        assert_eq!(key.open(&before, b"").unwrap(), b"before");
        assert_eq!(stolen.open(&after, b""), Err(SealError::Unopened));
        assert_ne!(stolen.join_secret(token), key.join_secret(token));
        assert!((0..after.len()).all(|end| key.open(&after[..end], b"").is_err()));
        for _ in 0..2 {
            stolen.merge(&key);
        }
        assert_eq!(stolen.bytes(), key.bytes());
        assert_eq!(stolen.open(&after, b"").unwrap(), b"after");
    }

    #[test]
    fn damage_anywhere_is_noticed() {
        let key = ClusterKey::generate().unwrap();
        let sealed = key.seal(b"plain", b"").unwrap();
        for at in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert!(key.open(&damaged, b"").is_err(), "byte {at}");
            assert!(key.open(&sealed[..at], b"").is_err(), "cut at {at}");
        }
    }

    #[test]
    fn a_tokens_secret_is_the_same_wherever_it_is_made() {
        let key = ClusterKey::generate().unwrap();
        let one = TokenId::from_bits(1);
        assert_eq!(
            key.join_secret(one),
            ClusterKey::from_bytes(&key.bytes())
                .unwrap()
                .join_secret(one)
        );
        assert_ne!(key.join_secret(one), key.join_secret(TokenId::from_bits(2)));
        assert_ne!(
            key.join_secret(one),
            ClusterKey::generate().unwrap().join_secret(one)
        );
    }

    #[test]
    fn a_key_of_another_length_is_rejected() {
        assert_eq!(
            ClusterKey::from_bytes(&[0; 31]).unwrap_err(),
            SealError::KeyLength(31)
        );
    }
}
