//! Trust in a cluster: its root certificate, its record of each node's certificate, and the join
//! tokens. This module only has values. The manager's `ca` creates and checks certificates.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{id::TokenId, node::Role, time::Timestamp};

/// A SHA-256 digest, displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a digest is 64 characters of 0-9 and a-f")]
pub struct InvalidDigest;

impl fmt::Display for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Digest({self})")
    }
}

impl std::str::FromStr for Digest {
    type Err = InvalidDigest;
    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        let digits = text.as_bytes();
        if digits.len() != 64 {
            return Err(InvalidDigest);
        }
        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
            let digit = |place: usize| match pair[place] {
                found @ b'0'..=b'9' => Ok(found - b'0'),
                found @ b'a'..=b'f' => Ok(found - b'a' + 10),
                _ => Err(InvalidDigest),
            };
            *byte = digit(0)? << 4 | digit(1)?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?
            .parse()
            .map_err(de::Error::custom)
    }
}

/// Identifies a cluster key, and reveals nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId(pub u64);

impl KeyId {
    /// First byte of a ciphertext that continues with the id of its key.
    pub const SEALED_FORMAT: u8 = 2;

    /// Returns the key of a ciphertext. `None` stands for the cluster's first key.
    #[must_use]
    pub fn of_sealed(sealed: &[u8]) -> Option<Self> {
        let id = sealed.strip_prefix(&[Self::SEALED_FORMAT])?.first_chunk()?;
        Some(Self(u64::from_be_bytes(*id)))
    }
}

/// A root certificate of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    pub certificate_pem: String,
    /// Digest of the certificate in DER.
    pub digest: Digest,
}

/// The authority that signs the nodes' certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateAuthority {
    /// Root that signs.
    pub root: Root,
    /// Private key of the root, encrypted with the cluster key. The cluster key is not part of the
    /// state.
    pub sealed_key: Vec<u8>,
    /// Former root. It is trusted until no node has a certificate of it.
    pub previous: Option<Root>,
    /// Certificate in PEM for the current root's key, signed by the previous root. It convinces
    /// peers that do not know the current root yet. Set while there is a previous root.
    pub crossed_pem: Option<String>,
}

impl CertificateAuthority {
    /// Returns a node's certificate, which the current root has signed, together with the
    /// certificate that links it to the previous root.
    #[must_use]
    pub fn chain(&self, certificate_pem: &str) -> String {
        format!(
            "{certificate_pem}{}",
            self.crossed_pem.as_deref().unwrap_or_default()
        )
    }

    /// Returns all trusted roots, newest first.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        std::iter::once(&self.root).chain(&self.previous)
    }
}

/// The certificate that was last issued to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    /// Digest of the node's public key in DER. It identifies a host that repeats its join.
    pub key: Digest,
    /// Root that signed the certificate.
    pub root: Digest,
    pub role: Role,
    pub expires_at: Timestamp,
    /// Root of the certificate that the node presented when it requested this one. An issued
    /// certificate may never have reached the node, but a certificate that it presented certainly
    /// has.
    pub shown: Option<Digest>,
}

/// A join token. Its secret is not stored: managers derive it from the cluster key and the id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: TokenId,
    pub role: Role,
    /// Hash of the secret as written in the token.
    pub hash: Digest,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// Number of joins left. `None` means any number.
    pub uses_left: Option<u32>,
}

impl Token {
    /// Maximum number of hosts that one token may admit. No cluster has more.
    pub const USES_MAX: u32 = 10_000;

    /// Returns whether the token is unlimited in time and in use. `join-token` shows this token
    /// again.
    #[must_use]
    pub fn is_standing(&self) -> bool {
        self.expires_at.is_none() && self.uses_left.is_none()
    }

    #[must_use]
    pub fn is_spent(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now) || self.uses_left == Some(0)
    }
}

pub type Tokens = BTreeMap<TokenId, Token>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_reads_back_and_other_text_does_not() {
        let digest = Digest(std::array::from_fn(|place| {
            u8::try_from(place * 8).expect("below 256")
        }));
        assert_eq!(digest.to_string().parse(), Ok(digest));
        for text in ["", "00", &"0".repeat(63), &"A".repeat(64), &"é".repeat(32)] {
            assert_eq!(text.parse::<Digest>(), Err(InvalidDigest), "{text}");
        }
    }

    #[test]
    fn token_expires_by_time_or_use() {
        let token = Token {
            id: TokenId::from_bits(1),
            role: Role::Worker,
            hash: Digest([0; 32]),
            created_at: Timestamp::EPOCH,
            expires_at: None,
            uses_left: None,
        };
        let at = Timestamp::from_millis;
        assert!(token.is_standing() && !token.is_spent(Timestamp::MAX));
        let timed = Token {
            expires_at: Some(at(5)),
            ..token.clone()
        };
        assert!(!timed.is_standing() && !timed.is_spent(at(4)) && timed.is_spent(at(5)));
        let counted = Token {
            uses_left: Some(1),
            ..token
        };
        assert!(!counted.is_standing() && !counted.is_spent(at(4)));
        assert!(
            Token {
                uses_left: Some(0),
                ..counted
            }
            .is_spent(at(4))
        );
    }
}
