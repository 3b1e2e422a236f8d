//! Compares a password with a hash of htpasswd.

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use muster_types::route::htpasswd::PasswordHash;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use subtle::ConstantTimeEq;

/// The limit of htpasswd. The time of MD5-crypt grows with the length.
const PASSWORD_BYTES_MAX: usize = 256;
const MD5_ROUNDS: usize = 1_000;
const CRYPT_ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The bytes of the digest that MD5-crypt encodes together.
const MD5_GROUPS: [&[usize]; 6] = [
    &[0, 6, 12],
    &[1, 7, 13],
    &[2, 8, 14],
    &[3, 9, 15],
    &[4, 10, 5],
    &[11],
];

pub(super) fn verify(password: &[u8], hash: &str) -> bool {
    let (actual, expected) =
        match PasswordHash::parse(hash).filter(|_| password.len() <= PASSWORD_BYTES_MAX) {
            None => return false,
            Some(PasswordHash::Bcrypt) => return bcrypt::verify(password, hash).unwrap_or(false),
            Some(PasswordHash::Md5 {
                scheme,
                salt,
                checksum,
            }) => (md5_crypt(password, scheme, salt), checksum),
            Some(PasswordHash::Sha1(checksum)) => (
                BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)),
                checksum,
            ),
        };
    actual.as_bytes().ct_eq(expected.as_bytes()).into()
}

/// The crates with Apache's variant would add second versions of bcrypt and of the hash functions.
fn md5_crypt(password: &[u8], scheme: &str, salt: &str) -> String {
    let salt = salt.as_bytes();
    let mut input = [password, b"$", scheme.as_bytes(), b"$", salt].concat();
    input.extend(
        Md5::digest([password, salt, password].concat())
            .iter()
            .cycle()
            .take(password.len()),
    );
    let length_bits = (0..usize::BITS)
        .map(|bit| password.len() >> bit)
        .take_while(|rest| *rest > 0);
    input.extend(length_bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let sum = (0..MD5_ROUNDS).fold(Md5::digest(input), |sum, round| {
        let except_every = |period, part| {
            if round.is_multiple_of(period) {
                &[][..]
            } else {
                part
            }
        };
        let mut parts = [
            &sum[..],
            except_every(3, salt),
            except_every(7, password),
            password,
        ];
        if round % 2 == 1 {
            parts.swap(0, 3);
        }
        Md5::digest(parts.concat())
    });
    let encode = |group: &[usize]| {
        let bits = group
            .iter()
            .fold(0, |bits, at| bits << 8 | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| char::from(CRYPT_ALPHABET[bits >> (6 * digit) & 63]))
    };
    MD5_GROUPS.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_openssl_match_only_their_password() {
        for (password, hash) in [
            ("secret", "$apr1$ab$jiiV6N7hIIuIoJbc1hxOE/"),
            (
                "a password of more than 32 bytes, with ä",
                "$apr1$12345678$Fd.WnabHOgUaZvPa.qxkL0",
            ),
            ("secret", "$1$abcd$Oy8OD9LGKv7H9yIMreLNV1"),
            ("secret", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="),
        ] {
            assert!(verify(password.as_bytes(), hash), "{hash}");
            for wrong in ["", "Secret", hash] {
                assert!(!verify(wrong.as_bytes(), hash), "{hash}");
            }
        }
    }
}
