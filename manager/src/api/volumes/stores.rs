//! Adds, changes, removes and lists backup stores, and lists the backups in them.
//!
//! The leader's host accesses a store itself for these requests. A store is read before it enters the state, except
//! for a change that only makes it read-only. Nothing is written here to a store that is read-only, or that a
//! restored cluster has inherited from its original.

use std::{sync::Arc, time::Duration};

use muster_ca::backup_stores;
use muster_core::{
    command::OperationCommand,
    rejection::OperationError,
    state::{BackupStore, BackupSubject, State},
    volumes::operations::{backups, default_backups, default_backups::DefaultBackup},
};
use muster_proto::v1::{self, volume_job::Action, volume_job_status::State as JobState};
use muster_types::{
    backup::{RESTORED, Retention, StoreLocation},
    consent::{Loss, LossKind},
    parse::QuotedInput,
    schedule::{Schedule, TIME_ZONE_DEFAULT},
    show,
    time::Timestamp,
    validate,
};
use tokio::time::timeout;
use tonic::Status;

use super::{backup_status::BackupStatuses, rejected, store_keys, volume_name};
use crate::{
    api::handling::{
        changes,
        request::{Repetition, RequestContext},
    },
    handle::Handle,
    leader::operations::choice,
    status,
};

/// Defaults for the backups of the cluster's state.
const SCHEDULE_DEFAULT: &str = "0 * * * *";
const KEEP_DEFAULT: &str = "hourly=24,daily=7,weekly=4";

/// Maximum time for a store to serve a request. A person waits for the response.
const ACCESS_MAX: Duration = Duration::from_secs(90);

/// Maximum number of volumes in a message. The others are counted.
const VOLUMES_SHOWN_MAX: usize = 4;

/// Bounds of a password's length in characters.
pub(super) const PASSWORD_CHARS: std::ops::RangeInclusive<usize> = 12..=1_024;

/// Rejects the store if another one has the same URL and `conflicts` holds for it. The URL alone is no conflict,
/// because the repositories from before a rotation of keys share it with the later ones.
fn check_unique(
    state: &State,
    store: &BackupStore,
    conflicts: impl Fn(&BackupStore) -> bool,
) -> Result<(), Status> {
    let location = StoreLocation::parse(&store.url);
    let mut stores = state.operations().stores.values();
    let duplicate = stores.find(|other| {
        other.name != store.name && conflicts(other) && StoreLocation::parse(&other.url) == location
    });
    let Some(other) = duplicate else {
        return Ok(());
    };
    Err(Status::already_exists(format!(
        "store {} has this URL already; use that store, or choose another directory",
        other.name
    )))
}

/// Returns whether the only difference to the stored version is that the store becomes read-only.
fn only_becomes_read_only(state: &State, store: &BackupStore) -> bool {
    let Some(before) = state.operations().stores.get(&store.name) else {
        return false;
    };
    let read_only = BackupStore {
        is_read_only: true,
        ..before.clone()
    };
    !before.is_read_only && *store == read_only
}

/// Adds and removes backup stores, manages their keys, and reads the backups in them.
#[derive(Debug)]
pub(in crate::api) struct BackupStores {
    pub(super) handle: Arc<Handle>,
}

