//! Chooses the backups that a restore or a verification reads, from what the store has listed.
//!
//! Volumes that a task writes together form a group, and their backups of one moment belong together. The first
//! volume of a listing decides the moment. [`origins`] decides which of its backups counts as the latest.

use muster_core::{
    state::{BackupSubject, OperationKind, OperationSpec, State},
    volumes::operations::{
        backups, origins,
        origins::{Doubt, ListedBackup, Origin},
    },
};
use muster_proto::v1::{self, stored_backup::Origin as WireOrigin};
use muster_types::{backup::BackupMethod, show, time::Timestamp};
use tonic::Status;

/// The backups of a volume, and those of its group.
pub(crate) struct Listing<'a> {
    pub(crate) store: &'a str,
    /// `status` describes `volumes[0]`. `status.parts[i]` describes `volumes[i + 1]`.
    pub(crate) volumes: &'a [String],
    pub(crate) status: &'a v1::VolumeJobStatus,
}

fn listed_backup(backup: &v1::StoredBackup, is_partial: bool) -> ListedBackup<'_> {
    ListedBackup {
        owner: &backup.owner,
        cluster: &backup.cluster,
        is_dump: backup.is_dump,
        has_shrunk: backup.shrunk_from_bytes.is_some(),
        is_partial,
    }
}

/// Marks each listed backup with its origin: this volume, an earlier volume of its name, or another cluster.
pub(crate) fn add_origins(state: &State, volumes: &[String], status: &mut v1::VolumeJobStatus) {
    let lists = [&mut status.backups]
        .into_iter()
        .chain(status.parts.iter_mut().map(|part| &mut part.backups));
    for (volume, backups) in volumes.iter().zip(lists) {
        for backup in backups {
            backup.set_origin(
                match origins::origin(state, volume, &listed_backup(backup, false)) {
                    Origin::Own => WireOrigin::Own,
                    Origin::EarlierVolume => WireOrigin::EarlierVolume,
                    Origin::RestoredCluster => WireOrigin::RestoredCluster,
                    Origin::OtherCluster => WireOrigin::OtherCluster,
                    Origin::Unknown => WireOrigin::Unspecified,
                },
            );
        }
    }
}

impl<'a> Listing<'a> {
    /// Returns the other volumes, each with its repository and its backup of the same moment.
    pub(crate) fn companions(
        &self,
        backup: &v1::StoredBackup,
    ) -> impl Iterator<
        Item = (
            &'a String,
            &'a v1::VolumeJobStatus,
            Option<&'a v1::StoredBackup>,
        ),
    > {
        let others = self.volumes.iter().skip(1).zip(&self.status.parts);
        others.map(|(name, part)| {
            let is_same = |candidate: &&v1::StoredBackup| {
                backup.others.contains(name) && candidate.moment == backup.moment
            };
            (name, part, part.backups.iter().find(is_same))
        })
    }

