//! Settings of backups.
//!
//! A volume's policy is a set of labels of a service that mounts it. A change of labels replaces no container,
//! is part of a stack's revision, and passes through Docker's API.

mod location;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

pub use self::location::{S3Credentials, StoreLocation};
use crate::{
    mount::plain_path,
    parse::{self, ParseError, QuotedInput},
    schedule::{self, Schedule},
};

/// Start of the labels `muster.backup.VOLUME.KEY`.
pub const LABEL_PREFIX: &str = "muster.backup.";
pub const LABEL_KEYS: [&str; 8] = [
    "store",
    "schedule",
    "time_zone",
    "method",
    "command",
    "keep",
    "verify_schedule",
    "verify_command",
];

/// Label of the container in which a backup is verified. Such a container has no network.
pub const VERIFICATION_LABEL: &str = "muster.verification";

/// Directory of a store that has the repository of the cluster's state.
pub const STATE_REPOSITORY: &str = "cluster";

/// In the owner of a backup, separates the id of its volume or cluster from the incarnation of a restored cluster.
pub const RESTORED: char = '@';

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    pub store: String,
    pub schedule: Option<Schedule>,
    pub method: BackupMethod,
    pub keep: Retention,
    /// An operation has no copy of it.
    #[serde(default, skip)]
    pub verification: VerificationPolicy,
}

/// When a backup is restored for a trial, and what checks it then.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerificationPolicy {
    pub schedule: Option<Schedule>,
    /// Empty if the health check is enough.
    pub command: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupMethod {
    /// The files of one moment, for which the containers are frozen.
    #[default]
    Snapshot,
    /// The files of one moment, for which the tasks stop.
    Stop,
    /// The output of a command in a task.
    Command(Vec<String>),
    /// The files as they are read.
    Live,
}

/// The number of backups to keep for each of [`Retention::PERIODS`]. Without any, all are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention(pub BTreeMap<String, u32>);

/// Returns the name of a label. `volume` is the source of the mount, with its placeholders.
#[must_use]
pub fn label(volume: &str, key: &str) -> String {
    format!(
        "{LABEL_PREFIX}{}.{key}",
        plain_path(volume).replace(' ', "")
    )
}

impl BackupPolicy {
    /// Returns `None` if the labels have no setting for the volume.
    pub fn from_labels(
        labels: &BTreeMap<String, String>,
        volume: &str,
    ) -> Result<Option<Self>, String> {
        let values = LABEL_KEYS.map(|key| labels.get(&label(volume, key)).map(String::as_str));
        if values.iter().all(Option::is_none) {
            return Ok(None);
        }
        let [
            store,
            cron,
            zone,
            method,
            command,
            keep,
            verify_cron,
            verify_command,
        ] = values;
        if zone.is_some() && cron.or(verify_cron).is_none() {
            return Err("a time zone needs a schedule; add one, or remove time_zone".to_owned());
        }
        let schedule = |cron: Option<&str>| {
            let zone = zone.unwrap_or(schedule::TIME_ZONE_DEFAULT);
            cron.map(|cron| Schedule::new(cron, zone))
                .transpose()
                .map_err(|error| error.to_string())
        };
        let verification = VerificationPolicy {
            schedule: schedule(verify_cron)?,
            command: verify_command
                .map(VerificationPolicy::parse_command)
                .transpose()?
                .unwrap_or_default(),
        };
        let store = store.filter(|store| !store.is_empty());
        Ok(Some(Self {
            store: store
                .ok_or("it names no store; add one that `muster backup-store ls` lists")?
                .to_owned(),
            schedule: schedule(cron)?,
            verification,
            method: BackupMethod::parse(method, command)?,
            keep: keep
                .map(Retention::parse)
                .transpose()
                .map_err(|error| error.to_string())?
                .unwrap_or_default(),
        }))
    }
}

/// A command is a JSON array of arguments, or else a line for `/bin/sh`. Returns `None` if it is empty.
fn arguments(command: &str) -> Option<Vec<String>> {
    let command = command.trim();
    let argv: Vec<String> = serde_json::from_str(command)
        .unwrap_or_else(|_| ["/bin/sh", "-c", command].map(str::to_owned).into());
    (!command.is_empty() && !argv.is_empty()).then_some(argv)
}

impl VerificationPolicy {
    pub fn parse_command(command: &str) -> Result<Vec<String>, String> {
        arguments(command).ok_or_else(|| {
            "the command of the verification is empty; write one, or leave it out".to_owned()
        })
    }
}

