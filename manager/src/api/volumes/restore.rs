//! Begins a restore. The leader lists the store and chooses the backup here, so the operation names one exact backup.
//!
//! A volume that is restored under its own name brings along the volumes that were backed up at the same moment,
//! unless the request asks for it alone.

use muster_ca::backup_stores;
use muster_core::{
    cluster::liveness::ClusterView,
    state::{BackupStore, OperationKind, OperationSpec, RepositoryAccess, State, StoredBackup},
    volumes::operations::{groups, moves::VolumeGroup},
};
use muster_proto::v1::{self, stored_backup::Origin};
use muster_types::{id::NodeId, mount::plain_path, node::NodeState, validate};
use tonic::Status;

use super::{VolumesApi, check_local, chosen_node, operations::target_node, volume_name};
use crate::{
    api::handling::request::{Repetition, RequestContext},
    leader::operations::{choice::Listing, jobs},
    status,
};

impl VolumesApi {
    pub(super) async fn begin_restore(
        &self,
        context: RequestContext,
        request: v1::RestoreVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        if let Repetition::Done(_) = self.handle.inspect(context.first(), |_| Ok(()))? {
            return self.show_operation(context.operation());
        }
        let source_name = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name));
        let is_in_place = request.new_name.is_empty();
        let name = if is_in_place {
            source_name.clone()
        } else {
            plain_path(&request.new_name)
        };
        validate::volume_or_path(&name).map_err(|error| status::malformed(&error))?;
        let is_grouped = name == source_name && !request.is_alone;
        let group = self.handle.replica.read(|state| {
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
        let choose_backup = |state: &State| {
            choose(
                state,
                &listing,
                &request.backup_id,
                name == source_name,
                is_grouped,
            )
        };
        let (backup, mut warnings) = self.handle.replica.read(choose_backup)?;
        let sealed_key = |repository: &v1::VolumeJobStatus| {
            let key = repository.secrets.clone().unwrap_or_default().key;
            backup_stores::seal(&self.handle.config.cluster_key, &key).map_err(Status::internal)
        };
        let key = sealed_key(&repository)?;
        let mut volumes = vec![name.clone()];
        let mut others = Vec::new();
        for (companion, repository, companion_backup) in listing
            .companions(backup)
            .filter(|(_, _, companion_backup)| companion_backup.is_some())
        {
            volumes.push(companion.clone());
            others.push(RepositoryAccess {
                key: Some(sealed_key(repository)?),
                backup: companion_backup
                    .map(|companion_backup| backup_to_restore(&store, companion_backup)),
            });
        }
        if is_grouped {
            warnings.extend(left_out_warnings(backup, &group, &volumes));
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
                    "a volume named {name} exists already; choose another name for --as"
                )));
            }
            let to = restore_target(view, &volumes, chosen_node(state, &request.node)?)?;
            let kind = OperationKind::Restore {
                to,
                store: store.name.clone(),
                of: source_name,
                backup: backup_to_restore(&store, backup),
                key,
                others,
            };
            Ok(OperationSpec {
                id: context.operation(),
                volumes,
                kind,
                bytes_per_second: request.bytes_per_second,
            })
        });
        Ok(v1::VolumeOperation {
            warnings,
            ..begun.await?
        })
    }
}

fn backup_to_restore(store: &BackupStore, backup: &v1::StoredBackup) -> StoredBackup {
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
    is_in_place: bool,
    is_grouped: bool,
) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
    let name = &listing.volumes[0];
    let backups = &listing.status.backups;
    let (backup, warnings) = if id.is_empty() {
        listing.latest(state, is_in_place)?
    } else {
        let backup = backups
            .last()
            .ok_or_else(|| Status::internal("the store has listed no backup"))?;
        (backup, Vec::new())
    };
    if backup.is_dump && is_in_place {
        return Err(Status::failed_precondition(format!(
            "that backup has the output of a command, not the files of volume {name}; restore it \
             with --as NAME and load its file `dump`, or choose another with --from"
        )));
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
    let mut outside_group = backup
        .others
        .iter()
        .filter(|volume| is_grouped && !is_of_group(volume));
    if let Some(volume) = outside_group.find(|volume| state.volumes().get(volume).is_some()) {
        return Err(Status::failed_precondition(format!(
            "volume {volume} was backed up together with {name}, but no task writes to both now; \
             restore each with --only"
        )));
    }
    Ok((backup, warnings))
}

/// Warns of volumes that belong to the backup or to the group, and are not among the restored ones.
fn left_out_warnings(
    backup: &v1::StoredBackup,
    group: &[String],
    restored: &[String],
) -> Vec<String> {
    let of_group = group
        .iter()
        .filter(|volume| !restored.contains(volume))
        .map(|volume| {
            format!(
                "volume {volume}, which a task writes together with {}, is not part of this \
                 backup, and is not restored",
                group[0]
            )
        });
    let of_backup = backup
        .others
        .iter()
        .filter(|volume| !restored.contains(volume))
        .map(|volume| {
            format!(
                "volume {volume} was backed up together with this one; restore its backup of the \
                 same time, too"
            )
        });
    of_group.chain(of_backup).collect()
}

/// Returns the node to restore to. A volume stays on its node while that node is up, unless the user names another
/// one.
fn restore_target(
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
                "a task needs volume {name} on one node with volume {other}; leave out --node, and \
             use `muster volume move` afterwards"
            )));
        }
    }
    target_node(view, &group, named)
}
