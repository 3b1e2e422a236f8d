//! The URL of a backup store, and the credentials for S3.

use std::fmt;

use crate::parse::{self, EnvEntry};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreLocation {
    Directory(String),
    S3 {
        /// Scheme, host and port.
        endpoint: String,
        bucket: String,
        /// Empty, or with a slash at its end.
        prefix: String,
    },
}

/// Maximum length of a URL. S3 limits a whole key to 1,024 bytes.
const URL_BYTES_MAX: usize = 512;

/// Beginnings of a URL, restic's among them, and the scheme of each.
const S3_FORMS: [(&str, &str); 7] = [
    ("s3+http://", "http"),
    ("s3:http://", "http"),
    ("s3://http://", "http"),
    ("s3:https://", "https"),
    ("s3://https://", "https"),
    ("s3://", "https"),
    ("s3:", "https"),
];

impl StoreLocation {
    /// Parses the URL of a store. The error does not repeat the URL, which may have a password in it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let reject = |problem: &str| {
            format!(
                "the store's URL {problem}; write s3://HOST/BUCKET/PREFIX, \
                 s3+http://HOST/BUCKET/PREFIX or an absolute path"
            )
        };
        if text.len() > URL_BYTES_MAX || text.contains(char::is_control) {
            return Err(reject("is too long or has a control character"));
        }
        let path = text
            .strip_prefix("file://")
            .unwrap_or(text)
            .trim_end_matches('/');
        if path.starts_with('/') {
            return Ok(Self::Directory(path.to_owned()));
        }
        let form = S3_FORMS
            .iter()
            .find_map(|(start, scheme)| Some((scheme, text.strip_prefix(start)?)));
        let (scheme, rest) = form.ok_or_else(|| reject("has an unknown form"))?;
        if rest.contains('@') {
            return Err(
                "the store's URL has credentials in it; put them into a secret, and name it with \
                 --credentials"
                    .to_owned(),
            );
        }
        let parts: Vec<&str> = rest.split('/').filter(|part| !part.is_empty()).collect();
        let is_plain = |part: &&str| {
            !matches!(*part, "." | "..")
                && part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c))
        };
        match parts.as_slice() {
            _ if !parts.iter().all(is_plain) => {
                Err(reject("has other characters than letters, digits and -_."))
            }
            [host, bucket, prefix @ ..] => Ok(Self::S3 {
                endpoint: format!("{scheme}://{host}"),
                bucket: (*bucket).to_owned(),
                prefix: prefix.iter().flat_map(|part| [*part, "/"]).collect(),
            }),
            _ => Err(reject("needs a host and a bucket")),
        }
    }

    /// Returns the value of restic's `--repo` for a repository of this store.
    #[must_use]
    pub fn for_restic(&self, repository: &str) -> String {
        match self {
            Self::Directory(path) => format!("{path}/{repository}"),
            Self::S3 {
                endpoint,
                bucket,
                prefix,
            } => format!("s3:{endpoint}/{bucket}/{prefix}{repository}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct S3Credentials {
    pub key_id: String,
    pub secret_key: String,
    pub session_token: Option<String>,
    pub region: Option<String>,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("S3Credentials(..)")
    }
}

impl S3Credentials {
    pub const VARIABLES: [&str; 5] = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_REGION",
        "AWS_DEFAULT_REGION",
    ];

    /// Reads [`Self::VARIABLES`] from an env file. Errors do not show the content of the file.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        const NEXT_STEP: &str =
            "give the two lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…";
        let invalid_line = |line: usize| {
            format!(
                "line {line} of the credentials for S3 is not KEY=value in UTF-8, without quotes \
                 or spaces; {NEXT_STEP}"
            )
        };
        let file = parse::env_file(bytes).map_err(|error| invalid_line(error.line))?;
        let mut values = Self::VARIABLES.map(|_| None);
        for (entry, &line) in file.entries.iter().zip(&file.lines) {
            let EnvEntry::Given(variable) = entry else {
                return Err(invalid_line(line));
            };
            let (name, value) = variable.split_once('=').unwrap_or_default();
            let Some(index) = Self::VARIABLES
                .iter()
                .position(|supported| *supported == name)
            else {
                continue;
            };
            // An env file keeps quotes and comments in a value. No key or region has them.
            let value = value.trim();
            if value.starts_with(['"', '\'']) || value.contains(char::is_whitespace) {
                return Err(invalid_line(line));
            }
            if !value.is_empty() {
                values[index].get_or_insert_with(|| value.to_owned());
            }
        }
        let [
            Some(key_id),
            Some(secret_key),
            session_token,
            region,
            default_region,
        ] = values
        else {
            return Err(format!(
                "the credentials for S3 are incomplete; {NEXT_STEP}"
            ));
        };
        Ok(Self {
            key_id,
            secret_key,
            session_token,
            region: region.or(default_region),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn urls_become_those_of_restic() {
        for (url, repository) in [
            (
                "s3://s3.example.com/bucket/a/b/",
                "s3:https://s3.example.com/bucket/a/b/cluster",
            ),
            (
                "s3+http://10.0.0.1:9000/bucket",
                "s3:http://10.0.0.1:9000/bucket/cluster",
            ),
            ("file:///mnt/backups/", "/mnt/backups/cluster"),
        ] {
            assert_eq!(
                StoreLocation::parse(url).unwrap().for_restic("cluster"),
                repository
            );
        }
        for wrong in [
            "",
            "/",
            "backups",
            "s3://bucket",
            "s3://key:hunter2@host/bucket",
            "s3://host/../b",
            "ftp://a/b",
        ] {
            assert!(!StoreLocation::parse(wrong).unwrap_err().contains("hunter2"));
        }
    }

    #[test]
    fn credentials_are_an_env_file() {
        let plain =
            S3Credentials::parse(b"AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b/c=").unwrap();
        assert_eq!(plain.secret_key, "b/c=");
        let saved =
            "\u{feff}# prod\r\nexport AWS_ACCESS_KEY_ID=a \r\nAWS_SECRET_ACCESS_KEY=b/c=\r\n";
        assert_eq!(S3Credentials::parse(saved.as_bytes()).unwrap(), plain);
    }

    #[test]
    fn other_formats_are_rejected_without_showing_a_key() {
        for (text, expected) in [
            ("hunter2", "line 1 "),
            ("key hunter2", "line 1 "),
            ("[default]\naws_access_key_id = hunter2\n", "line 2 "),
            ("[default]\nAWS_ACCESS_KEY_ID=hunter2\n", "line 1 "),
            (
                "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY='hunter2'",
                "line 2 ",
            ),
            ("AWS_ACCESS_KEY_ID=hunter2 # prod", "line 1 "),
            ("AWS_ACCESS_KEY_ID=hunter2", "incomplete"),
        ] {
            let error = S3Credentials::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn the_url_for_restic_names_the_same_store(text in "(s3://|s3\\+http://|/)[a-c/.é@]{0,12}") {
            if let Ok(location) = StoreLocation::parse(&text) {
                prop_assert_eq!(StoreLocation::parse(&location.for_restic("")), Ok(location));
            }
        }
    }
}
