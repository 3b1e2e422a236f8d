//! The backup settings of a volume, and their syntax in labels and requests.
//!
//! The settings are a field of the volume. A service writes them as labels, because a change of labels replaces no
//! container, is part of a stack's revision, and passes through Docker's API.

pub mod group;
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
pub const LABEL_KEYS: [&str; 9] = [
    "store",
    "schedule",
    "time_zone",
    "method",
    "command",
    "keep",
    "verify_schedule",
    "verify_command",
    "restore_command",
];

/// The schedule with which a volume declines the default backups.
pub const NO_SCHEDULE: &str = "none";

/// Label of the container in which a backup is verified. Such a container has no network.
pub const VERIFICATION_LABEL: &str = "muster.verification";

/// Directory of a store that has the repository of the cluster's state.
pub const STATE_REPOSITORY: &str = "cluster";
/// Directory of a store that has the repositories of the volumes.
pub const VOLUMES_DIRECTORY: &str = "volumes";

/// Returns the name of a directory in a store for repositories with new keys. Each attempt has its own `tag`.
#[must_use]
pub fn key_directory(generation: u32, tag: u32) -> String {
    format!("keys-{generation}-{tag:08x}")
}

/// Returns the generation of a [`key_directory`]. The empty name stands for the store itself, which has the first.
#[must_use]
pub fn key_generation(directory: &str) -> Option<u32> {
    if directory.is_empty() {
        return Some(1);
    }
    let (generation, tag) = directory.strip_prefix("keys-")?.split_once('-')?;
    let generation = generation.parse().ok()?;
    let tag = u32::from_str_radix(tag, 16).ok()?;
    (key_directory(generation, tag) == directory).then_some(generation)
}

/// In the owner of a backup, separates the id of its volume or cluster from the incarnation of a restored cluster.
pub const RESTORED: char = '@';

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    pub policy: BackupPolicy,
    pub source: SettingsSource,
    /// Whether the scheduled backups are suspended. Settings from labels are when no service mounts the volume, or when
    /// the service that makes its dumps no longer does. Further runs would only displace the older backups, or fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// An admin's settings, which return when the labels are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Box<Self>>,
}

/// Who has written the backup settings of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsSource {
    /// The service may be gone.
    Labels {
        service: String,
        stack: Option<String>,
    },
    /// An admin, who may have named a service.
    Request { service: Option<String> },
    /// Nobody. It is never stored.
    Default,
}

impl SettingsSource {
    /// Returns the service that runs the commands.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::Labels { service, .. } => Some(service),
            Self::Request { service } => service.as_deref(),
            Self::Default => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    /// Empty if the settings only decline the default backups.
    pub store: String,
    pub schedule: Option<Schedule>,
    pub method: BackupMethod,
    pub keep: Retention,
    /// It is empty in the policy of an operation.
    #[serde(default, skip_serializing_if = "VerificationPolicy::is_empty")]
    pub verification: VerificationPolicy,
    /// Loads a dump from its standard input. It is empty in the policy of an operation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restore_command: Vec<String>,
    /// The schedule is [`NO_SCHEDULE`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declines_default: bool,
    /// The volume gets the default backups, because no schedule of its own is in effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
}

/// When a backup is restored for a trial, and what checks it then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// Returns whether the labels decline the default backups of some volume.
#[must_use]
pub fn decline_default(labels: &BTreeMap<String, String>) -> bool {
    labels.iter().any(|(key, value)| {
        key.starts_with(LABEL_PREFIX) && key.ends_with(".schedule") && value == NO_SCHEDULE
    })
}

/// Returns whether the labels have a `restore_command` for some volume.
#[must_use]
pub fn have_restore_command(labels: &BTreeMap<String, String>) -> bool {
    labels
        .keys()
        .any(|key| key.starts_with(LABEL_PREFIX) && key.ends_with(".restore_command"))
}

impl BackupPolicy {
    /// Parses the command that loads a dump.
    pub fn parse_restore_command(command: &str) -> Result<Vec<String>, String> {
        arguments(command).ok_or_else(|| {
            "the restore command is empty; write one that reads the dump from its standard input".to_owned()
        })
    }

