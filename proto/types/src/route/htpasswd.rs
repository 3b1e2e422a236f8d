//! Users and their password hashes, as `htpasswd` writes them.

use std::collections::BTreeMap;

use super::table::SecretString;
use crate::parse;

/// A check of a higher cost takes seconds.
const COST_MAX: u8 = 14;
const BCRYPT_BYTES: usize = 60;
const MD5_SALT_BYTES_MAX: usize = 8;
const MD5_BYTES: usize = 22;
const SHA1_BYTES: usize = 28;

/// Returns the hash of each user. The error has no content of the file.
pub fn parse(content: &[u8]) -> Result<BTreeMap<String, SecretString>, String> {
    const NEXT_STEP: &str = "create the lines with `htpasswd -nB USER`";
    let text =
        parse::decode(content).map_err(|_| format!("it is not a file of htpasswd; {NEXT_STEP}"))?;
    let mut users = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (user, hash) = line
            .split_once(':')
            .filter(|(user, hash)| !user.is_empty() && PasswordHash::parse(hash).is_some())
            .ok_or_else(|| {
                format!(
                    "line {number} is not a user with a hash of MD5, SHA-1, or bcrypt up to cost \
                     {COST_MAX}; {NEXT_STEP}"
                )
            })?;
        users.insert(user.to_owned(), SecretString(hash.to_owned()));
    }
    if users.is_empty() {
        return Err(format!("it has no user; {NEXT_STEP}"));
    }
    Ok(users)
}

/// The hashes that Traefik reads. MD5 is the default of `htpasswd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordHash<'a> {
    Bcrypt,
    Md5 {
        scheme: &'a str,
        salt: &'a str,
        checksum: &'a str,
    },
    Sha1(&'a str),
}

impl<'a> PasswordHash<'a> {
    #[must_use]
    pub fn parse(hash: &'a str) -> Option<Self> {
        match hash.split('$').collect::<Vec<_>>()[..] {
            _ if !hash.is_ascii() => None,
            ["", "2a" | "2b" | "2y", cost, _] if hash.len() == BCRYPT_BYTES => (4..=COST_MAX)
                .contains(&cost.parse().ok()?)
                .then_some(Self::Bcrypt),
            ["", scheme @ ("apr1" | "1"), salt, checksum] => (salt.len() <= MD5_SALT_BYTES_MAX
                && checksum.len() == MD5_BYTES)
                .then_some(Self::Md5 {
                    scheme,
                    salt,
                    checksum,
                }),
            _ => hash
                .strip_prefix("{SHA}")
                .filter(|checksum| checksum.len() == SHA1_BYTES)
                .map(Self::Sha1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_windows_is_read_and_invalid_hashes_are_not() {
        let line = format!("admin:$2y$05${}", "a".repeat(53));
        let clean = parse(line.as_bytes()).unwrap();
        assert_eq!(
            parse(format!("\u{feff}# users\r\n{line} \r\n\r\n").as_bytes()),
            Ok(clean)
        );
        for wrong in [
            "",
            "admin:hunter2",
            "admin:$apr1$a$hunter2",
            &line.replace("05", "31"),
        ] {
            assert!(!parse(wrong.as_bytes()).unwrap_err().contains("hunter2"));
        }
    }
}
