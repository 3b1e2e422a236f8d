//! The key that unlocks a manager after a start of its daemon: `MSTKEY-1-<key><checksum>`.
//!
//! The length is fixed and the last characters are a checksum, so a truncated or mistyped key can be
//! distinguished from a wrong one. Pure.

use std::{fmt, str::FromStr};

use super::{base36, digest::of_parts};

const PREFIX: &str = "MSTKEY-1-";
const KEY_BYTES: usize = 32;
/// 36^50 > 2^256 > 36^49.
const KEY_TEXT_LEN: usize = 50;
/// 20 bits. One typing error in a million goes unnoticed here, and the manager then rejects the key.
const CHECKSUM_TEXT_LEN: usize = 4;

#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey([u8; KEY_BYTES]);

/// Omits the key.
impl fmt::Debug for UnlockKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("UnlockKey(..)")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    #[error(
        "this is no unlock key: a key begins with {PREFIX}; print it with `muster unlock-key` on another manager"
    )]
    NoKey,
    #[error(
        "the unlock key is cut short or mistyped; copy the whole key that `muster unlock-key` prints"
    )]
    Mistyped,
}

impl UnlockKey {
    #[must_use]
    pub const fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the key itself. Secret.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    fn checksum(&self) -> String {
        let digest = of_parts(&[b"muster unlock key, 1\0", &self.0]).0;
        base36::encode(&[digest[0] & 0x0f, digest[1], digest[2]], CHECKSUM_TEXT_LEN)
    }
}

/// Shows the key. Secret.
impl fmt::Display for UnlockKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = base36::encode(&self.0, KEY_TEXT_LEN);
        write!(out, "{PREFIX}{key}{}", self.checksum())
    }
}

impl FromStr for UnlockKey {
    type Err = InvalidKey;
    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(InvalidKey::NoKey)?;
        let (key, checksum) = rest
            .split_at_checked(KEY_TEXT_LEN)
            .ok_or(InvalidKey::Mistyped)?;
        base36::decode(key)
            .map(Self)
            .filter(|key| key.checksum() == checksum)
            .ok_or(InvalidKey::Mistyped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_shown_and_every_typing_error_is_noticed() {
        let key = UnlockKey([7; KEY_BYTES]);
        let text = key.to_string();
        assert_eq!(format!(" {text}\r\n").parse(), Ok(key));
        for at in PREFIX.len()..text.len() {
            let mut typed = text.clone().into_bytes();
            typed[at] = if typed[at] == b'a' { b'b' } else { b'a' };
            let typed = String::from_utf8(typed).unwrap();
            assert_eq!(
                typed.parse::<UnlockKey>(),
                Err(InvalidKey::Mistyped),
                "{at}"
            );
            assert!(text[..at].parse::<UnlockKey>().is_err(), "cut at {at}");
        }
        assert_eq!(
            format!("{text}a").parse::<UnlockKey>(),
            Err(InvalidKey::Mistyped)
        );
    }

    #[test]
    fn other_secrets_are_recognized() {
        for text in ["", "SWMKEY-1-abc", "MST-1-abc", "mstkey-1-a", "MSTKEY-1-é"] {
            let rejected = text.parse::<UnlockKey>().unwrap_err();
            let is_key = text.starts_with(PREFIX);
            assert_eq!(rejected == InvalidKey::Mistyped, is_key, "{text}");
        }
    }
}
