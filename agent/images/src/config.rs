//! Parses the configuration file of an image, which holds the settings for its containers and lists its layers.
//!
//! Builders write missing values in several ways, so `null`, an absent field and an empty value all mean the same. A
//! parsed file has at least one layer, and the digests of its layers are valid SHA-256 digests.

use std::{collections::BTreeMap, time::Duration};

use muster_types::rfc3339::UtcTime;
use serde::{Deserialize, Deserializer};

use crate::{digest, error::ContentError};

/// Maximum number of layers in an image. Docker has the same limit.
const LAYERS_MAX: usize = 127;

/// Settings of an image for its containers. Missing settings are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// User name or id, and optionally a group after a colon.
    pub user: String,
    /// Environment variables, each as `NAME=value`.
    pub env: Vec<String>,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub workdir: String,
    pub stop_signal: Option<String>,
    /// Ports such as `80/tcp`.
    pub exposed_ports: Vec<String>,
    /// Directories of the container that get a volume of their own.
    pub volumes: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub healthcheck: Option<Healthcheck>,
    /// Go's name of the CPU architecture, such as `amd64`.
    pub architecture: String,
    pub os: String,
}

impl Config {
    /// Reads a configuration file.
    ///
    /// # Errors
    /// If it is not that of a container's image.
    pub fn parse(bytes: &[u8]) -> Result<Self, ContentError> {
        ConfigFile::parse(bytes).map(|file| file.config)
    }
}

/// A command that checks whether a container works. Missing values mean the engine's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// `CMD` and arguments, `CMD-SHELL` and a line for the shell, or `NONE`.
    pub test: Vec<String>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub start_period: Option<Duration>,
    pub start_interval: Option<Duration>,
    pub retries: Option<u32>,
}

/// A whole configuration file.
#[derive(Clone, Debug)]
pub(crate) struct ConfigFile {
    pub(crate) config: Config,
    pub(crate) created_ms: Option<u64>,
    /// Digests of the uncompressed layers, base layer first.
    pub(crate) diff_ids: Vec<String>,
}

impl ConfigFile {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ContentError> {
        let file: RawConfigFile = serde_json::from_slice(bytes).map_err(|error| {
            ContentError::Damaged(format!("its configuration cannot be read: {error}"))
        })?;
        let diff_ids = file.rootfs.diff_ids;
        if diff_ids.is_empty() {
            let reason = "it has no layers, so it is not the image of a container";
            return Err(ContentError::Damaged(reason.to_owned()));
        }
        if diff_ids.len() > LAYERS_MAX {
            let count = diff_ids.len();
            let reason = format!("it has {count} layers, and {LAYERS_MAX} are possible");
            return Err(ContentError::Damaged(reason));
        }
        if let Some(id) = diff_ids.iter().find(|id| digest::digits(id).is_none()) {
            let reason = format!("the digest {id:?} of a layer is not a SHA-256 digest");
            return Err(ContentError::Damaged(reason));
        }
        let created = file
            .created
            .and_then(|text| UtcTime::parse(&text)?.unix_millis());
        Ok(Self {
            config: file.config.into_config(file.architecture, file.os),
            created_ms: created,
            diff_ids,
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawConfigFile {
    #[serde(deserialize_with = "or_default")]
    architecture: String,
    #[serde(deserialize_with = "or_default")]
    os: String,
    created: Option<String>,
    #[serde(deserialize_with = "or_default")]
    config: RawSettings,
    #[serde(deserialize_with = "or_default")]
    rootfs: RootFs,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RootFs {
    #[serde(deserialize_with = "or_default")]
    diff_ids: Vec<String>,
}

/// A set in Go's JSON: an object with empty values.
type Set = BTreeMap<String, serde::de::IgnoredAny>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RawSettings {
    #[serde(deserialize_with = "or_default")]
    user: String,
    #[serde(deserialize_with = "or_default")]
    env: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    entrypoint: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    cmd: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    working_dir: String,
    stop_signal: Option<String>,
    #[serde(deserialize_with = "or_default")]
    exposed_ports: Set,
    #[serde(deserialize_with = "or_default")]
    volumes: Set,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
    healthcheck: Option<RawHealthcheck>,
}

impl RawSettings {
    fn into_config(self, architecture: String, os: String) -> Config {
        Config {
            user: self.user,
            env: self.env,
            entrypoint: self.entrypoint,
            cmd: self.cmd,
            workdir: self.working_dir,
            stop_signal: self.stop_signal.filter(|signal| !signal.is_empty()),
            exposed_ports: self.exposed_ports.into_keys().collect(),
            volumes: self.volumes.into_keys().collect(),
            labels: self.labels,
            healthcheck: self.healthcheck.map(RawHealthcheck::into_healthcheck),
            architecture,
            os,
        }
    }
}

/// A health check as the file has it. Durations are in nanoseconds, and values that are not positive count as missing.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RawHealthcheck {
    #[serde(deserialize_with = "or_default")]
    test: Vec<String>,
    interval: Option<i64>,
    timeout: Option<i64>,
    start_period: Option<i64>,
    start_interval: Option<i64>,
    retries: Option<i64>,
}

impl RawHealthcheck {
    fn into_healthcheck(self) -> Healthcheck {
        let retries = self.retries.and_then(|count| u32::try_from(count).ok());
        Healthcheck {
            test: self.test,
            interval: self.interval.and_then(positive_duration),
            timeout: self.timeout.and_then(positive_duration),
            start_period: self.start_period.and_then(positive_duration),
            start_interval: self.start_interval.and_then(positive_duration),
            retries: retries.filter(|count| *count > 0),
        }
    }
}

fn positive_duration(nanoseconds: i64) -> Option<Duration> {
    let nanoseconds = u64::try_from(nanoseconds).ok()?;
    (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds))
}

/// Reads `null`, which Go writes for empty values, as the default.
pub(crate) fn or_default<'de, D, T>(value: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(value)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn layer() -> String {
        digest::of(b"layer")
    }