    /// Returns a volume that was backed up together with this backup, but whose backup the store lacks.
    pub(crate) fn missing_companion(&self, backup: &v1::StoredBackup) -> Option<&'a String> {
        let mut companions = self.companions(backup);
        companions.find_map(|(name, _, companion_backup)| {
            (companion_backup.is_none() && backup.others.contains(name)).then_some(name)
        })
    }

    /// Returns the backup that `latest` stands for, and warnings.
    pub(crate) fn latest(
        &self,
        state: &State,
        is_in_place: bool,
    ) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
        let volume = &self.volumes[0];
        let status = self.status;
        // A dump cannot take the place of the files. Beside regular dumps, a backup of files is probably outdated.
        let policy = backups::policies(state).remove(&BackupSubject::Volume(volume.clone()));
        let has_regular_dumps =
            policy.is_some_and(|(policy, _)| matches!(policy.method, BackupMethod::Command(_)));
        let candidates: Vec<_> = status
            .backups
            .iter()
            .map(|candidate| listed_backup(candidate, self.missing_companion(candidate).is_some()))
            .collect();
        let index = origins::latest(
            state,
            volume,
            &candidates,
            is_in_place && !has_regular_dumps,
        )
        .map_err(|doubt| self.rejection(doubt))?;
        let backup = &status.backups[index];
        let mut warnings = Vec::new();
        let has_shrunk = |(name, _, companion): (_, _, Option<&v1::StoredBackup>)| {
            companion?.shrunk_from_bytes.map(|_| name)
        };
        if let Some(other) = self.companions(backup).find_map(has_shrunk) {
            return Err(Status::failed_precondition(format!(
                "the latest backup of volume {other}, which belongs to that of {volume}, has \
                 shrunk; choose one from `muster volume backups {volume}` with --from"
            )));
        }
        let made_at = Timestamp::from_millis(backup.created_at);
        if !status.error.is_empty() {
            warnings.push(format!(
                "{}, and may be later than the one that is restored",
                status.error
            ));
        }
        if backup.origin() != WireOrigin::Own {
            warnings.push(format!(
                "volume {volume} has no backup of its own, so this restores one of {}",
                backup.describe_origin()
            ));
        }
        let later = &status.backups[index + 1..];
        if let Some(skipped) = later.iter().rfind(|later| later.origin == backup.origin) {
            warnings.push(match self.missing_companion(skipped) {
                Some(other) => format!(
                    "volume {other} lacks its part of the latest backup, so this restores the one \
                     of {made_at}"
                ),
                None => format!(
                    "the latest backup is a dump, so this restores the files of {made_at}; \
                     `muster volume restore VOLUME --as NAME` restores the dump"
                ),
            });
        }
        if let Some(other) = later.iter().rfind(|later| later.origin != backup.origin) {
            warnings.push(format!(
                "the later backup {} is one of {}, so this restores the backup of {made_at}",
                other.short_id(),
                other.describe_origin()
            ));
        }
        Ok((backup, warnings))
    }

    /// Returns the last backup of the whole group, if this one was made without the group.
    pub(crate) fn last_group_backup(
        &self,
        backup: &v1::StoredBackup,
    ) -> Option<&'a v1::StoredBackup> {
        // Other volumes of its stack do not count.
        if backup
            .others
            .iter()
            .any(|other| self.volumes.contains(other))
        {
            return None;
        }
        self.status.backups.iter().rfind(|candidate| {
            candidate.origin == backup.origin
                && candidate
                    .others
                    .iter()
                    .any(|other| self.volumes.contains(other))
        })
    }

    /// Returns the backup that a restore in place would read. Its error for an empty store suits a volume that still
    /// has its data.
    fn latest_to_verify(&self, state: &State) -> Result<&'a v1::StoredBackup, Status> {
        let store = self.store;
        let volume = &self.volumes[0];
        if self.status.backups.is_empty() && self.status.error.is_empty() {
            return Err(Status::not_found(format!(
                "store {store} has no backup of volume {volume}, which the service needs; make \
                 one with `muster volume backup {volume}`"
            )));
        }
        Ok(self.latest(state, true)?.0)
    }

    /// Rejects a backup if the store lacks the backup of another volume from the same moment.
    pub(crate) fn check_complete(&self, backup: &v1::StoredBackup) -> Result<(), Status> {
        let Some(other) = self.missing_companion(backup) else {
            return Ok(());
        };
        Err(Status::failed_precondition(format!(
            "backup {} was made together with one of volume {other}, which the store lacks; \
                 choose another, or restore this one alone with `muster volume restore --only {}`",
            backup.short_id(),
            self.volumes[0]
        )))
    }

    fn rejection(&self, doubt: Doubt) -> Status {
        let store = self.store;
        let volume = &self.volumes[0];
        let status = self.status;
        Status::failed_precondition(match doubt {
            Doubt::NoBackup if status.error.is_empty() => {
                return Status::not_found(format!(
                    "store {store} has no backup of volume {volume}; check the name, choose \
                     another store with --store, or let a lost volume start empty with \
                     `muster volume reset {volume}`"
                ));
            }
            Doubt::NoBackup => format!(
                "{}, and there is no other; choose another store with --store",
                status.error
            ),
            Doubt::Foreign { latest } => format!(
                "store {store} has no backup of this cluster's volume {volume}; the latest is one \
                 of {}, and `--from {}` restores it",
                status.backups[latest].describe_origin(),
                status.backups[latest].short_id()
            ),
            Doubt::Partial { latest } => {
                let incomplete = self.check_complete(&status.backups[latest]).err();
                incomplete
                    .map(|error| error.message().to_owned())
                    .unwrap_or_default()
            }
            Doubt::Shrunk { latest, before } => {
                let latest = &status.backups[latest];
                let before = before.map(|index| {
                    format!(
                        ", or the last full one with `--from {}`",
                        status.backups[index].short_id()
                    )
                });
                format!(
                    "the latest backup of volume {volume} has {} after {}; restore it with \
                     `--from {}`{}",
                    show::bytes(latest.size_bytes),
                    show::bytes(latest.shrunk_from_bytes.unwrap_or_default()),
                    latest.short_id(),
                    before.unwrap_or_default()
                )
            }
        })
    }
}

