//! Begins a restore. The leader lists the store and chooses the backup here, so the operation names one exact backup.
//!
//! A volume that is restored under its own name brings along the volumes of its group that were backed up at the same
//! moment, unless the request asks for it alone.

use muster_ca::backup_stores;
use muster_core::{
    cluster::liveness::ClusterView,
    state::{BackupStore, OperationSpec, RestoredPath, State, StoredBackup},
    volumes::{
        operations::{groups, lost_homes, moves::VolumeGroup},
        owners,
    },
};
use muster_proto::v1::{self, stored_backup::Origin};
use muster_types::{
    file::SealedContent, id::NodeId, mount::plain_path, node::NodeState, parse::QuotedInput, show,
    validate,
};
use tonic::Status;

use super::{
    NAMED_MAX, VolumesApi, check_exists, check_idle, check_local, chosen_node,
    operations::{readable_volume, target_node},
    restore_spec::{self, RestorePart},
    volume_name,
};
use crate::{
    api::handling::request::{Repetition, RequestContext},
    leader::operations::{choice::Listing, jobs},
    status,
};

impl VolumesApi {
    /// `path` is the only file or directory to restore.
    pub(super) async fn begin_restore(
        &self,
        context: RequestContext,
        request: v1::RestoreVolumeRequest,
        path: Option<String>,
    ) -> Result<v1::VolumeOperation, Status> {
        if let Repetition::Done(_) = self.handle.inspect(context.first(), |_| Ok(()))? {
            return self.show_operation(context.operation());
        }
        let replica = &self.handle.replica;
        let named = replica.read(|state| volume_name(state, request.name.clone()));
        let source_name = match request.source.as_str() {
            "" => named.clone(),
            source => replica.read(|state| {
                check_exists(state, &named).map(|()| volume_name(state, source.to_owned()))
            })?,
        };
        let is_in_place = request.new_name.is_empty();
        let name = if is_in_place {
            named
        } else {
            plain_path(&request.new_name)
        };
        validate::volume_or_path(&name).map_err(|error| status::malformed(&error))?;
        // Otherwise the new volume gets a dump as its only file.
        let needs_data = is_in_place || name == source_name;
        let is_grouped = name == source_name && !request.is_alone && path.is_none();
        let group = replica.read(|state| {
            if is_grouped {
                groups::written_with(state, &source_name)
            } else {
                vec![source_name.clone()]
            }
        });
        let (store, repository) = self
            .stores
            .read_repositories(&group, &request.store, &request.backup_id)
            .await?;
        let listing = Listing {
            store: &store.name,
            volumes: &group,
            status: &repository,
        };
        let wants_files = path.is_some() || (needs_data && request.command.is_none());
        let (backup, mut warnings) = replica
            .read(|state| choose(state, &listing, &request.backup_id, wants_files, is_grouped))?;
        let loads_dump = backup.is_dump && needs_data;
        check_options(&request, backup, loads_dump, path.is_some())?;
        let mut parts = vec![RestorePart {
            target: name.clone(),
            ..self.part_in_place(&source_name, &store, &repository, backup)?
        }];
        if loads_dump {
            let command = request.command.as_deref();
            let service = request.service.as_deref();
            let load = replica.read(|state| {
                restore_spec::dump_load(state, &name, &source_name, command, service)
            })?;
            parts[0].load = Some(load);
        }
        for (companion, repository, companion_backup) in listing.companions(backup) {
            if let Some(companion_backup) = companion_backup {
                parts.push(self.part_in_place(companion, &store, repository, companion_backup)?);
            }
        }
        let volumes: Vec<String> = parts.iter().map(|part| part.target.clone()).collect();
        if is_grouped {
            warnings
                .extend(replica.read(|state| left_out_warnings(state, backup, &group, &volumes)));
        } else if is_in_place && name != source_name {
            warnings.push(format!(
                "backup {} is one of volume {source_name}, which stays as it is; no other volume than \
                 {name} is restored",
                backup.short_id()
            ));
        }
        for name in &volumes {
            self.refresh(name).await?;
        }
        let begun = self.begin_operation(context, |view| {
            let state = view.state;
            volumes
                .iter()
                .try_for_each(|name| check_local(state, name))?;
            if !is_in_place && has_data(state, &name) {
                return Err(Status::already_exists(format!(
                    "a volume named {name} exists already; choose another name for --as, or replace \
                     its data with `muster volume restore {name} --from {}`",
                    backup.short_id()
                )));
            }
            let named_node = chosen_node(state, &request.node)?;
            let to = if is_in_place && path.is_some() {
                node_with_data(view, &name, named_node)?
            } else {
                restore_target(view, &volumes, named_node)?
            };
            let path = path.map(|path| RestoredPath { path, is_in_place });
            Ok(OperationSpec {
                id: context.operation(),
                volumes,
                kind: restore_spec::kind(state, to, &store.name, &parts, path)?,
                bytes_per_second: request.bytes_per_second,
            })
        });
        Ok(v1::VolumeOperation {
            warnings,
            ..begun.await?
        })
    }