    #[test]
    fn null_and_missing_fields_are_empty() {
        let bare = json!({"rootfs": {"diff_ids": [layer()]}});
        let nulls = json!({"architecture": null, "os": null, "created": null,
            "config": {"Env": null, "Cmd": null, "Entrypoint": null, "Labels": null, "Volumes": null,
                "ExposedPorts": null, "User": null, "WorkingDir": null, "Healthcheck": null},
            "rootfs": {"type": "layers", "diff_ids": [layer()]}});
        let no_config = json!({"config": null, "rootfs": {"diff_ids": [layer()]}});
        for text in [bare, nulls, no_config] {
            let file = ConfigFile::parse(text.to_string().as_bytes()).expect("an image");
            assert_eq!(file.config, Config::default());
        }
    }

    #[test]
    fn settings_keep_their_meaning() {
        let text = json!({"architecture": "amd64", "os": "linux", "created": "1970-01-01T00:00:01.5Z",
            "config": {"User": "www", "Env": ["A=1"], "Cmd": ["run"], "WorkingDir": "/srv",
                "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/data": {}}, "StopSignal": "",
                "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 5_000_000_000_i64, "Timeout": 0,
                    "Retries": 3}},
            "rootfs": {"diff_ids": [layer()]}});
        let file = ConfigFile::parse(text.to_string().as_bytes()).expect("an image");
        assert_eq!(file.created_ms, Some(1500));
        let config = file.config;
        assert_eq!(config.exposed_ports, ["80/tcp"]);
        assert_eq!(config.volumes, ["/data"]);
        assert_eq!(config.stop_signal, None);
        let health = config.healthcheck.expect("a health check");
        assert_eq!(health.interval, Some(Duration::from_secs(5)));
        assert_eq!((health.timeout, health.retries), (None, Some(3)));
    }

    #[test]
    fn a_configuration_without_usable_layers_is_rejected() {
        let with = |ids: Vec<String>| json!({"rootfs": {"diff_ids": ids}}).to_string();
        for (text, words) in [
            ("[".to_owned(), "cannot be read"),
            ("{}".to_owned(), "no layers"),
            (with(vec!["sha256:../x".to_owned()]), "not a SHA-256 digest"),
            (with(vec![layer(); 128]), "128 layers"),
        ] {
            let error = ConfigFile::parse(text.as_bytes()).expect_err(words);
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn fuzz_configurations() {
        let sample = json!({"created": "2026-01-02T03:04:05.5+01:00", "rootfs": {"diff_ids": [layer()]},
            "config": {"Env": ["A=1"], "Cmd": null, "ExposedPorts": {"80/tcp": {}},
                "Healthcheck": {"Test": ["NONE"], "Interval": 5, "Retries": 3}}});
        muster_fuzz::bytes(&[sample.to_string()], |input| {
            let Ok(file) = ConfigFile::parse(input) else {
                return false;
            };
            assert!(file.diff_ids.iter().all(|id| !id.contains(['/', '.'])));
            let health = file.config.healthcheck.unwrap_or_default();
            assert_ne!(health.interval, Some(Duration::ZERO));
            true
        });
    }
}