impl BackupStores {
    pub(in crate::api) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn put_store(
        &self,
        context: RequestContext,
        request: v1::PutBackupStoreRequest,
    ) -> Result<v1::PutBackupStoreResponse, Status> {
        let is_update = request.is_update;
        let replaces_original = request.replaces_original;
        let mut warnings = Vec::new();
        if let Repetition::New(mut store) = self.handle.inspect(context.first(), |state| {
            self.requested_store(state, request)
        })? {
            if store.successor.is_none() {
                self.handle.replica.read(|state| {
                    check_unique(state, &store, |other| {
                        !other.is_read_only && !store.is_read_only
                    })
                })?;
            }
            // This change does not access the store, so it also works for one that cannot be reached.
            let only_stops_writes = self
                .handle
                .replica
                .read(|state| only_becomes_read_only(state, &store));
            let stored_states = if only_stops_writes {
                None
            } else {
                self.find_keys(&mut store).await?
            };
            let is_empty = stored_states.is_none();
            let states = stored_states.unwrap_or_default();
            self.handle.replica.read(|state| {
                check_unique(state, &store, |other| {
                    other.key_directory == store.key_directory
                })
            })?;
            if store.is_read_only && is_empty && !is_update {
                return Err(Status::failed_precondition(format!(
                    "{} has no backups to read; check the URL, or leave out --read-only",
                    store.url
                )));
            }
            let mut losses = Vec::new();
            self.handle.replica.read(|state| {
                let before = state.operations().stores.get(&store.name);
                let is_new = before.is_none_or(|before| before.url != store.url);
                store.is_inherited |= is_new && !replaces_original && has_original(state, &states);
                if let Some(before) = before.filter(|_| is_empty) {
                    losses.extend(loss_of_move_to_empty_place(before, &store));
                    warnings.extend(unchecked_password_warning(before, &store));
                }
                if !store.is_read_only {
                    warnings.extend(other_cluster_warning(state, &store, &states));
                    if is_new {
                        warnings.extend(inherited_store_warning(&store));
                    }
                }
            });
            warnings.extend(changes::require_consent(losses)?);
            // Even the check for write access would write to the store of an original.
            if !store.is_read_only
                && !store.is_inherited
                && self
                    .access_store(&store, &[], Action::Prepare, "")
                    .await?
                    .is_local
            {
                warnings.push(format!(
                    "{} is on a disk of the leader's host, and is lost with it; use S3, or a \
                     network file system that every node mounts",
                    store.url
                ));
            }
            self.begin_default_backups().await?;
            self.handle
                .propose_operation(context, OperationCommand::PutStore { store, is_update })
                .await?;
        }
        Ok(v1::PutBackupStoreResponse { warnings })
    }

    /// Records the beginning of default backups before a store is added. A store that exists at that beginning counts
    /// as one from before the upgrade, and the volumes wait a day for their first backup.
    async fn begin_default_backups(&self) -> Result<(), Status> {
        let replica = &self.handle.replica;
        let is_due = replica
            .read(|state| state.is_upgraded() && state.operations().default_backups.is_none());
        if is_due {
            let command = OperationCommand::BeginDefaultBackups.into();
            let proposed = replica.propose(command).await;
            proposed.map_err(|error| crate::status::unproposed(&error))?;
        }
        Ok(())
    }

    /// Builds the store that the request describes. An update keeps the values that the request leaves out.
    fn requested_store(
        &self,
        state: &State,
        request: v1::PutBackupStoreRequest,
    ) -> Result<BackupStore, Status> {
        let name = request.name;
        if validate::service_name(&name).is_err() {
            return Err(Status::invalid_argument(format!(
                "a store cannot be called {}; use up to 63 letters, digits, - and _",
                QuotedInput(&name)
            )));
        }
        let before = match (state.operations().stores.get(&name), request.is_update) {
            (Some(_), false) => return Err(rejected(OperationError::StoreExists(name))),
            (None, true) => return Err(rejected(OperationError::NoStore(name))),
            (before, _) => before,
        };
        let url = request
            .url
            .or_else(|| Some(before?.url.clone()))
            .unwrap_or_default();
        let location = StoreLocation::parse(&url).map_err(Status::invalid_argument)?;
        let credentials = credentials(&location, request.credentials, before)?;
        let password = match (request.secrets, before) {
            (None, Some(before)) => before.password.clone(),
            // An unchanged password keeps its ciphertext, which shows whether a former cluster key could open it.
            (Some(secrets), Some(before))
                if backup_stores::has_password(
                    &self.handle.config.cluster_key,
                    before,
                    &secrets.password,
                ) =>
            {
                before.password.clone()
            }
            (Some(secrets), _) if PASSWORD_CHARS.contains(&secrets.password.chars().count()) => {
                backup_stores::seal(&self.handle.config.cluster_key, secrets.password.as_bytes())
                    .map_err(Status::internal)?
            }
            (_, _) => {
                return Err(Status::invalid_argument(
                    "the password is too short or too long; use 12 to 1,024 characters",
                ));
            }
        };
        let cron = request
            .schedule
            .as_deref()
            .unwrap_or(before.map_or(SCHEDULE_DEFAULT, |store| &store.schedule.cron));
        let zone = request
            .time_zone
            .as_deref()
            .unwrap_or(before.map_or(TIME_ZONE_DEFAULT, |store| &store.schedule.time_zone));
        let keep = request.keep.or_else(|| Some(before?.keep.to_string()));
        let was_inherited = before.is_some_and(|store| store.is_inherited);
        let was_read_only = before.is_some_and(|store| store.is_read_only);
        Ok(BackupStore {
            is_read_only: request
                .is_read_only
                .unwrap_or(was_read_only && !(was_inherited && request.replaces_original)),
            is_inherited: was_inherited && !request.replaces_original,
            // With a new URL, `find_keys` reads the directory from the store.
            key_directory: before
                .filter(|store| store.url == url || store.successor.is_some())
                .map(|store| store.key_directory.clone())
                .unwrap_or_default(),
            successor: before.and_then(|store| store.successor.clone()),
            name,
            url,
            credentials,
            password,
            schedule: Schedule::new(cron, zone).map_err(|error| status::malformed(&error))?,
            keep: Retention::parse(keep.as_deref().unwrap_or(KEEP_DEFAULT))
                .map_err(|error| status::malformed(&error))?,
        })
    }

