//! Security options of containers.

use super::{ParseError, truth};

pub const NO_NEW_PRIVILEGES: &str = "no-new-privileges";

/// Parses `no-new-privileges`, which may be followed by `=` or `:` and `true`, `false` or `default`.
/// Returns `None` for the cluster's default.
pub fn no_new_privileges(text: &str) -> Result<Option<bool>, ParseError> {
    let invalid = |wrong: &str| {
        let accepted =
            "write no-new-privileges, no-new-privileges=false or no-new-privileges=default";
        ParseError::new("security option", text, wrong, accepted)
    };
    match text.split_once(['=', ':']).unwrap_or((text, "true")) {
        (NO_NEW_PRIVILEGES, "default") => Ok(None),
        (NO_NEW_PRIVILEGES, value) => truth(value.trim())
            .map(Some)
            .map_err(|_| invalid("its value is neither true nor false")),
        _ => Err(invalid("muster has no such option")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_docker_are_read() {
        for (text, expected) in [
            ("no-new-privileges", Some(true)),
            ("no-new-privileges:true", Some(true)),
            ("no-new-privileges=false", Some(false)),
            ("no-new-privileges:False", Some(false)),
            ("no-new-privileges=default", None),
        ] {
            assert_eq!(no_new_privileges(text), Ok(expected), "{text}");
        }
        for text in [
            "",
            "no-new-privileges=",
            "no-new-privileges:maybe",
            "seccomp=unconfined",
        ] {
            assert!(no_new_privileges(text).is_err(), "{text}");
        }
    }
}
