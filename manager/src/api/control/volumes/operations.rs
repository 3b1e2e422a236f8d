//! Requests that begin, show or cancel a move, a backup or a restore.

use std::collections::BTreeSet;

use muster_core::{
    command::{Command, OperationCommand},
    operations::{
        OperationError, OperationFailure, OperationKind, OperationSpec, VolumeOperation, backups,
        moves::{self, VolumeGroup},
    },
    stack::ClusterView,
    state::{BackupSubject, State},
    volumes::node_name,
};
use muster_proto::v1::{self, volume_operation::Kind};
use muster_types::{
    backup::{BackupMethod, BackupPolicy, Retention},
    id::{NodeId, OperationId},
    node::NodeState,
    validate,
    waiting::{FilterFailure, VolumeObstacle},
};
use tonic::Status;

use super::{Control, check_exists, check_local, chosen_node, rejected, stores, volume_name};
use crate::{
    api::control::request::{Repetition, RequestContext},
    ca::backup_stores,
    leader::operations::jobs,
    status,
};

/// Maximum length of a backup's command, which is stored with the operation.
const COMMAND_BYTES_MAX: usize = 16 << 10;

impl Control {
    pub(super) async fn begin_move(
        &self,
        context: RequestContext,
        request: v1::MoveVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        self.begin_operation(context, |view| {
            let name = readable(view, request.name)?;
            let group = VolumeGroup::of(view.state, &name);
            let to = target(view, &group, chosen_node(view.state, &request.node)?)?;
            let kind = OperationKind::Move {
                to,
                is_drain: false,
            };
            Ok(OperationSpec {
                id: context.operation(),
                volumes: group.names,
                kind,
                bytes_per_second: request.bytes_per_second,
            })
        })
        .await
    }