    /// Returns whether the backups are dumps that no command loads.
    #[must_use]
    pub fn lacks_restore_command(&self) -> bool {
        matches!(self.method, BackupMethod::Command(_)) && self.restore_command.is_empty()
    }

    /// Returns `None` if the labels have no setting for the volume.
    pub fn from_labels(
        labels: &BTreeMap<String, String>,
        volume: &str,
    ) -> Result<Option<Self>, String> {
        let values = LABEL_KEYS.map(|key| labels.get(&label(volume, key)).map(String::as_str));
        if values.iter().all(Option::is_none) {
            return Ok(None);
        }
        Self::parse(values).map(Some)
    }

    /// Returns the policy with some values changed. `changes` is in the order of [`LABEL_KEYS`]. `None` keeps a value,
    /// and an empty string resets it to its default.
    pub fn changed(&self, changes: [Option<&str>; 9]) -> Result<Self, String> {
        let [
            store,
            cron,
            zone,
            method,
            command,
            keep,
            verify_cron,
            verify_command,
            restore_command,
        ] = changes;
        let backup_schedule = self.schedule.as_ref();
        let verify_schedule = self.verification.schedule.as_ref();
        let present_cron = match backup_schedule {
            Some(schedule) => Some(schedule.cron.as_str()),
            None if self.declines_default => Some(NO_SCHEDULE),
            None => None,
        };
        let cron = changed_value(cron, present_cron);
        let verify_cron = changed_value(
            verify_cron,
            verify_schedule.map(|schedule| schedule.cron.as_str()),
        );
        // The present time zone is dropped with the last schedule.
        let has_schedule = cron.is_some_and(|cron| cron != NO_SCHEDULE) || verify_cron.is_some();
        let present_zone = match backup_schedule.or(verify_schedule) {
            Some(schedule) if has_schedule => Some(schedule.time_zone.as_str()),
            Some(_) | None => None,
        };
        let mut policy = Self::parse([
            changed_value(store, Some(self.store.as_str())),
            cron,
            changed_value(zone, present_zone),
            changed_value(method, None),
            changed_value(command, None),
            changed_value(keep, None),
            verify_cron,
            changed_value(verify_command, None),
            changed_value(restore_command, None),
        ])?;
        // The remaining values are not stored as strings, so those that stay are copied.
        let has_command = matches!(self.method, BackupMethod::Command(_));
        if method.is_none() && command.is_none_or(|command| command.is_empty() && !has_command) {
            policy.method = self.method.clone();
        }
        if keep.is_none() {
            policy.keep = self.keep.clone();
        }
        if verify_command.is_none() {
            policy
                .verification
                .command
                .clone_from(&self.verification.command);
        }
        if restore_command.is_none() {
            policy.restore_command.clone_from(&self.restore_command);
        }
        Ok(policy)
    }

    /// Parses the values of [`LABEL_KEYS`], in that order.
    fn parse(values: [Option<&str>; 9]) -> Result<Self, String> {
        let [
            store,
            cron,
            zone,
            method,
            command,
            keep,
            verify_cron,
            verify_command,
            restore_command,
        ] = values;
        let declines_default = cron == Some(NO_SCHEDULE);
        let cron = cron.filter(|_| !declines_default);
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
        let store = store.unwrap_or_default();
        if store.is_empty() && (!declines_default || verification.schedule.is_some()) {
            return Err(
                "it names no store; add one that `muster backup-store ls` lists".to_owned(),
            );
        }
        Ok(Self {
            store: store.to_owned(),
            declines_default,
            is_default: false,
            schedule: schedule(cron)?,
            verification,
            restore_command: restore_command
                .map(Self::parse_restore_command)
                .transpose()?
                .unwrap_or_default(),
            method: BackupMethod::parse(method, command)?,
            keep: keep
                .map(Retention::parse)
                .transpose()
                .map_err(|error| error.to_string())?
                .unwrap_or_default(),
        })
    }

    /// Returns whether volumes with these policies are backed up at the same moments.
    #[must_use]
    pub fn is_in_step_with(&self, other: &Self) -> bool {
        self.store == other.store
            && self.schedule == other.schedule
            && self.method == other.method
            && self.is_default == other.is_default
    }
}