    /// Returns the part that gives a volume the files of its own backup.
    fn part_in_place(
        &self,
        name: &str,
        store: &BackupStore,
        repository: &v1::VolumeJobStatus,
        backup: &v1::StoredBackup,
    ) -> Result<RestorePart, Status> {
        let key = repository.secrets.clone().unwrap_or_default().key;
        Ok(RestorePart {
            target: name.to_owned(),
            source: name.to_owned(),
            key: self.sealed(&key)?,
            backup: backup_to_restore(store, backup),
            load: None,
        })
    }

    pub(super) fn sealed(&self, key: &[u8]) -> Result<SealedContent, Status> {
        backup_stores::seal(&self.handle.config.cluster_key, key).map_err(Status::internal)
    }
}

/// Rejects the options that have no meaning for the chosen backup.
fn check_options(
    request: &v1::RestoreVolumeRequest,
    backup: &v1::StoredBackup,
    loads_dump: bool,
    has_path: bool,
) -> Result<(), Status> {
    let id = backup.short_id();
    if has_path && backup.is_dump {
        return Err(Status::failed_precondition(format!(
            "backup {id} has the output of a command, and no files; leave out --path, or choose another \
             with --from"
        )));
    }
    if !loads_dump && (request.command.is_some() || request.service.is_some()) {
        return Err(Status::failed_precondition(format!(
            "--command and --service load a dump into the volume itself, which this restore of backup {id} \
             does not; leave them out, or choose a dump with --from and without --as"
        )));
    }
    Ok(())
}

/// Returns the node that has the present data of a volume, into which a path can be restored.
fn node_with_data(
    view: ClusterView<'_>,
    name: &str,
    named: Option<NodeId>,
) -> Result<NodeId, Status> {
    let state = view.state;
    readable_volume(view, name.to_owned())?;
    check_idle(state, name)?;
    let volume = state.volumes().get(name);
    let present = volume.filter(|volume| state.volumes().is_present(volume));
    let Some(node) = present.and_then(|volume| volume.node) else {
        return Err(Status::failed_precondition(format!(
            "volume {name} has no data to put the path into; restore all of it, or add --as NAME"
        )));
    };
    if named.is_some_and(|named| named != node) {
        return Err(Status::invalid_argument(
            "a path is restored on the node of its volume; leave out --node, or add --as NAME",
        ));
    }
    Ok(node)
}

pub(super) fn backup_to_restore(store: &BackupStore, backup: &v1::StoredBackup) -> StoredBackup {
    StoredBackup {
        is_foreign: store.is_inherited && backup.origin() != Origin::Own,
        ..jobs::stored(backup)
    }
}

/// Returns whether the pinned volume has data or, if the name is not pinned, whether any node has data under it.
fn has_data(state: &State, name: &str) -> bool {
    match state.volumes().get(name) {
        Some(volume) => volume.content.has_data(),
        None => state.volumes().copies(name).any(|(_, copy)| copy.is_data()),
    }
}