/// Reduces the lists of a verification to the one backup of each volume that a restore would take.
pub(super) fn for_verification(
    state: &State,
    spec: &OperationSpec,
    status: &mut v1::VolumeJobStatus,
) -> Result<(), Status> {
    let OperationKind::Verification { store, command, .. } = &spec.kind else {
        return Ok(());
    };
    let volumes = &spec.volumes;
    add_origins(state, volumes, status);
    let listing = Listing {
        store,
        volumes,
        status,
    };
    let first = listing.latest_to_verify(state)?;
    let record = state
        .operations()
        .record(&BackupSubject::Verification(volumes[0].clone()));
    let newest = status
        .backups
        .iter()
        .rfind(|candidate| candidate.origin() == WireOrigin::Own);
    let objection = match newest {
        _ if !status.error.is_empty() => Some(format!(
            "{}, and may be the latest; replace or delete that file",
            status.error
        )),
        None => Some("the volume has no backup of its own; make one first".to_owned()),
        Some(newest) if listing.missing_companion(newest).is_some() => {
            Some("its latest backup is incomplete; make another first".to_owned())
        }
        Some(_) if first.is_dump && command.is_empty() => Some(
            "its backup is a dump, which the service does not read by itself; add a command that \
             checks it at /verify/dump"
                .to_owned(),
        ),
        Some(_)
            if command.is_empty()
                && record.is_some_and(|record| record.rejected.as_ref() == Some(&first.id)) =>
        {
            Some(
                "the command of an earlier verification has failed on this backup; repeat it with \
                 --command, or make another backup"
                    .to_owned(),
            )
        }
        Some(_)
            if first.method != BackupMethod::Live.name()
                && listing.last_group_backup(first).is_some() =>
        {
            Some("its latest backup was made alone; make one of its whole group first".to_owned())
        }
        Some(_) => None,
    };
    if let Some(objection) = objection {
        return Err(Status::failed_precondition(objection));
    }
    let others = listing
        .companions(first)
        .map(|(name, status, companion_backup)| {
            let alone = Listing {
                store,
                volumes: std::slice::from_ref(name),
                status,
            };
            companion_backup.map_or_else(
                || alone.latest_to_verify(state).cloned(),
                |companion_backup| Ok(companion_backup.clone()),
            )
        });
    let first = first.clone();
    let others = others.collect::<Result<Vec<_>, Status>>()?;
    status.backups = vec![first];
    status.error = String::new();
    for (part, backup) in status.parts.iter_mut().zip(others) {
        part.backups = vec![backup];
    }
    Ok(())
}