/// Returns the new value if there is one, and otherwise the present one. An empty value counts as not set.
fn changed_value<'a>(new: Option<&'a str>, present: Option<&'a str>) -> Option<&'a str> {
    new.or(present).filter(|value| !value.is_empty())
}

/// Parses a command, which is a JSON array of arguments or else a line for `/bin/sh`. Returns `None` if it is empty.
fn arguments(command: &str) -> Option<Vec<String>> {
    let command = command.trim();
    let argv: Vec<String> = serde_json::from_str(command)
        .unwrap_or_else(|_| ["/bin/sh", "-c", command].map(str::to_owned).into());
    (!command.is_empty() && !argv.is_empty()).then_some(argv)
}

impl VerificationPolicy {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn parse_command(command: &str) -> Result<Vec<String>, String> {
        arguments(command).ok_or_else(|| {
            "the command of the verification is empty; write one, or leave it out".to_owned()
        })
    }
}

impl BackupMethod {
    /// Returns whether a backup has the files of one moment.
    #[must_use]
    pub fn has_moment(&self) -> bool {
        matches!(self, Self::Snapshot | Self::Stop)
    }

    /// Parses the values of `method` and `command`. A command without a method implies the method `command`.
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

    /// Returns whether this retention may remove a backup that `before` has kept.
    #[must_use]
    pub fn may_remove_from(&self, before: &Self) -> bool {
        let is_lower =
            |(period, count): (&String, &u32)| self.0.get(period).copied().unwrap_or(0) < *count;
        !self.0.is_empty() && (before.0.is_empty() || before.0.iter().any(is_lower))
    }

    /// Parses `daily=7,weekly=4`, or `all`.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let reject = |problem: &str| {
            let periods = Self::PERIODS.join(", ");
            ParseError::new(
                "retention",
                text,
                problem,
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
            ("restore_command", " "),
            ("keep", "daily=0"),
            ("keep", "7"),
            ("time_zone", "UTC"),
        ] {
            assert!(policy(&[("store", "s"), wrong]).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn declining_the_default_backups_needs_no_store() {
        let declined = policy(&[("schedule", NO_SCHEDULE)]).unwrap().unwrap();
        assert!(declined.declines_default && declined.schedule.is_none());
        assert!(policy(&[("schedule", NO_SCHEDULE), ("verify_schedule", "@daily")]).is_err());
    }

    #[test]
    fn a_change_keeps_the_other_settings() {
        let parsed = |text: &str| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            policy(&pairs.chain([("store", "s")]).collect::<Vec<_>>()).map(Option::unwrap)
        };
        let zoned = "schedule=@daily time_zone=Europe/Berlin";
        let full = format!("{zoned} command=dump keep=last=2 verify_command=check");
        for (before, change, after) in [
            (&*full, ("store", "s"), &*full),
            (
                zoned,
                ("schedule", "@weekly"),
                "schedule=@weekly time_zone=Europe/Berlin",
            ),
            (zoned, ("schedule", ""), ""),
            (zoned, ("schedule", "none"), "schedule=none"),
            (
                "schedule=none",
                ("method", "stop"),
                "schedule=none method=stop",
            ),
            ("schedule=none", ("schedule", ""), ""),
            ("command=dump", ("method", "stop"), "method=stop"),
            ("command=dump", ("command", ""), ""),
            ("method=stop", ("command", ""), "method=stop"),
            ("method=stop", ("command", "dump"), "command=dump"),
            ("keep=last=2", ("keep", ""), ""),
            (
                "restore_command=load",
                ("command", "dump"),
                "command=dump restore_command=load",
            ),
            (
                "command=dump restore_command=load",
                ("restore_command", ""),
                "command=dump",
            ),
            ("", ("time_zone", "UTC"), "time_zone=UTC"),
        ] {
            let changes = LABEL_KEYS.map(|key| (key == change.0).then_some(change.1));
            assert_eq!(
                parsed(before).unwrap().changed(changes),
                parsed(after),
                "{before} {change:?}"
            );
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