/// Returns the backup with this id, or the latest one for an empty id, with warnings. Rejects a backup whose restore
/// would combine files of different moments.
fn choose<'a>(
    state: &State,
    listing: &Listing<'a>,
    id: &str,
    wants_files: bool,
    is_grouped: bool,
) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
    let name = &listing.volumes[0];
    let backups = &listing.status.backups;
    let (backup, warnings) = if id.is_empty() {
        listing.latest(state, wants_files)?
    } else {
        let backup = backups.last().ok_or_else(|| {
            Status::not_found(format!(
                "there is no backup {} of volume {name} in store {}; `muster volume backups VOLUME` \
                 lists those of a volume",
                QuotedInput(id),
                listing.store
            ))
        })?;
        (backup, Vec::new())
    };
    // A dump is always made alone.
    if backup.is_dump {
        return Ok((backup, warnings));
    }
    listing.check_complete(backup)?;
    let is_of_group = |volume: &String| listing.volumes.contains(volume);
    if let Some(group_backup) = listing.last_group_backup(backup) {
        return Err(Status::failed_precondition(format!(
            "the latest backup of volume {name} was made alone; restore it with --only, or \
             restore the last one of its group with `--from {}`",
            group_backup.short_id()
        )));
    }
    let mut outside_group = backup.others.iter().filter(|volume| {
        is_grouped && !is_of_group(volume) && common_stack(state, name, volume).is_none()
    });
    if let Some(volume) = outside_group.find(|volume| state.volumes().get(volume).is_some()) {
        return Err(Status::failed_precondition(format!(
            "volume {volume} was backed up together with {name}, but no task writes to both now; \
             restore each with --only"
        )));
    }
    Ok((backup, warnings))
}

/// Returns the stack that owns both volumes.
fn common_stack<'a>(state: &'a State, first: &str, second: &str) -> Option<&'a str> {
    owners::of(state, first).filter(|stack| owners::of(state, second) == Some(*stack))
}

/// Warns of volumes that belong to the backup or to the group, and are not among the restored ones.
fn left_out_warnings(
    state: &State,
    backup: &v1::StoredBackup,
    group: &[String],
    restored: &[String],
) -> Vec<String> {
    let name = &group[0];
    let mut warnings = Vec::new();
    for volume in group.iter().filter(|volume| !restored.contains(volume)) {
        warnings.push(format!(
            "volume {volume}, which a task writes together with {name}, is not part of this \
             backup, and is not restored"
        ));
    }
    let mut of_stack = Vec::new();
    for volume in backup
        .others
        .iter()
        .filter(|volume| !restored.contains(volume))
    {
        if common_stack(state, name, volume).is_some() {
            of_stack.push(volume.clone());
        } else {
            warnings.push(format!(
                "volume {volume} was backed up together with this one; restore its backup of the \
                 same time, too"
            ));
        }
    }
    if let Some(stack) = owners::of(state, name).filter(|_| !of_stack.is_empty()) {
        warnings.push(format!(
            "this leaves out {}; `muster stack restore {stack} --backup {}` restores all volumes of \
             that moment",
            show::listed(&of_stack, NAMED_MAX),
            backup.short_id()
        ));
    }
    warnings
}

/// Returns the node to restore to. A volume stays on its node while that node is up, unless the user names another
/// one. Otherwise it stays with its stack.
pub(super) fn restore_target(
    view: ClusterView<'_>,
    volumes: &[String],
    named: Option<NodeId>,
) -> Result<NodeId, Status> {
    let name = &volumes[0];
    let current_node = view
        .state
        .volumes()
        .get(name)
        .and_then(|volume| volume.node);
    let group = VolumeGroup::of(view.state, name);
    if let Some(node) = current_node
        && view.liveness.of(node) == NodeState::Ready
    {
        if named.is_none_or(|named| named == node) {
            return Ok(node);
        }
        if let Some(other) = group.names.iter().find(|member| !volumes.contains(member)) {
            return Err(Status::failed_precondition(format!(
                "a task needs volume {name} on one node with volume {other}; leave out --node, and use \
                 `muster volume move VOLUME` afterwards"
            )));
        }
    }
    let node = named.or_else(|| lost_homes::successor(view, name));
    target_node(view, &group, node)
}
