//! Object ids: 128 random bits, displayed as 25 characters of base 36 like ids in the Docker Engine
//! API.
//!
//! The leader draws the bits, or a seeded source in a simulation. This file only stores, displays
//! and parses them.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Length of an id as text: 36^25 > 2^128 > 36^24.
pub const ID_TEXT_LEN: usize = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id is {ID_TEXT_LEN} characters of 0-9 and a-z")]
pub struct InvalidId;

/// Number of digits that fit into 64 bits. CPUs divide 64-bit numbers many times faster than
/// 128-bit numbers.
const HALF_DIGITS: usize = 12;
const HALF: u128 = 36_u128.pow(12);

/// Passes an id on as a string without allocating.
fn with_base36<T>(bits: u128, take: impl FnOnce(&str) -> T) -> T {
    let mut text = [b'0'; ID_TEXT_LEN];
    let mut rest = bits;
    for digits in text.rchunks_mut(HALF_DIGITS) {
        let mut half = u64::try_from(rest % HALF).expect("a remainder of 36^12 fits");
        rest /= HALF;
        for byte in digits.iter_mut().rev() {
            let digit = u8::try_from(half % 36).expect("a remainder of 36 fits");
            *byte = if digit < 10 {
                b'0' + digit
            } else {
                b'a' + digit - 10
            };
            half /= 36;
        }
    }
    take(std::str::from_utf8(&text).expect("base 36 is ASCII"))
}

fn read_base36(text: &str) -> Result<u128, InvalidId> {
    if text.len() != ID_TEXT_LEN {
        return Err(InvalidId);
    }
    text.bytes().try_fold(0u128, |bits, byte| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'z' => byte - b'a' + 10,
            _ => return Err(InvalidId),
        };
        bits.checked_mul(36)
            .and_then(|b| b.checked_add(u128::from(digit)))
            .ok_or(InvalidId)
    })
}

macro_rules! object_id {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u128);

        impl $name {
            #[must_use]
            pub const fn from_bits(bits: u128) -> Self {
                Self(bits)
            }

            #[must_use]
            pub const fn bits(self) -> u128 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                with_base36(self.0, |text| out.write_str(text))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{}({self})", stringify!($name))
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                read_base36(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                with_base36(self.0, |text| out.serialize_str(text))
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(de::Error::custom)
            }
        }
    )*};
}

object_id! {
    /// Cluster id. `init` draws it. It is part of the containers' labels and of every certificate.
    ClusterId,
    /// Node id. It lasts as long as the node is a member.
    NodeId,
    /// Service id.
    ServiceId,
    /// Join token id. The token's secret is derived from it.
    TokenId,
    /// Id of one request of a user. A request that is repeated with the same id is carried out
    /// once.
    RequestId,
    /// Network id.
    NetworkId,
    /// Id of a stored file, which is a secret or a config.
    FileId,
    /// Id of a pinned volume.
    VolumeId,
    /// Id of an archive that a node has unpacked for a volume.
    UploadId,
    /// Id of a move, a backup or a restore.
    OperationId,
    /// Id of a standby copy.
    StandbyId,
    /// Task id. A task is one attempt to fill one slot on one node.
    TaskId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bits_agree_at_the_ends() {
        for bits in [
            0,
            1,
            35,
            36,
            HALF - 1,
            HALF,
            HALF * HALF - 1,
            HALF * HALF,
            u128::MAX,
        ] {
            let id = TaskId::from_bits(bits);
            assert_eq!(id.to_string().len(), ID_TEXT_LEN);
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn text_order_is_bit_order() {
        assert!(TaskId::from_bits(9).to_string() < TaskId::from_bits(10).to_string());
    }

    #[test]
    fn other_text_is_rejected() {
        for text in [
            "",
            "abc",
            "zzzzzzzzzzzzzzzzzzzzzzzzz",
            "000000000000000000000000A",
        ] {
            assert_eq!(text.parse::<TaskId>(), Err(InvalidId), "{text}");
        }
    }
}
