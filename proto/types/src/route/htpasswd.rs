//! Users and their password hashes, as `htpasswd -B` writes them.

use std::collections::BTreeMap;

use super::table::SecretString;
use crate::parse;

/// A check of a higher cost takes seconds.
const COST_MAX: u8 = 14;
const HASH_BYTES: usize = 60;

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
        let (user, hash) = line.split_once(':').filter(|(user, hash)| !user.is_empty() && is_bcrypt(hash)).ok_or_else(|| {
            format!("line {number} is not a user with a bcrypt hash of a cost up to {COST_MAX}; {NEXT_STEP}")
        })?;
        users.insert(user.to_owned(), SecretString(hash.to_owned()));
    }
    if users.is_empty() {
        return Err(format!("it has no user; {NEXT_STEP}"));
    }
    Ok(users)
}

fn is_bcrypt(hash: &str) -> bool {
    hash.len() == HASH_BYTES
        && hash.is_ascii()
        && matches!(hash.split('$').collect::<Vec<_>>()[..], ["", "2a" | "2b" | "2y", cost, _]
            if cost.parse().is_ok_and(|cost: u8| (4..=COST_MAX).contains(&cost)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_windows_is_read_and_other_hashes_are_not() {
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
