//! The string that `muster token create` prints: `MSA-1-<certificate digest>-<id>-<secret>`.
//!
//! With the digest, the client verifies a manager before it sends the rest, the [`Bearer`].

use std::{fmt, str::FromStr};

use muster_types::{id::TokenId, trust::Digest};
use subtle::ConstantTimeEq;

use crate::{base36, digest::digest_of};

const PREFIX: &str = "MSA-1-";
/// Digits of 256 bits in base 36.
const DIGITS: usize = 50;
/// Offered in the handshake by a client that has another manager to try. A manager without a leader then declines.
pub const ALPN_NEEDS_LEADER: &[u8] = b"muster-needs-leader";

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AccessSecret(pub [u8; 32]);

/// The value of the header `authorization`, of a login code, and of a session's cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bearer {
    pub id: TokenId,
    pub secret: AccessSecret,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrintedToken {
    pub certificate: Digest,
    pub bearer: Bearer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the token is incomplete or mistyped; copy the whole line that `muster token create` printed, from {PREFIX} on"
)]
pub struct MalformedToken;

/// Returns the protocol name with which a client requests the certificate that its token pins.
#[must_use]
pub fn alpn_of(certificate: Digest) -> Vec<u8> {
    format!("muster-{certificate}").into_bytes()
}

impl AccessSecret {
    #[must_use]
    pub fn hash(&self) -> Digest {
        digest_of(&self.0)
    }

    #[must_use]
    pub fn has_hash(&self, hash: &Digest) -> bool {
        self.hash().0.ct_eq(&hash.0).into()
    }
}

impl fmt::Debug for AccessSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("AccessSecret(..)")
    }
}

impl fmt::Display for Bearer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}-{}",
            self.id,
            base36::encode(&self.secret.0, DIGITS)
        )
    }
}

impl fmt::Display for PrintedToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{PREFIX}{}-{}",
            base36::encode(&self.certificate.0, DIGITS),
            self.bearer
        )
    }
}

fn bits(text: &str) -> Result<[u8; 32], MalformedToken> {
    Some(text)
        .filter(|text| text.len() == DIGITS)
        .and_then(base36::decode)
        .ok_or(MalformedToken)
}

/// Splits the secret of a session in two. A browser sends its cookies to every port of a host, so the cookie has only
/// the masked secret. The mask is in the page's storage, which belongs to one port.
#[derive(Clone, Copy, Debug)]
pub struct SessionMask(pub AccessSecret);

impl SessionMask {
    /// Masks a bearer, or unmasks it.
    #[must_use]
    pub fn apply(self, mut bearer: Bearer) -> Bearer {
        for (byte, mask) in bearer.secret.0.iter_mut().zip(self.0.0) {
            *byte ^= mask;
        }
        bearer
    }
}

impl fmt::Display for SessionMask {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&base36::encode(&self.0.0, DIGITS))
    }
}

impl FromStr for SessionMask {
    type Err = MalformedToken;

    fn from_str(text: &str) -> Result<Self, MalformedToken> {
        Ok(Self(AccessSecret(bits(text)?)))
    }
}

impl FromStr for Bearer {
    type Err = MalformedToken;

    fn from_str(text: &str) -> Result<Self, MalformedToken> {
        let (id, secret) = text.split_once('-').ok_or(MalformedToken)?;
        Ok(Self {
            id: id.parse().map_err(|_| MalformedToken)?,
            secret: AccessSecret(bits(secret)?),
        })
    }
}

impl FromStr for PrintedToken {
    type Err = MalformedToken;

    fn from_str(text: &str) -> Result<Self, MalformedToken> {
        let rest = text.trim().strip_prefix(PREFIX);
        let (certificate, bearer) = rest
            .and_then(|rest| rest.split_once('-'))
            .ok_or(MalformedToken)?;
        Ok(Self {
            certificate: Digest(bits(certificate)?),
            bearer: bearer.parse()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_token_is_read_back_and_a_damaged_one_is_not(
            digest: [u8; 32], id: u128, secret: [u8; 32], at in 0..133_usize, other in "\\PC{0,3}"
        ) {
            let bearer = Bearer { id: TokenId::from_bits(id), secret: AccessSecret(secret) };
            let token = PrintedToken { certificate: Digest(digest), bearer };
            let mut text = token.to_string();
            prop_assert_eq!(format!(" {text}\r\n").parse(), Ok(token));
            text.replace_range(at..=at, &other);
            prop_assert_eq!(text.parse() == Ok(token), text.trim() == token.to_string());
        }
    }
}
