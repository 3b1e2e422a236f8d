//! Chooses the backups that a restore or a verification reads, from what the store has listed.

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
    /// `found` is about the first, and its parts about the others.
    pub(crate) volumes: &'a [String],
    pub(crate) found: &'a v1::VolumeJobStatus,
}

fn listed(backup: &v1::StoredBackup, is_partial: bool) -> ListedBackup<'_> {
    ListedBackup {
        owner: &backup.owner,
        cluster: &backup.cluster,
        is_dump: backup.is_dump,
        has_shrunk: backup.shrunk_from_bytes.is_some(),
        is_partial,
    }
}

pub(crate) fn add_origins(state: &State, volumes: &[String], found: &mut v1::VolumeJobStatus) {
    let lists = [&mut found.backups]
        .into_iter()
        .chain(found.parts.iter_mut().map(|part| &mut part.backups));
    for (volume, backups) in volumes.iter().zip(lists) {
        for backup in backups {
            backup.set_origin(
                match origins::origin(state, volume, &listed(backup, false)) {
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
        let others = self.volumes.iter().skip(1).zip(&self.found.parts);
        others.map(|(name, part)| {
            let is_same = |one: &&v1::StoredBackup| {
                backup.others.contains(name) && one.moment == backup.moment
            };
            (name, part, part.backups.iter().find(is_same))
        })
    }

    /// Returns a volume that was backed up together with this backup, and lacks its own.
    pub(crate) fn lacking(&self, backup: &v1::StoredBackup) -> Option<&'a String> {
        let mut companions = self.companions(backup);
        companions.find_map(|(name, _, own)| {
            (own.is_none() && backup.others.contains(name)).then_some(name)
        })
    }

    /// Returns the backup that `latest` stands for, and warnings.
    pub(crate) fn latest(
        &self,
        state: &State,
        is_in_place: bool,
    ) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
        let volume = &self.volumes[0];
        let found = self.found;
        // A dump cannot take the place of the files. Beside regular dumps, a backup of files is probably outdated.
        let policy = backups::policies(state).remove(&BackupSubject::Volume(volume.clone()));
        let has_regular_dumps =
            policy.is_some_and(|(policy, _)| matches!(policy.method, BackupMethod::Command(_)));
        let all: Vec<_> = found
            .backups
            .iter()
            .map(|one| listed(one, self.lacking(one).is_some()))
            .collect();
        let at = origins::latest(state, volume, &all, is_in_place && !has_regular_dumps)
            .map_err(|doubt| self.rejection(doubt))?;
        let backup = &found.backups[at];
        let mut warnings = Vec::new();
        let has_shrunk = |(name, _, own): (_, _, Option<&v1::StoredBackup>)| {
            own?.shrunk_from_bytes.map(|_| name)
        };
        if let Some(other) = self.companions(backup).find_map(has_shrunk) {
            return Err(Status::failed_precondition(format!(
                "the latest backup of volume {other}, which belongs to that of {volume}, has \
                 shrunk; choose one from `muster volume backups {volume}` with --from"
            )));
        }
        let made_at = Timestamp::from_millis(backup.created_at);
        if !found.error.is_empty() {
            warnings.push(format!(
                "{}, and may be later than the one that is restored",
                found.error
            ));
        }
        if backup.origin() != WireOrigin::Own {
            warnings.push(format!(
                "volume {volume} has no backup of its own, so this restores one of {}",
                backup.describe_origin()
            ));
        }
        let later = &found.backups[at + 1..];
        if let Some(own) = later.iter().rfind(|later| later.origin == backup.origin) {
            warnings.push(match self.lacking(own) {
                Some(other) => format!(
                    "volume {other} lacks its part of the latest backup, so this restores the one \
                     of {made_at}"
                ),
                None => format!(
                    "the latest backup is a dump, so this restores the files of {made_at}; --as \
                     restores the dump"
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

    /// Returns the last backup of the whole group, if this one was made alone.
    pub(crate) fn of_group_instead(
        &self,
        backup: &v1::StoredBackup,
    ) -> Option<&'a v1::StoredBackup> {
        let mut all = self
            .found
            .backups
            .iter()
            .filter(|_| backup.others.is_empty());
        all.rfind(|one| {
            one.origin == backup.origin
                && one.others.iter().any(|other| self.volumes.contains(other))
        })
    }

    /// Like [`Self::latest`], for a volume that has its data.
    fn latest_to_verify(&self, state: &State) -> Result<&'a v1::StoredBackup, Status> {
        let store = self.store;
        let volume = &self.volumes[0];
        if self.found.backups.is_empty() && self.found.error.is_empty() {
            return Err(Status::not_found(format!(
                "store {store} has no backup of volume {volume}, which the service needs; make \
                 one with `muster volume backup {volume}`"
            )));
        }
        Ok(self.latest(state, true)?.0)
    }

    pub(crate) fn check_complete(&self, backup: &v1::StoredBackup) -> Result<(), Status> {
        self.lacking(backup).map_or(Ok(()), |other| {
            Err(Status::failed_precondition(format!(
                "backup {} was made together with one of volume {other}, which the store lacks; \
                 choose another, or restore volume {} alone with --only",
                backup.short_id(),
                self.volumes[0]
            )))
        })
    }

    fn rejection(&self, doubt: Doubt) -> Status {
        let store = self.store;
        let volume = &self.volumes[0];
        let found = self.found;
        Status::failed_precondition(match doubt {
            Doubt::NoBackup if found.error.is_empty() => {
                return Status::not_found(format!(
                    "store {store} has no backup of volume {volume}; check the name, choose \
                     another store with --store, or let a lost volume start empty with \
                     `muster volume reset {volume}`"
                ));
            }
            Doubt::NoBackup => format!(
                "{}, and there is no other; choose another store with --store",
                found.error
            ),
            Doubt::Foreign { latest } => format!(
                "store {store} has no backup of this cluster's volume {volume}; the latest is one \
                 of {}, and `--from {}` restores it",
                found.backups[latest].describe_origin(),
                found.backups[latest].short_id()
            ),
            Doubt::Partial { latest } => {
                let incomplete = self.check_complete(&found.backups[latest]).err();
                incomplete
                    .map(|status| status.message().to_owned())
                    .unwrap_or_default()
            }
            Doubt::Shrunk { latest, before } => {
                let latest = &found.backups[latest];
                let before = before.map(|at| {
                    format!(
                        ", or the last full one with `--from {}`",
                        found.backups[at].short_id()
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
    found: &mut v1::VolumeJobStatus,
) -> Result<(), Status> {
    let OperationKind::Verification { store, command, .. } = &spec.kind else {
        return Ok(());
    };
    let volumes = &spec.volumes;
    add_origins(state, volumes, found);
    let listing = Listing {
        store,
        volumes,
        found,
    };
    let first = listing.latest_to_verify(state)?;
    let record = state
        .operations()
        .record(&BackupSubject::Verification(volumes[0].clone()));
    let newest = found
        .backups
        .iter()
        .rfind(|one| one.origin() == WireOrigin::Own);
    let doubt = match newest {
        _ if !found.error.is_empty() => Some(format!(
            "{}, and may be the latest; replace or delete that file",
            found.error
        )),
        None => Some("the volume has no backup of its own; make one first".to_owned()),
        Some(newest) if listing.lacking(newest).is_some() => {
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
                && listing.of_group_instead(first).is_some() =>
        {
            Some("its latest backup was made alone; make one of its whole group first".to_owned())
        }
        Some(_) => None,
    };
    doubt.map_or(Ok(()), |doubt| Err(Status::failed_precondition(doubt)))?;
    let others = listing.companions(first).map(|(name, found, own)| {
        let alone = Listing {
            store,
            volumes: std::slice::from_ref(name),
            found,
        };
        own.map_or_else(
            || alone.latest_to_verify(state).cloned(),
            |own| Ok(own.clone()),
        )
    });
    let first = first.clone();
    let others = others.collect::<Result<Vec<_>, Status>>()?;
    found.backups = vec![first];
    found.error = String::new();
    for (part, backup) in found.parts.iter_mut().zip(others) {
        part.backups = vec![backup];
    }
    Ok(())
}
