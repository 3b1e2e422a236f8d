//! The URL of a backup store, and the credentials for S3.

use std::fmt;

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
    /// The error does not repeat the URL, which may have a password in it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let reject = |wrong: &str| {
            format!(
                "the store's URL {wrong}; write s3://HOST/BUCKET/PREFIX, \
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

    /// Reads [`Self::VARIABLES`] from an environment file, a shell script or the first profile with a key in
    /// `~/.aws/credentials`. A further profile is not read, because its keys belong to another account.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = crate::parse::decode(bytes).map_err(|error| {
            format!(
                "the credentials for S3 cannot be read: {}; {}",
                error.wrong, error.to_do
            )
        })?;
        let mut lines = Vec::new();
        let mut has_key = false;
        for line in text.split(['\n', '\r']) {
            let line = line.trim();
            if line.starts_with('[') && has_key {
                break;
            }
            has_key |= line.to_ascii_uppercase().starts_with("AWS_");
            lines.push(line);
        }
        let value = |name: &str| {
            lines.iter().find_map(|line| {
                let (key, value) = line.split_once('=')?;
                let value = value.split(" #").next()?.trim().trim_matches(['"', '\'']);
                let key = key.trim_start_matches("export ").trim();
                (key.eq_ignore_ascii_case(name) && !value.is_empty()).then(|| value.to_owned())
            })
        };
        let [
            Some(key_id),
            Some(secret_key),
            session_token,
            region,
            default_region,
        ] = Self::VARIABLES.map(value)
        else {
            return Err("the credentials for S3 are incomplete; give the two lines \
                        AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…"
                .to_owned());
        };
        Ok(Self {
            key_id,
            secret_key,
            session_token,
            region: region.or(default_region).or_else(|| value("region")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn credentials_come_from_one_profile() {
        let first = "[default]\naws_access_key_id = a\naws_secret_access_key = b\n";
        let second = "[work]\naws_secret_access_key = c\naws_session_token = d\nregion = e\n";
        let credentials = S3Credentials::parse(format!("{first}{second}").as_bytes()).unwrap();
        assert_eq!(credentials.secret_key, "b");
        assert_eq!(credentials.session_token, None);
        assert_eq!(credentials.region, None);
        let after_region = format!("[other]\nregion = x\n{first}");
        assert_eq!(
            S3Credentials::parse(after_region.as_bytes())
                .unwrap()
                .key_id,
            "a"
        );
        let incomplete = format!("[default]\naws_access_key_id = a\n{second}");
        assert!(S3Credentials::parse(incomplete.as_bytes()).is_err());
    }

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
    fn credentials_are_read_as_people_save_them() {
        let plain =
            S3Credentials::parse(b"AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b/c=").unwrap();
        for saved in [
            "\u{feff}export AWS_ACCESS_KEY_ID=\"a\" # prod\r\nexport \
             AWS_SECRET_ACCESS_KEY='b/c='\r\n",
            "[default]\naws_access_key_id = a\naws_secret_access_key = b/c=\n",
        ] {
            assert_eq!(S3Credentials::parse(saved.as_bytes()).unwrap(), plain);
        }
        assert!(S3Credentials::parse(b"hunter2").is_err());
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
