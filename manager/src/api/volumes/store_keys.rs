//! Rotates the keys of backup stores, and finds backups across rotations.
//!
//! restic never changes the master key of a repository. After a rotation, a store therefore continues with new
//! repositories in a directory of their own. The former repositories become a read-only store, which is called its
//! predecessor.

use muster_ca::backup_stores;
use muster_core::{
    cluster::{keys, keys::PendingKey},
    command::KeyCommand,
    state::BackupStore,
};
use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::key_directory;
use tonic::Status;

use super::stores::{BackupStores, PASSWORD_CHARS, for_restic};

impl BackupStores {
    /// Fails if a store has newer keys than this cluster knows. A store that cannot be reached passes, because it
    /// must not delay the rotation of the other keys.
    pub(in crate::api) async fn check_stores_current(&self) -> Result<(), Status> {
        let stores = self
            .handle
            .replica
            .read(|state| state.operations().stores.clone());
        let checks = stores
            .values()
            .filter(|store| store.is_own())
            .map(|store| async move {
                self.access_store(store, &[], Action::List, "")
                    .await
                    .map_or(Ok(()), |listed| check_current(store, &listed))
            });
        futures_util::future::try_join_all(checks).await.map(drop)
    }

    /// Creates the first of the new repositories. Returns `None` unless the rotation waits for this store.
    pub(in crate::api) async fn prepare_new_keys(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Option<KeyCommand>, Status> {
        let key = &self.handle.config.cluster_key;
        let pending_store = self.handle.replica.read(|state| {
            let store = state.operations().stores.get(name)?;
            let is_pending = keys::pending(state).contains(&PendingKey::Store(name));
            is_pending.then(|| store.clone())
        });
        let Some(before) = pending_store else {
            return Ok(None);
        };
        if !PASSWORD_CHARS.contains(&password.chars().count())
            || backup_stores::has_password(key, &before, password)
        {
            return Err(Status::invalid_argument(
                "the store needs a new password of 12 to 1,024 characters",
            ));
        }
        let present = self.access_store(&before, &[], Action::List, "").await?;
        // An empty mount point must not become a second store.
        if present.secrets.is_none() {
            return Err(Status::failed_precondition(format!(
                "there is no backup store at {}; check it from the leader's host",
                before.place()
            )));
        }
        check_current(&before, &present)?;
        // The directory's name depends on the password, so only a repetition with the same password finds it again.
        let tag = u32::from_be_bytes(key.tag(b"muster key directory, 1", password.as_bytes()));
        let after = BackupStore {
            key_directory: key_directory(before.key_generation().saturating_add(1), tag),
            password: backup_stores::seal(key, password.as_bytes()).map_err(Status::internal)?,
            ..before.clone()
        };
        self.access_store(&after, &[], Action::Prepare, "").await?;
        Ok(Some(KeyCommand::ReplaceStore {
            place: before.place(),
            name: after.name,
            key_directory: after.key_directory,
            password: after.password,
        }))
    }

    /// Points a requested store at the repositories that its password opens, and returns the backups of the cluster's
    /// state in them.
    ///
    /// Returns `None` if the store has no backups at all. The list is empty for an incomplete copy of a store that
    /// has only backups of volumes.
    pub(super) async fn find_keys(
        &self,
        store: &mut BackupStore,
    ) -> Result<Option<Vec<v1::StoredBackup>>, Status> {
        let listed = self.access_store(store, &[], Action::List, "").await?;
        if listed.uses_newer_keys {
            store.key_directory.clone_from(&listed.newer_keys);
        }
        let (was_written, is_exposed) = self.handle.replica.read(|state| {
            let before = state.operations().stores.get(&store.name);
            // The cluster knew this password under a former key, if it has written there.
            let predates_rotation = |backup: &v1::StoredBackup| {
                backup
                    .owner
                    .starts_with(&self.handle.config.cluster_id.to_string())
                    && state
                        .keys()
                        .current_since
                        .is_some_and(|since| backup.created_at < since.millis())
            };

            (
                before.is_some_and(|before| {
                    !before.is_read_only && before.password == store.password
                }),
                state.keys().is_exposed(store.password.bytes())
                    || listed.backups.iter().any(predates_rotation),
            )
        });
        if !store.is_read_only
            && !was_written
            && (is_exposed || store.successor.is_some() || outdated(store, &listed).is_some())
        {
            return Err(Status::failed_precondition(format!(
                "the password of store {} is from before a rotation of keys; give the new one, choose an empty \
                 place, or add --read-only",
                store.name
            )));
        }
        let has_volumes = listed.uses_newer_keys || listed.has_only_volumes;
        Ok((has_volumes || !listed.backups.is_empty()).then_some(listed.backups))
    }

    fn predecessors(&self, store: &BackupStore) -> Vec<BackupStore> {
        self.handle.replica.read(|state| {
            state
                .operations()
                .predecessors(&store.name)
                .into_iter()
                .cloned()
                .collect()
        })
    }

    /// Lists a volume's backups in the predecessors of a store.
    pub(super) async fn former_backups(
        &self,
        store: &BackupStore,
        volume: &str,
    ) -> v1::ListBackupsResponse {
        let mut response = v1::ListBackupsResponse::default();
        for former in self.predecessors(store).iter().rev() {
            match self.list_backups_in(former, &[volume.to_owned()], "").await {
                Ok(listed) => {
                    let places = listed
                        .backups
                        .iter()
                        .map(|backup| (backup.id.clone(), for_restic(former, volume)));
                    response.former_repositories.extend(places);
                    response.backups.extend(listed.backups);
                    if !listed.error.is_empty() {
                        response.warnings.push(listed.error);
                    }
                }
                Err(why) => response
                    .warnings
                    .push(unreadable(former, &why).message().to_owned()),
            }
        }
        response
    }

    /// Lists the backups from which a restore chooses. It searches the store and then its predecessors, newest first,
    /// and returns the first of them that has a matching backup.
    pub(super) async fn read_repositories(
        &self,
        volumes: &[String],
        store: &str,
        backup_id: &str,
    ) -> Result<(BackupStore, v1::VolumeJobStatus), Status> {
        let mut store = self.store_of(&volumes[0], store)?;
        let check_not_outdated =
            |store: &BackupStore, listed: &v1::VolumeJobStatus| match outdated(store, listed) {
                Some(why) if backup_id.is_empty() => Err(Status::failed_precondition(format!(
                    "{why}, or choose an older backup with --from"
                ))),
                Some(_) | None => Ok(()),
            };
        for former in self.predecessors(&store) {
            let listed = self
                .list_backups_in(&store, &volumes[..1], "")
                .await
                .map_err(|why| unreadable(&store, &why))?;
            check_not_outdated(&store, &listed)?;
            if listed
                .backups
                .iter()
                .any(|backup| backup.id.starts_with(backup_id))
                || backup_id.is_empty() && !listed.error.is_empty()
            {
                break;
            }
            if backup_id.is_empty()
                && former.key_generation().saturating_add(1) < store.key_generation()
            {
                return Err(Status::failed_precondition(format!(
                    "the latest backup may have the password of a rotation that this cluster has missed, or whose \
                     store was removed; add that directory keys-… of store {} with --read-only, or \
                     choose an older backup with --from",
                    store.name
                )));
            }
            store = former;
        }
        let listed = self
            .list_backups_in(&store, volumes, backup_id)
            .await
            .map_err(|why| unreadable(&store, &why))?;
        check_not_outdated(&store, &listed)?;
        Ok((store, listed))
    }
}

/// Rejects a store that has newer keys than this cluster knows. New repositories would hide the backups under those
/// keys.
fn check_current(store: &BackupStore, listed: &v1::VolumeJobStatus) -> Result<(), Status> {
    outdated(store, listed).map_or(Ok(()), |why| {
        Err(Status::failed_precondition(format!(
            "{why}, or make the store read-only"
        )))
    })
}

/// Adds the store's name to the error if the store is a predecessor, which the user has not named.
fn unreadable(store: &BackupStore, why: &Status) -> Status {
    match store.successor {
        Some(_) => Status::new(
            why.code(),
            format!(
                "in store {}, which has the older backups: {}",
                store.name,
                why.message()
            ),
        ),
        None => why.clone(),
    }
}

/// Returns a warning if the store has continued with newer keys that this cluster does not know.
pub(super) fn outdated(store: &BackupStore, listed: &v1::VolumeJobStatus) -> Option<String> {
    if listed.newer_keys.is_empty() || listed.uses_newer_keys || store.successor.is_some() {
        return None;
    }
    let name = &store.name;
    if muster_types::backup::key_generation(&listed.newer_keys) == Some(store.key_generation()) {
        return Some(format!(
            "another cluster has replaced the keys of store {name}, too; use another store"
        ));
    }
    Some(format!(
        "store {name} has later backups with another password; give that with \
         `muster backup-store update --password-file FILE {name}`"
    ))
}
