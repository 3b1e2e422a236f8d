//! `x-muster.backup` of a volume or a bind mount. It becomes labels of the services that mount the volume.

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

#[derive(Debug)]
pub(super) struct VolumeBackup {
    volume: String,
    at: Location,
    path: String,
    labels: BTreeMap<String, String>,
    /// Key of the service in which a command runs.
    service: Option<String>,
    /// Of a dump, or of a verification.
    has_command: bool,
}

pub(super) fn read(
    own: &FieldReader<'_>,
    volume: &str,
    findings: &mut Findings,
) -> Option<VolumeBackup> {
    let at = own.get("backup")?.key;
    let path = own.path("backup");
    if own.get("backup")?.as_text() == Some(backup::NO_SCHEDULE) {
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
    let fields = own.below("backup", keys::BACKUP, findings)?;
    let mut labels = BTreeMap::from([(backup::label(volume, "store"), String::new())]);
    let verify = fields.below("verify", keys::BACKUP_VERIFY, findings);
    for label in backup::LABEL_KEYS {
        let (fields, key) = match (label.strip_prefix("verify_"), &verify) {
            (Some(key), Some(verify)) => (verify, key),
            (Some(_), None) => continue,
            (None, _) => (&fields, label),
        };
        let value = match (
            key,
            fields.get(key).is_some_and(|node| node.as_text().is_none()),
        ) {
            ("command", true) => Some(BackupMethod::command_of(&fields.words(key, findings))),
            ("keep", true) => fields.below(key, keys::BACKUP_KEEP, findings).map(|keep| {
                let count = |period: &str| {
                    Some((
                        period.to_owned(),
                        keep.whole(period, Retention::COUNT_MAX, findings)?,
                    ))
                };
                Retention(Retention::PERIODS.into_iter().filter_map(count).collect()).to_string()
            }),
            (_, _) => fields.text(key, findings).map(str::to_owned),
        };
        labels.extend(value.map(|value| (backup::label(volume, label), value)));
    }
    if let Err(error) = BackupPolicy::from_labels(&labels, volume) {
        findings.error(at, &path, error);
        return None;
    }
    let service = fields.text("service", findings).map(str::to_owned);
    Some(VolumeBackup {
        volume: volume.to_owned(),
        at,
        path,
        has_command: verify.is_some() || labels.contains_key(&backup::label(volume, "command")),
        labels,
        service,
    })
}

/// Gives each backup to the services that pin its volume, or else to those that would follow it.
pub(super) fn attach(backups: &[VolumeBackup], stack: &mut Stack, findings: &mut Findings) {
    let mut first = BTreeMap::new();
    for backup in backups {
        let other: &VolumeBackup = first.entry(&backup.volume).or_insert(backup);
        if (&other.labels, &other.service) != (&backup.labels, &backup.service) {
            let text = format!(
                "{} has other settings for the same volume; keep one of them",
                other.path
            );
            findings.error(backup.at, &backup.path, text);
            continue;
        }
        let pinning = |key: &String, service: &StackService| {
            let mut mounts = service.spec.task.container.mounts.iter();
            let mount = mounts.find(|mount| is_of(mount, &backup.volume))?;
            backup
                .service
                .as_ref()
                .is_none_or(|chosen| chosen == key)
                .then(|| service.spec.pinning(mount).unwrap_or(Pinning::Never))
        };
        let is_used = |wanted: &Pinning| {
            stack
                .services
                .iter()
                .any(|(key, service)| pinning(key, service) == Some(*wanted))
        };
        match [Pinning::Always, Pinning::IfPinned, Pinning::Never]
            .into_iter()
            .find(is_used)
        {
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
            // Such a volume gets no backups anyway.
            Some(Pinning::Never) if backup::decline_default(&backup.labels) => {}
            Some(Pinning::Never) => {
                findings.error(
                    backup.at,
                    &backup.path,
                    "only a pinned volume is backed up; give it the scope cluster and no driver, \
                     or remove its backup",
                );
            }
            chosen => {
                let writers = writers(stack, &backup.volume);
                if backup.has_command && backup.service.is_none() && writers.len() > 1 {
                    let text = format!(
                        "several services write to the volume ({}); name the one that runs the \
                         command with service:",
                        writers.join(", ")
                    );
                    findings.error(backup.at, &backup.path, text);
                }
                for (_, service) in stack
                    .services
                    .iter_mut()
                    .filter(|(key, service)| pinning(key, service) == chosen)
                {
                    service.spec.labels.extend(backup.labels.clone());
                }
            }
        }
    }
}

fn is_of(mount: &Mount, volume: &str) -> bool {
    mount
        .data_source()
        .is_some_and(|source| plain_path(source) == volume)
}

/// Returns the keys of the services that write to the volume, without jobs.
fn writers<'a>(stack: &'a Stack, volume: &str) -> Vec<&'a str> {
    let writes = |service: &StackService| {
        !service.spec.mode.is_job()
            && service.spec.task.container.mounts.iter().any(|mount| {
                mount.is_exclusive()
                    && service.spec.pinning(mount) != Some(Pinning::Never)
                    && is_of(mount, volume)
            })
    };
    let services = stack.services.iter().filter(|(_, service)| writes(service));
    services.map(|(key, _)| key.as_str()).collect()
}