impl BackupPolicy {
    /// Returns whether volumes with these policies are backed up at the same moments.
    #[must_use]
    pub fn is_in_step_with(&self, other: &Self) -> bool {
        (&self.store, &self.schedule, &self.method)
            == (&other.store, &other.schedule, &other.method)
    }
}

impl BackupMethod {
    /// Returns whether a backup has the files of one moment.
    #[must_use]
    pub fn has_moment(&self) -> bool {
        matches!(self, Self::Snapshot | Self::Stop)
    }

    /// A command implies its method.
    pub fn parse(method: Option<&str>, command: Option<&str>) -> Result<Self, String> {
        match (method, command) {
            (None | Some("snapshot"), None) => Ok(Self::Snapshot),
            (Some("stop"), None) => Ok(Self::Stop),
            (Some("live"), None) => Ok(Self::Live),
            (None | Some("command"), command) => arguments(command.unwrap_or_default())
                .map(Self::Command)
                .ok_or_else(|| {
                    "the method command needs a command; add one, like pg_dump -U postgres"
                        .to_owned()
                }),
            (Some(method @ ("snapshot" | "stop" | "live")), Some(_)) => Err(format!(
                "the method {method} runs no command; remove the method or the command"
            )),
            (Some(other), _) => Err(format!(
                "{} is not a method; write snapshot, stop, command or live",
                QuotedInput(other)
            )),
        }
    }

    /// Returns the command that runs these arguments without a shell.
    #[must_use]
    pub fn command_of(argv: &[String]) -> String {
        serde_json::Value::from(argv).to_string()
    }

    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Stop => "stop",
            Self::Command(_) => "command",
            Self::Live => "live",
        }
    }
}

impl Retention {
    pub const PERIODS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
    /// Maximum count for one period. Each backup reads the list of all earlier ones.
    pub const COUNT_MAX: u32 = 10_000;

    /// Parses `daily=7,weekly=4`, or `all`.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let reject = |wrong: &str| {
            let periods = Self::PERIODS.join(", ");
            ParseError::new(
                "retention",
                text,
                wrong,
                format!("write counts for {periods}, like daily=7,weekly=4"),
            )
        };
        let mut counts = BTreeMap::new();
        if text == "all" {
            return Ok(Self(counts));
        }
        for part in text.split(',') {
            let (period, count) = part
                .split_once('=')
                .ok_or_else(|| reject("it has a period without a count"))?;
            if !Self::PERIODS.contains(&period.trim()) {
                return Err(reject("it has an unknown period"));
            }
            let count = parse::whole(count.trim(), 0..=Self::COUNT_MAX)?;
            if counts.insert(period.trim().to_owned(), count).is_some() {
                return Err(reject("it has a period twice"));
            }
        }
        if counts.values().all(|count| *count == 0) {
            return Err(reject("it keeps nothing"));
        }
        Ok(Self(counts))
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |period: &str| Some(format!("{period}={}", self.0.get(period)?));
        let parts: Vec<String> = Self::PERIODS.into_iter().filter_map(part).collect();
        if parts.is_empty() {
            out.write_str("all")
        } else {
            out.write_str(&parts.join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn policy(settings: &[(&str, &str)]) -> Result<Option<BackupPolicy>, String> {
        let labels = settings
            .iter()
            .map(|(key, value)| (label("db", key), (*value).to_owned()));
        BackupPolicy::from_labels(&labels.collect(), "db")
    }

    #[test]
    fn a_command_is_an_array_or_a_line_for_the_shell() {
        for (command, argv) in [
            (r#"["a", "b c"]"#, vec!["a", "b c"]),
            ("[ -f a ]", vec!["/bin/sh", "-c", "[ -f a ]"]),
        ] {
            let method = policy(&[("store", "s"), ("command", command)])
                .unwrap()
                .unwrap()
                .method;
            assert_eq!(
                method,
                BackupMethod::Command(argv.into_iter().map(str::to_owned).collect())
            );
        }
    }

    #[test]
    fn incomplete_settings_are_rejected() {
        assert_eq!(policy(&[]), Ok(None));
        assert!(policy(&[("schedule", "@daily")]).is_err());
        for wrong in [
            ("method", "command"),
            ("method", "zfs"),
            ("command", "[]"),
            ("keep", "daily=0"),
            ("keep", "7"),
            ("time_zone", "UTC"),
        ] {
            assert!(policy(&[("store", "s"), wrong]).is_err(), "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn a_retention_reads_back(text in "((last|daily|x)=?[0-9]{0,6},?){0,3}") {
            if let Ok(keep) = Retention::parse(&text) {
                prop_assert_eq!(Retention::parse(&keep.to_string()), Ok(keep));
            }
        }
    }
}
