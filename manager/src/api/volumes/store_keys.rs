//! Stores whose keys are rotated. restic never changes the master key of a repository, so a store continues with new
//! repositories in a directory of their own. The former ones become a read-only store, its predecessor.

use muster_core::{
    cluster::{keys, keys::PendingKey},
    command::KeyCommand,
    state::BackupStore,
};
use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::key_directory;
use tonic::Status;

use super::stores::{BackupStores, PASSWORD_CHARS, for_restic};
use crate::ca::backup_stores;

impl BackupStores {
    /// A store that cannot be reached must not delay the other keys.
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
        let Some(before) = self.handle.replica.read(|state| {
            let store = state.operations().stores.get(name);
            store
                .filter(|_| keys::pending(state).contains(&PendingKey::Store(name)))
                .cloned()
        }) else {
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
        // A repetition finds its own directory, and an attempt with another password does not.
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

    /// Points a requested store at the repositories that its password opens, and returns the states in them.
    /// Returns `None` if they have no backup. An incomplete copy may have only backups of volumes.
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
            let is_older = |one: &v1::StoredBackup| {
                one.owner
                    .starts_with(&self.handle.config.cluster_id.to_string())
                    && state
                        .keys()
                        .current_since
                        .is_some_and(|since| one.created_at < since.millis())
            };

            (
                before.is_some_and(|before| {
                    !before.is_read_only && before.password == store.password
                }),
                state.keys().is_exposed(store.password.bytes())
                    || listed.backups.iter().any(is_older),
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
                        .map(|one| (one.id.clone(), for_restic(former, volume)));
                    response.former_repositories.extend(places);
                    response.backups.extend(listed.backups);
                    response
                        .warnings
                        .extend(Some(listed.error).filter(|error| !error.is_empty()));
                }
                Err(why) => response
                    .warnings
                    .push(unreadable(former, &why).message().to_owned()),
            }
        }
        response
    }

    /// Lists what a restore chooses from: the latest of a store and its predecessors that has such a backup.
    pub(super) async fn read_repositories(
        &self,
        volumes: &[String],
        store: &str,
        backup_id: &str,
    ) -> Result<(BackupStore, v1::VolumeJobStatus), Status> {
        let mut store = self.store_of(&volumes[0], store)?;
        let check = |store: &BackupStore, listed: &v1::VolumeJobStatus| {
            outdated(store, listed)
                .filter(|_| backup_id.is_empty())
                .map_or(Ok(()), |why| {
                    Err(Status::failed_precondition(format!(
                        "{why}, or choose an older backup with --from"
                    )))
                })
        };
        for former in self.predecessors(&store) {
            let listed = self
                .list_backups_in(&store, &volumes[..1], "")
                .await
                .map_err(|why| unreadable(&store, &why))?;
            check(&store, &listed)?;
            if listed
                .backups
                .iter()
                .any(|one| one.id.starts_with(backup_id))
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
        check(&store, &listed)?;
        Ok((store, listed))
    }
}

/// New repositories would hide later ones that this cluster does not know.
fn check_current(store: &BackupStore, listed: &v1::VolumeJobStatus) -> Result<(), Status> {
    outdated(store, listed).map_or(Ok(()), |why| {
        Err(Status::failed_precondition(format!(
            "{why}, or make the store read-only"
        )))
    })
}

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

/// Warns of a store that has continued without this cluster's knowledge.
pub(super) fn outdated(store: &BackupStore, listed: &v1::VolumeJobStatus) -> Option<String> {
    (!listed.newer_keys.is_empty() && !listed.uses_newer_keys && store.successor.is_none()).then(
        || {
            if muster_types::backup::key_generation(&listed.newer_keys)
                == Some(store.key_generation())
            {
                return format!(
                    "another cluster has replaced the keys of store {}, too; use another store",
                    store.name
                );
            }
            format!(
                "store {0} has later backups with another password; give that with \
             `muster backup-store update --password-file FILE {0}`",
                store.name
            )
        },
    )
}