    pub(super) async fn remove_store(
        &self,
        context: RequestContext,
        request: v1::DeleteBackupStoreRequest,
    ) -> Result<v1::DeleteBackupStoreResponse, Status> {
        let now = self.handle.platform.clock.now();
        let replica = &self.handle.replica;
        let loss = replica.read(|state| loss_of_removal(state, &request.name, now));
        changes::require_consent(loss)?;
        self.handle
            .propose_operation(
                context,
                OperationCommand::RemoveStore { name: request.name },
            )
            .await?;
        Ok(v1::DeleteBackupStoreResponse {})
    }

    pub(super) fn stores(&self) -> v1::ListBackupStoresResponse {
        self.handle.replica.read(|state| {
            let statuses = BackupStatuses::new(state, self.handle.platform.clock.now());
            let stores = state.operations().stores.values().map(|store| {
                v1::list_backup_stores_response::Store {
                    name: store.name.clone(),
                    url: store.url.clone(),
                    credentials: store.credentials.clone().unwrap_or_default(),
                    is_read_only: store.is_read_only,
                    is_inherited: store.is_inherited,
                    key_directory: store.key_directory.clone(),
                    state: statuses.of(&BackupSubject::State(store.name.clone())),
                }
            });
            let original = state.operations().original.as_ref();
            v1::ListBackupStoresResponse {
                stores: stores.collect(),
                avoids_shared_storage: original.is_some_and(|original| !original.shared.is_empty()),
                is_confined: state.is_confined(),
            }
        })
    }

