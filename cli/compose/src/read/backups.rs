//! Reads `x-muster.backup` of a volume or of a bind mount, and turns it into labels of services.
//!
//! The managers take the backup policy of a volume from the labels of the services that mount it. So [`read`] first
//! collects and checks the labels for each volume, and [`attach`] adds them to the services once all of those are
//! known.

use std::collections::BTreeMap;

use muster_types::{
    backup::{self, BackupMethod, BackupPolicy, Retention},
    mount::{Mount, plain_path},
    volume::Pinning,
};

use super::{fields::FieldReader, keys};
use crate::{
    finding::{Findings, Location},
    stack::{Stack, StackService},
};

/// The backup settings of one volume, as the Compose file has them.
#[derive(Debug)]
pub(super) struct VolumeBackup {
    /// The name of the volume in the cluster, or the path of a bind mount.
    volume: String,
    at: Location,
    /// The path of the key `backup` in the file, for findings.
    path: String,
    labels: BTreeMap<String, String>,
    /// The key of the service in which a command runs, if the file names one.
    service: Option<String>,
    /// The settings have a command that dumps the data, loads a dump, or verifies a backup.
    has_command: bool,
}

/// Reads the key `backup` of a volume's `x-muster` settings. Returns `None` if the key is missing or invalid.
pub(super) fn read(
    settings: &FieldReader<'_>,
    volume: &str,
    findings: &mut Findings,
) -> Option<VolumeBackup> {
    let node = settings.get("backup")?;
    let at = node.key;
    let path = settings.path("backup");
    if node.as_text() == Some(backup::NO_SCHEDULE) {
        let schedule = backup::label(volume, "schedule");
        return Some(VolumeBackup {
            volume: volume.to_owned(),
            at,
            path,
            labels: BTreeMap::from([(schedule, backup::NO_SCHEDULE.to_owned())]),
            service: None,
            has_command: false,
        });
    }
    let fields = settings.below("backup", keys::BACKUP, findings)?;
    let mut labels = BTreeMap::from([(backup::label(volume, "store"), String::new())]);
    let verify = fields.below("verify", keys::BACKUP_VERIFY, findings);
    for label in backup::LABEL_KEYS {
        // The labels that begin with `verify_` come from the keys below `verify`.
        let value = match (label.strip_prefix("verify_"), &verify) {
            (Some(key), Some(verify)) => label_value(verify, key, findings),
            (Some(_), None) => None,
            (None, _) => label_value(&fields, label, findings),
        };
        if let Some(value) = value {
            labels.insert(backup::label(volume, label), value);
        }
    }
    if let Err(error) = BackupPolicy::from_labels(&labels, volume) {
        findings.error(at, &path, error);
        return None;
    }
    let service = fields.text("service", findings).map(str::to_owned);
    let has_dump_command = ["command", "restore_command"]
        .into_iter()
        .any(|key| labels.contains_key(&backup::label(volume, key)));
    Some(VolumeBackup {
        volume: volume.to_owned(),
        at,
        path,
        has_command: verify.is_some() || has_dump_command,
        labels,
        service,
    })
}

/// Returns the value of a key as the string for its label. A command can also be a list, and `keep` a mapping.
fn label_value(fields: &FieldReader<'_>, key: &str, findings: &mut Findings) -> Option<String> {
    let is_structured = fields.get(key).is_some_and(|node| node.as_text().is_none());
    match key {
        "command" | "restore_command" if is_structured => {
            Some(BackupMethod::command_of(&fields.words(key, findings)))
        }
        "keep" if is_structured => {
            let periods = fields.below(key, keys::BACKUP_KEEP, findings)?;
            Some(read_retention(&periods, findings).to_string())
        }
        _ => fields.text(key, findings).map(str::to_owned),
    }
}

/// Reads how many backups are kept for each period, such as `daily: 7`.
fn read_retention(periods: &FieldReader<'_>, findings: &mut Findings) -> Retention {
    let counts = Retention::PERIODS.into_iter().filter_map(|period| {
        let count = periods.whole(period, Retention::COUNT_MAX, findings)?;
        Some((period.to_owned(), count))
    });
    Retention(counts.collect())
}

