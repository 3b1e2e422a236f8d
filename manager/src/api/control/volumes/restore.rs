//! Requests that begin a restore, and the choice of its backup.

use muster_core::{
    operations::{
        OperationKind, OperationSpec, backups,
        moves::VolumeGroup,
        origins::{self, Doubt, ListedBackup, Origin},
    },
    stack::ClusterView,
    state::{BackupSubject, State},
};
use muster_proto::v1::{self, stored_backup::Origin as WireOrigin};
use muster_types::{
    backup::BackupMethod, id::NodeId, mount::plain_path, node::NodeState, show, time::Timestamp,
    validate,
};
use tonic::Status;

use super::{Control, check_local, chosen_node, operations::target, volume_name};
use crate::{
    api::control::request::{Repetition, RequestContext},
    ca::backup_stores,
    leader::operations::jobs,
    status,
};

impl Control {
    pub(super) async fn begin_restore(
        &self,
        context: RequestContext,
        request: v1::RestoreVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        if let Repetition::Done(_) = self.inspect(context.first(), |_| Ok(()))? {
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
        let (store, found) = self
            .read_repository(&of, &request.store, &request.backup_id)
            .await?;
        let (backup, warnings) = self.handle.replica.read(|state| {
            if request.backup_id.is_empty() {
                latest(state, &of, name == of, &store.name, &found)
            } else {
                let named = found.backups.last().map(|backup| (backup, Vec::new()));
                named.ok_or_else(|| Status::internal("the store has listed no backup"))
            }
        })?;
        if backup.is_dump && name == of {
            return Err(Status::failed_precondition(format!(
                "that backup has the output of a command, not the files of volume {of}; restore it with --as NAME and load its \
                 file `dump`, or choose another with --from"
            )));
        }
        let key = found.secrets.clone().unwrap_or_default().key;
        let key =
            backup_stores::seal(&self.handle.config.cluster_key, &key).map_err(Status::internal)?;
        self.refresh(&name).await?;
        let begun = self.begin_operation(context, |view| {
            let state = view.state;
            check_local(state, &name)?;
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
            let to = restore_target(view, &name, chosen_node(state, &request.node)?)?;
            let kind = OperationKind::Restore {
                to,
                store: store.name.clone(),
                of,
                backup: jobs::stored(backup),
                key,
            };
            Ok(OperationSpec {
                id: context.operation(),
                volumes: vec![name],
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

fn listed(backup: &v1::StoredBackup) -> ListedBackup<'_> {
    ListedBackup {
        owner: &backup.owner,
        cluster: &backup.cluster,
        is_dump: backup.is_dump,
        has_shrunk: backup.shrunk_from_bytes.is_some(),
    }
}

pub(super) fn add_origins(state: &State, volume: &str, backups: &mut [v1::StoredBackup]) {
    for backup in backups {
        backup.set_origin(match origins::origin(state, volume, &listed(backup)) {
            Origin::Own => WireOrigin::Own,
            Origin::EarlierVolume => WireOrigin::EarlierVolume,
            Origin::RestoredCluster => WireOrigin::RestoredCluster,
            Origin::OtherCluster => WireOrigin::OtherCluster,
            Origin::Unknown => WireOrigin::Unspecified,
        });
    }
}

/// Returns the backup that `latest` stands for, and warnings.
fn latest<'a>(
    state: &State,
    volume: &str,
    is_in_place: bool,
    store: &str,
    found: &'a v1::VolumeJobStatus,
) -> Result<(&'a v1::StoredBackup, Vec<String>), Status> {
    // A dump cannot take the place of the files. Beside regular dumps, a backup of files is probably outdated.
    let policy = backups::policies(state).remove(&BackupSubject::Volume(volume.to_owned()));
    let has_regular_dumps =
        policy.is_some_and(|(policy, _)| matches!(policy.method, BackupMethod::Command(_)));
    let all = Vec::from_iter(found.backups.iter().map(listed));
    let at = origins::latest(state, volume, &all, is_in_place && !has_regular_dumps)
        .map_err(|doubt| rejection(doubt, volume, store, found))?;
    let (backup, mut warnings) = (&found.backups[at], Vec::new());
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
    if later.iter().any(|later| later.origin == backup.origin) {
        warnings.push(format!("the latest backup is a dump, so this restores the files of {made_at}; --as restores the dump"));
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

fn rejection(doubt: Doubt, volume: &str, store: &str, found: &v1::VolumeJobStatus) -> Status {
    Status::failed_precondition(match doubt {
        Doubt::NoBackup if found.error.is_empty() => {
            return Status::not_found(format!(
                "store {store} has no backup of volume {volume}; check the name, or choose another store with --store"
            ));
        }
        Doubt::NoBackup => format!(
            "{}, and there is no other; choose another store with --store",
            found.error
        ),
        Doubt::Foreign { latest } => format!(
            "store {store} has no backup of this cluster's volume {volume}; the latest is one of {}, and `--from {}` restores it",
            found.backups[latest].describe_origin(),
            found.backups[latest].short_id()
        ),
        Doubt::Shrunk { latest, before } => {
            let latest = &found.backups[latest];
            let before = before.map(|at| {
                format!(
                    ", or the last full one with `--from {}`",
                    found.backups[at].short_id()
                )
            });
            format!(
                "the latest backup of volume {volume} has {} after {}; restore it with `--from {}`{}",
                show::bytes(latest.size_bytes),
                show::bytes(latest.shrunk_from_bytes.unwrap_or_default()),
                latest.short_id(),
                before.unwrap_or_default()
            )
        }
    })
}

/// A volume stays on its node while that is up.
fn restore_target(
    view: ClusterView<'_>,
    name: &str,
    named: Option<NodeId>,
) -> Result<NodeId, Status> {
    let own = view
        .state
        .volumes()
        .get(name)
        .and_then(|volume| volume.node);
    let group = VolumeGroup::of(view.state, name);
    match (
        own.filter(|own| view.liveness.of(*own) == NodeState::Ready),
        group.names.get(1),
    ) {
        (Some(own), _) if named.is_none_or(|named| named == own) => Ok(own),
        (Some(_), Some(other)) => Err(Status::failed_precondition(format!(
            "a task needs volume {name} on one node with volume {other}; leave out --node, and use `muster volume move` afterwards"
        ))),
        (Some(_), None) | (None, _) => target(view, &group, named),
    }
}