    pub(super) async fn backups(
        &self,
        request: v1::ListBackupsRequest,
    ) -> Result<v1::ListBackupsResponse, Status> {
        let name = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name));
        let store = self.store_of(&name, &request.store)?;
        let volumes = std::slice::from_ref(&name);
        let listed = self.list_backups_in(&store, volumes, "").await?;
        let mut response = self.former_backups(&store, &name).await;
        if listed.backups.is_empty()
            && response == v1::ListBackupsResponse::default()
            && listed.error.is_empty()
            && self
                .handle
                .replica
                .read(|state| state.volumes().get(&name).is_none())
        {
            return Err(Status::not_found(format!(
                "there is no pinned volume {name}, and store {} has no backup of one; \
                 `muster volume ls` lists the volumes",
                store.name
            )));
        }

        response.repository = for_restic(&store, &name);
        response
            .warnings
            .extend(store_keys::outdated(&store, &listed));
        if !listed.error.is_empty() {
            response.warnings.push(format!(
                "{}; put an intact copy in its place, or delete it",
                listed.error
            ));
        }
        response.backups.extend(listed.backups);
        Ok(response)
    }

    pub(super) fn store_of(&self, volume: &str, named: &str) -> Result<BackupStore, Status> {
        validate::volume_or_path(volume).map_err(|error| status::malformed(&error))?;
        let subject = BackupSubject::Volume(volume.to_owned());
        self.handle
            .replica
            .read(|state| chosen(state, &subject, named).cloned())
    }

    /// Lists the backups of volumes, which need not exist in the cluster. If `backup_id` is not empty, only that
    /// backup of the first volume is listed.
    pub(super) async fn list_backups_in(
        &self,
        store: &BackupStore,
        volumes: &[String],
        backup_id: &str,
    ) -> Result<v1::VolumeJobStatus, Status> {
        let mut listed = self
            .access_store(store, volumes, Action::List, backup_id)
            .await?;
        self.handle
            .replica
            .read(|state| choice::add_origins(state, volumes, &mut listed));
        Ok(listed)
    }

    /// Runs a job against the store on this host. It concerns the repositories of `volumes`, or that of the cluster's
    /// state if the list is empty.
    pub(super) async fn access_store(
        &self,
        store: &BackupStore,
        volumes: &[String],
        action: Action,
        backup_id: &str,
    ) -> Result<v1::VolumeJobStatus, Status> {
        let config = &self.handle.config;
        let volume = volumes.first();
        let mut parts = Vec::new();
        for other_volume in volumes.iter().skip(1) {
            parts.push(self.repository_job(store, Some(other_volume))?);
        }
        let job = v1::VolumeJob {
            action: action.into(),
            parts,
            backup_id: backup_id.to_owned(),
            ..self.repository_job(store, volume)?
        };
        match timeout(ACCESS_MAX, config.preflight.access_store(job, Vec::new())).await {
            Ok(status) if status.state() == JobState::Done => Ok(status),
            Ok(status) if status.is_wrong_password && volume.is_none() => {
                Err(Status::failed_precondition(format!(
                    "{} has backups with another password; give it with --password-file, or \
                     choose an empty place",
                    store.url
                )))
            }
            Ok(status) => Err(Status::failed_precondition(status.error)),
            Err(_elapsed) => Err(Status::failed_precondition(format!(
                "{} does not respond in time; check it from the leader's host",
                store.url
            ))),
        }
    }

    /// Returns a job that has only the repository of a volume, or that of the cluster's state for `None`.
    fn repository_job(
        &self,
        store: &BackupStore,
        volume: Option<&String>,
    ) -> Result<v1::VolumeJob, Status> {
        let cluster_key = &self.handle.config.cluster_key;
        let volume = volume.map(String::as_str);
        let repository = self
            .handle
            .replica
            .read(|state| backup_stores::repository(state, cluster_key, store, volume, None));
        let repository = v1::BackupRepository {
            tries_newest_keys: volume.is_none() && store.successor.is_none(),
            ..repository.map_err(Status::failed_precondition)?
        };
        Ok(v1::VolumeJob {
            repository: Some(repository),
            ..v1::VolumeJob::default()
        })
    }
}

/// Returns the location of a volume's repository in the form that the restic program takes.
pub(super) fn for_restic(store: &BackupStore, volume: &str) -> String {
    let location = StoreLocation::parse(&store.place());
    location
        .map(|location| location.for_restic(&backup_stores::directory(volume)))
        .unwrap_or_default()
}

fn credentials(
    location: &StoreLocation,
    given: Option<String>,
    before: Option<&BackupStore>,
) -> Result<Option<String>, Status> {
    match (location, given) {
        (StoreLocation::Directory(_), None) => Ok(None),
        (StoreLocation::Directory(_), Some(_)) => Err(Status::invalid_argument(
            "a directory needs no credentials; leave out --credentials",
        )),
        (StoreLocation::S3 { .. }, given) => given
            .or_else(|| before?.credentials.clone())
            .map(Some)
            .ok_or_else(|| {
                Status::invalid_argument(
                    "S3 needs credentials; give --credentials with a secret that has \
                 AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…",
                )
            }),
    }
}

/// Returns whether this cluster was restored or recovered, and its original may have written these states.
fn has_original(state: &State, states: &[v1::StoredBackup]) -> bool {
    let cluster = state.cluster().filter(|cluster| cluster.incarnation > 1);
    cluster.is_some_and(|cluster| {
        states
            .iter()
            .any(|backup| backup.owner == cluster.id.to_string())
    })
}