/// Adds the labels of each backup to the services that mount its volume. Reports a volume that has two different
/// backup settings.
pub(super) fn attach(backups: &[VolumeBackup], stack: &mut Stack, findings: &mut Findings) {
    let mut first_by_volume = BTreeMap::new();
    for backup in backups {
        let first: &VolumeBackup = first_by_volume.entry(&backup.volume).or_insert(backup);
        if first.labels != backup.labels || first.service != backup.service {
            let text = format!(
                "{} has other settings for the same volume; keep one of them",
                first.path
            );
            findings.error(backup.at, &backup.path, text);
            continue;
        }
        attach_to_services(backup, stack, findings);
    }
}

/// Adds the labels of a backup to the services that pin its volume. If none does, it adds them to those that would
/// follow the volume once something else pins it.
fn attach_to_services(backup: &VolumeBackup, stack: &mut Stack, findings: &mut Findings) {
    let pinnings: Vec<Pinning> = stack
        .services
        .iter()
        .filter_map(|(key, service)| pinning_of(backup, key, service))
        .collect();
    let by_strength = [Pinning::Always, Pinning::IfPinned, Pinning::Never];
    let strongest = by_strength
        .into_iter()
        .find(|pinning| pinnings.contains(pinning));
    match strongest {
        None if backup.service.is_some() => findings.error(
            backup.at,
            &backup.path,
            "its service does not mount the volume; name one that does",
        ),
        None => findings.warning(
            backup.at,
            &backup.path,
            "this has no effect: no service mounts the volume",
        ),
        // The settings only turn backups off, and a volume that is not pinned gets none anyway.
        Some(Pinning::Never) if backup::decline_default(&backup.labels) => {}
        Some(Pinning::Never) => {
            findings.error(
                backup.at,
                &backup.path,
                "only a pinned volume is backed up; give it the scope cluster and no driver, \
                 or remove its backup",
            );
        }
        Some(Pinning::Always | Pinning::IfPinned) => {
            let writers = writers(stack, &backup.volume);
            if backup.has_command && backup.service.is_none() && writers.len() > 1 {
                let text = format!(
                    "several services write to the volume ({}); name the one that runs the \
                     command with service:",
                    writers.join(", ")
                );
                findings.error(backup.at, &backup.path, text);
            }
            for (key, service) in &mut stack.services {
                if pinning_of(backup, key, service) == strongest {
                    service.spec.labels.extend(backup.labels.clone());
                }
            }
        }
    }
}

/// Returns how the service with this key pins the backup's volume. Returns `None` if the service does not mount the
/// volume, or if the backup names another service.
fn pinning_of(backup: &VolumeBackup, key: &str, service: &StackService) -> Option<Pinning> {
    if backup
        .service
        .as_ref()
        .is_some_and(|chosen_key| chosen_key != key)
    {
        return None;
    }
    let mut mounts = service.spec.task.container.mounts.iter();
    let mount = mounts.find(|mount| is_mount_of(mount, &backup.volume))?;
    Some(service.spec.pinning(mount).unwrap_or(Pinning::Never))
}

fn is_mount_of(mount: &Mount, volume: &str) -> bool {
    mount
        .data_source()
        .is_some_and(|source| plain_path(source) == volume)
}

/// Returns the keys of the services that write to the volume. Jobs are left out.
fn writers<'a>(stack: &'a Stack, volume: &str) -> Vec<&'a str> {
    stack
        .services
        .iter()
        .filter(|(_, service)| !service.spec.mode.is_job() && writes_to(service, volume))
        .map(|(key, _)| key.as_str())
        .collect()
}

fn writes_to(service: &StackService, volume: &str) -> bool {
    service.spec.task.container.mounts.iter().any(|mount| {
        mount.is_exclusive()
            && service.spec.pinning(mount) != Some(Pinning::Never)
            && is_mount_of(mount, volume)
    })
}
