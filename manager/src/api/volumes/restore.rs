//! Requests that begin a restore.

use muster_core::{
    cluster::liveness::ClusterView,
    state::{BackupStore, OperationKind, OperationSpec, RepositoryAccess, State, StoredBackup},
    volumes::operations::{groups, moves::VolumeGroup},
};
use muster_proto::v1::{self, stored_backup::Origin};
use muster_types::{id::NodeId, mount::plain_path, node::NodeState, validate};
use tonic::Status;

use super::{VolumesApi, check_local, chosen_node, operations::target, volume_name};
use crate::{
    api::common::request::{Repetition, RequestContext},
    ca::backup_stores,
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
        let of = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name));
        let is_in_place = request.new_name.is_empty();
        let name = if is_in_place {
            of.clone()
        } else {
            plain_path(&request.new_name)
        };
        validate::volume_or_path(&name).map_err(|error| status::malformed(&error))?;
        let is_grouped = name == of && !request.is_alone;
        let group = self.handle.replica.read(|state| {
            if is_grouped {
                groups::written_with(state, &of)
            } else {
                vec![of.clone()]
            }
        });
        let (store, found) = self
            .stores
            .read_repositories(&group, &request.store, &request.backup_id)
            .await?;
        let listing = Listing {
            store: &store.name,
            volumes: &group,
            found: &found,
        };
        let chosen =
            |state: &State| choose(state, &listing, &request.backup_id, name == of, is_grouped);
        let (backup, mut warnings) = self.handle.replica.read(chosen)?;
        let seal = |found: &v1::VolumeJobStatus| {
            let key = found.secrets.clone().unwrap_or_default().key;
            backup_stores::seal(&self.handle.config.cluster_key, &key).map_err(Status::internal)
        };
        let key = seal(&found)?;
        let mut volumes = vec![name.clone()];
        let mut others = Vec::new();
        for (other, found, own) in listing
            .companions(backup)
            .filter(|(_, _, own)| own.is_some())
        {
            volumes.push(other.clone());
            others.push(RepositoryAccess {
                key: Some(seal(found)?),
                backup: own.map(|own| restored(&store, own)),
            });
        }
        if is_grouped {
            warnings.extend(left_out(backup, &group, &volumes));
        }
        for name in &volumes {
            self.refresh(name).await?;
        }
        let begun = self.begin_operation(context, |view| {
            let state = view.state;
            volumes
                .iter()
                .try_for_each(|name| check_local(state, name))?;
            let has_data = state.volumes().get(&name).map_or_else(
                || {
                    state
                        .volumes()
                        .copies(&name)
                        .any(|(_, copy)| copy.is_data())
                },
                |volume| volume.content.has_data(),
            );
            if !is_in_place && has_data {
                return Err(Status::already_exists(format!(
                    "a volume named {name} exists already; choose another name for --as"
                )));
            }
            let to = restore_target(view, &volumes, chosen_node(state, &request.node)?)?;
            let kind = OperationKind::Restore {
                to,
                store: store.name.clone(),
                of,
                backup: restored(&store, backup),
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

fn restored(store: &BackupStore, backup: &v1::StoredBackup) -> StoredBackup {
    StoredBackup {
        is_foreign: store.is_inherited && backup.origin() != Origin::Own,
        ..jobs::stored(backup)
    }
}

/// Returns the backup and warnings. Rejects one whose restore would put files of different moments together.
fn choose<'a>(
    state: &State,
    listing: &Listing<'a>,
    id: &str,
    is_in_place: bool,
    is_grouped: bool,
) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
    let name = &listing.volumes[0];
    let backups = &listing.found.backups;
    let (backup, warnings) = if id.is_empty() {
        listing.latest(state, is_in_place)?
    } else {
        (
            backups
                .last()
                .ok_or_else(|| Status::internal("the store has listed no backup"))?,
            Vec::new(),
        )
    };
    if backup.is_dump && is_in_place {
        return Err(Status::failed_precondition(format!(
            "that backup has the output of a command, not the files of volume {name}; restore it \
             with --as NAME and load its file `dump`, or choose another with --from"
        )));
    }
    listing.check_complete(backup)?;
    let is_of_group = |other: &String| listing.volumes.contains(other);
    if let Some(whole) = listing.of_group_instead(backup) {
        return Err(Status::failed_precondition(format!(
            "the latest backup of volume {name} was made alone; restore it with --only, or \
             restore the last one of its group with `--from {}`",
            whole.short_id()
        )));
    }
    let mut apart = backup
        .others
        .iter()
        .filter(|other| is_grouped && !is_of_group(other));
    if let Some(other) = apart.find(|other| state.volumes().get(other).is_some()) {
        return Err(Status::failed_precondition(format!(
            "volume {other} was backed up together with {name}, but no task writes to both now; \
             restore each with --only"
        )));
    }
    Ok((backup, warnings))
}

/// Warns of volumes that belong to the backup or to the group, and are not among the restored ones.
fn left_out(backup: &v1::StoredBackup, group: &[String], restored: &[String]) -> Vec<String> {
    let of_group = group
        .iter()
        .filter(|other| !restored.contains(other))
        .map(|other| {
            format!(
                "volume {other}, which a task writes together with {}, is not part of this \
                 backup, and is not restored",
                group[0]
            )
        });
    let of_backup = backup
        .others
        .iter()
        .filter(|other| !restored.contains(other))
        .map(|other| {
            format!(
                "volume {other} was backed up together with this one; restore its backup of the \
                 same time, too"
            )
        });
    of_group.chain(of_backup).collect()
}

/// A volume stays on its node while that is up.
fn restore_target(
    view: ClusterView<'_>,
    volumes: &[String],
    named: Option<NodeId>,
) -> Result<NodeId, Status> {
    let name = &volumes[0];
    let own = view
        .state
        .volumes()
        .get(name)
        .and_then(|volume| volume.node);
    let group = VolumeGroup::of(view.state, name);
    match (
        own.filter(|own| view.liveness.of(*own) == NodeState::Ready),
        group.names.iter().find(|other| !volumes.contains(other)),
    ) {
        (Some(own), _) if named.is_none_or(|named| named == own) => Ok(own),
        (Some(_), Some(other)) => Err(Status::failed_precondition(format!(
            "a task needs volume {name} on one node with volume {other}; leave out --node, and \
             use `muster volume move` afterwards"
        ))),
        (Some(_), None) | (None, _) => target(view, &group, named),
    }
}