/// Returns the loss if an empty store has a new URL. The cluster then forgets the backups at the former URL.
fn loss_of_move_to_empty_place(before: &BackupStore, store: &BackupStore) -> Option<Loss> {
    (before.url != store.url).then(|| {
        let description = format!(
            "store {} starts empty, and leaves its backups behind at {}; copy them to the new place first, or \
             back up each volume afterwards and add the former place with --read-only",
            store.name, before.url
        );
        Loss::new(LossKind::FewerBackups, description)
    })
}

/// Returns the loss if the store is the last one for the default backups.
fn loss_of_removal(state: &State, store: &str, now: Timestamp) -> Option<Loss> {
    let mut stores = state.operations().stores.values();
    if stores.any(|other| other.name != store && !other.is_read_only) {
        return None;
    }
    let mut defaults = default_backups::all(state, now);
    defaults.retain(|_, default| *default != DefaultBackup::NoStore);
    let names: Vec<String> = defaults.into_keys().collect();
    (!names.is_empty()).then(|| {
        let description = format!(
            "the daily backups of {} end, because the cluster has no other store; add one first",
            show::listed(&names, VOLUMES_SHOWN_MAX)
        );
        Loss::new(LossKind::FewerBackups, description)
    })
}

/// Warns of an update that has found no backup to try its password on.
fn unchecked_password_warning(before: &BackupStore, store: &BackupStore) -> Option<String> {
    (before.url == store.url && before.password != store.password).then(|| {
        format!(
            "{} has no backups, so the password may not be that of your earlier ones; if they \
             are elsewhere, repeat the command with --url",
            store.url
        )
    })
}

/// Warns of a store that gets no scheduled backups yet.
fn inherited_store_warning(store: &BackupStore) -> Option<String> {
    let name = &store.name;
    store.is_inherited.then(|| {
        format!(
            "this cluster was restored, and store {name} has backups of its original; it gets no \
             scheduled ones until you run `muster backup-store update --replace-original {name}`"
        )
    })
}

/// Warns if the latest state in the store is that of another cluster, which may still write there.
fn other_cluster_warning(
    state: &State,
    store: &BackupStore,
    states: &[v1::StoredBackup],
) -> Option<String> {
    let other = states.last()?.owner.split(RESTORED).next()?;
    (state.cluster()?.id.to_string() != other).then(|| {
        format!(
            "{} has backups of cluster {other}; give each cluster a place of its own, or only \
             restore from this one, with `muster backup-store update --read-only {}`",
            store.url, store.name
        )
    })
}

/// Returns the store for a subject's backups. In order of preference, that is the named store, the store of its
/// policy, the store of its last backup, and the cluster's only store.
pub(super) fn chosen<'a>(
    state: &'a State,
    subject: &BackupSubject,
    named: &str,
) -> Result<&'a BackupStore, Status> {
    let operations = state.operations();
    let stores = &state.operations().stores;
    let name = if named.is_empty() {
        usual_store(state, subject)
    } else {
        Some(named.to_owned())
    };
    match (name, operations.only_store()) {
        (Some(name), _) => stores
            .get(&name)
            .ok_or_else(|| rejected(OperationError::NoStore(name))),
        (None, Some(only)) => Ok(only),
        (None, None) if !stores.is_empty() => Err(Status::failed_precondition(
            "the cluster has several backup stores; choose one with --store",
        )),
        (None, None) => Err(Status::failed_precondition(
            "the cluster has no backup store; add one with `muster backup-store add STORE URL`",
        )),
    }
}

/// Returns the store of the subject's policy, or else the store of its last backup. If the keys of that store were
/// rotated since, returns its successor.
fn usual_store(state: &State, subject: &BackupSubject) -> Option<String> {
    if let Some((policy, _)) = backups::policies(state).remove(subject)
        && !policy.store.is_empty()
    {
        return Some(policy.store);
    }
    let operations = state.operations();
    let (_, last_store) = operations.record(subject)?.success.clone()?;
    let successor = operations
        .stores
        .get(&last_store)
        .and_then(|store| store.successor.clone());
    Some(successor.unwrap_or(last_store))
}