    pub(super) async fn begin_backup(
        &self,
        context: RequestContext,
        request: v1::BackUpVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        if request
            .command
            .as_ref()
            .is_some_and(|command| command.len() > COMMAND_BYTES_MAX)
        {
            return Err(Status::invalid_argument(
                "the command is longer than 16 KiB; put it into a script",
            ));
        }
        self.begin_operation(context, |view| {
            let subject = match request.name.as_str() {
                "" => BackupSubject::State(request.store.clone()),
                _ => BackupSubject::Volume(readable(view, request.name)?),
            };
            if matches!(subject, BackupSubject::State(_))
                && backups::in_progress(view.state, &subject).is_some()
            {
                return Err(Status::unavailable(
                    "another backup of the cluster's state is in progress; try again in a moment",
                ));
            }
            let store = stores::chosen(view.state, &subject, &request.store)?
                .name
                .clone();
            let own = backups::policies(view.state)
                .remove(&subject)
                .map(|(policy, _)| policy)
                .unwrap_or_default();
            let method = match (request.method.as_deref(), request.command.as_deref()) {
                (method, None) if method.is_none_or(|method| method == own.method.name()) => {
                    own.method
                }
                (method, command) => {
                    BackupMethod::parse(method, command).map_err(Status::invalid_argument)?
                }
            };
            let keep = match &request.keep {
                Some(keep) => Retention::parse(keep).map_err(|error| status::malformed(&error))?,
                // It would take the place of the scheduled backup of its day, which may be the good one.
                None if own.store == store
                    && (own.schedule.is_none()
                        || own.keep.0.keys().all(|period| period == "last")) =>
                {
                    own.keep
                }
                None => Retention::default(),
            };
            let schedule = own.schedule.filter(|_| own.store == store);
            let policy = BackupPolicy {
                store,
                method,
                keep,
                schedule,
            };
            let spec = backups::spec(
                view,
                context.operation(),
                &subject,
                policy,
                None,
                request.checks,
            );
            Ok(OperationSpec {
                bytes_per_second: request.bytes_per_second,
                ..spec
            })
        })
        .await
    }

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
            request.new_name
        };
        validate::named_volume(&name, &Default::default())
            .map_err(|error| status::malformed(&error))?;
        let (store, listed) = self
            .read_repository(&of, &request.store, &request.backup_id)
            .await?;
        // A dump cannot take the place of the files. Beside regular dumps, a backup of files is probably outdated.
        let has_regular_dumps = self.handle.replica.read(|state| {
            let policy = backups::policies(state).remove(&BackupSubject::Volume(of.clone()));
            policy.is_some_and(|(policy, _)| matches!(policy.method, BackupMethod::Command(_)))
        });
        let wants_files = name == of && !has_regular_dumps;
        let of_files = listed
            .backups
            .iter()
            .rfind(|backup| wants_files && !backup.is_dump);
        let backup = of_files.or(listed.backups.last()).ok_or_else(|| {
            if listed.error.is_empty() {
                Status::not_found(format!("store {} has no backup of volume {of}; check the name, or choose another store with --store", store.name))
            } else {
                Status::failed_precondition(format!("{}, and there is no other; choose another store with --store", listed.error))
            }
        })?;
        let mut warnings = Vec::new();
        if !listed.error.is_empty() {
            warnings.push(format!(
                "{}, and may be later than the one that is restored",
                listed.error
            ));
        }
        if listed.backups.last() != Some(backup) {
            let made_at = muster_types::time::Timestamp::from_millis(backup.created_at);
            warnings.push(format!("the latest backup is a dump, so this restores the files of {made_at}; --as restores the dump"));
        }
        if backup.is_dump && name == of {
            return Err(Status::failed_precondition(format!(
                "that backup has the output of a command, not the files of volume {of}; restore it with --as NAME and load its \
                 file `dump`, or choose another with --from"
            )));
        }
        let key = listed.secrets.clone().unwrap_or_default().key;
        let key =
            backup_stores::seal(&self.handle.config.cluster_key, &key).map_err(Status::internal)?;
        self.refresh(&name).await?;
        let begun = self.begin_operation(context, |view| {
            let state = view.state;
            check_local(state, &name)?;
            let has_data = state.volumes().get(&name).map_or_else(
                || check_exists(state, &name).is_ok(),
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
                store: store.name,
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

    async fn begin_operation(
        &self,
        context: RequestContext,
        spec: impl FnOnce(ClusterView<'_>) -> Result<OperationSpec, Status>,
    ) -> Result<v1::VolumeOperation, Status> {
        let nodes: Vec<NodeId> = self
            .handle
            .replica
            .read(|state| state.nodes().map(|node| node.id).collect());
        futures_util::future::join_all(nodes.into_iter().map(|node| self.known_state(node))).await;
        let (liveness, now) = (
            self.handle.leases.liveness(),
            self.handle.platform.clock.now(),
        );
        let inspect = |state: &State| {
            let spec = spec(ClusterView {
                state,
                liveness: &liveness,
                now,
            })?;
            moves::check_beginning(state, &spec).map_err(rejected)?;
            Ok(spec)
        };
        if let Repetition::New(spec) = self.inspect(context.first(), inspect)? {
            self.propose_operation(context, OperationCommand::Begin(spec))
                .await?;
        }
        self.show_operation(context.operation())
    }

    pub(super) async fn propose_operation(
        &self,
        context: RequestContext,
        command: OperationCommand,
    ) -> Result<(), Status> {
        let command = Command::from(command);
        self.check_first(&command)?;
        self.begin_volumes().await?;
        self.propose(context.first(), command).await?;
        self.handle.operations.notify_one();
        Ok(())
    }

    pub(super) async fn cancel_operation(
        &self,
        context: RequestContext,
        request: v1::CancelVolumeOperationRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        let name = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name));
        let idle = || {
            Status::failed_precondition(format!(
                "volume {name} is not being moved, backed up or restored; `muster volume ls` shows its state"
            ))
        };
        let active = |state: &State| {
            state
                .operations()
                .of_volume(&name)
                .map(|row| row.spec.id)
                .ok_or_else(idle)
        };
        if let Repetition::New(id) = self.inspect(context.first(), active)? {
            self.propose_operation(
                context,
                OperationCommand::Fail {
                    id,
                    failure: OperationFailure::Cancelled,
                },
            )
            .await?;
        }
        self.handle.replica.read(|state| {
            let cancelled = state
                .operations()
                .finished
                .iter()
                .rfind(|row| row.spec.has_volume(&name));
            cancelled.map(|row| show(state, row)).ok_or_else(idle)
        })
    }

    pub(super) fn find_operation(
        &self,
        request: v1::GetVolumeOperationRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        self.show_operation(
            request
                .id
                .parse()
                .map_err(|error| status::malformed(&error))?,
        )
    }

    fn show_operation(&self, id: OperationId) -> Result<v1::VolumeOperation, Status> {
        let shown = self
            .handle
            .replica
            .read(|state| Some(show(state, state.operations().get(id)?)));
        shown.ok_or_else(|| {
            Status::not_found(
                "the managers do not know the operation any more; `muster events` shows its result",
            )
        })
    }
}

/// Returns the name of a pinned volume whose node is not down.
fn readable(view: ClusterView<'_>, wanted: String) -> Result<String, Status> {
    let (state, name) = (view.state, volume_name(view.state, wanted));
    check_exists(state, &name)?;
    check_local(state, &name)?;
    let volume = state
        .volumes()
        .get(&name)
        .ok_or_else(|| rejected(OperationError::NotPinned(name.clone())))?;
    if let Some(node) = volume
        .node
        .filter(|node| view.liveness.of(*node) == NodeState::Down)
    {
        let obstacle = VolumeObstacle::Node {
            node: node_name(state, node),
            rejection: FilterFailure::NodeDown,
        };
        return Err(Status::failed_precondition(obstacle.describe(&name)));
    }
    Ok(name)
}

fn target(
    view: ClusterView<'_>,
    group: &VolumeGroup<'_>,
    named: Option<NodeId>,
) -> Result<NodeId, Status> {
    match named {
        Some(node) => group.check_target(view, node).map(|()| node),
        None => group
            .targets(view)
            .and_then(|nodes| nodes.first().copied().ok_or(OperationError::Stale)),
    }
    .map_err(rejected)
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

pub(super) fn show(state: &State, row: &VolumeOperation) -> v1::VolumeOperation {
    let (kind, backup) = match &row.spec.kind {
        OperationKind::Move { .. } => (Kind::Move, None),
        OperationKind::Backup { .. } => (Kind::Backup, row.output.backup.as_ref()),
        OperationKind::Restore { backup, .. } => (Kind::Restore, Some(backup)),
    };
    let starting: BTreeSet<_> = row
        .starting_tasks(state)
        .map(|task| task.service_name.clone())
        .collect();
    let error = row
        .failure
        .as_ref()
        .map(ToString::to_string)
        .or_else(|| row.output.retention_error.clone());
    v1::VolumeOperation {
        warnings: Vec::new(),
        id: row.spec.id.to_string(),
        kind: kind.into(),
        step: jobs::wire_step(row.step).into(),
        volumes: row.spec.volumes.clone(),
        node_name: row
            .spec
            .target()
            .or(row.source)
            .map(|node| node_name(state, node))
            .unwrap_or_default(),
        store: row.spec.store().unwrap_or_default().to_owned(),
        done_bytes: row.done_bytes,
        total_bytes: row.total_bytes,
        error: error.unwrap_or_default(),
        backup: backup.map(|backup| v1::StoredBackup {
            id: backup.id.clone(),
            created_at: backup.created_at,
            size_bytes: backup.size_bytes,
            added_bytes: backup.added_bytes,
            ..v1::StoredBackup::default()
        }),
        is_store_local: row.output.is_store_local,
        frozen_ms: row.output.frozen_ms,
        starting_services: starting.into_iter().collect(),
    }
}
