//! Begins, shows and cancels operations on volumes. An operation is a move, a backup, a restore or a verification.
//!
//! The id of an operation derives from the id of its request, so a repeated request finds the operation that it
//! began.

use std::collections::BTreeSet;

use muster_core::{
    cluster::liveness::{ClusterView, Liveness},
    command::OperationCommand,
    rejection::OperationError,
    services::members,
    state::{OperationFailure, OperationKind, OperationSpec, State, VolumeOperation},
    volumes::{
        node_name,
        operations::{moves, moves::VolumeGroup, standbys},
    },
};
use muster_proto::v1::{self, volume_operation::Kind};
use muster_types::{
    id::{NodeId, OperationId},
    node::NodeState,
    task::Task,
    waiting::{FilterFailure, VolumeObstacle},
};
use tonic::Status;

use super::{
    VolumesApi, backup_status::verification_duration_ms, check_exists, check_local, chosen_node,
    rejected, volume_name,
};
use crate::{
    api::handling::request::{Repetition, RequestContext},
    leader::operations::jobs,
    status,
};

/// Checks that the operation can begin, and that a restore discards no standby copy of a lost host.
fn check_beginning(view: ClusterView<'_>, spec: &OperationSpec) -> Result<(), Status> {
    moves::check_beginning(view.state, spec).map_err(rejected)?;
    if spec.is_restore() && spec.target().is_some() {
        for name in &spec.volumes {
            standbys::check_replacement(view, name)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
    }
    Ok(())
}

impl VolumesApi {
    pub(super) async fn begin_move(
        &self,
        context: RequestContext,
        request: v1::MoveVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        self.begin_operation(context, |view| {
            let name = readable_volume(view, request.name)?;
            let group = VolumeGroup::of(view.state, &name);
            let to = target_node(view, &group, chosen_node(view.state, &request.node)?)?;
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

    /// Proposes the operation that `spec` builds, unless the request was carried out before. It first waits until the
    /// state of every node is known.
    pub(super) async fn begin_operation(
        &self,
        context: RequestContext,
        spec: impl FnOnce(ClusterView<'_>) -> Result<OperationSpec, Status>,
    ) -> Result<v1::VolumeOperation, Status> {
        let liveness = self.known_liveness().await;
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            let spec = spec(view)?;
            check_beginning(view, &spec)?;
            Ok(spec)
        };
        if let Repetition::New(spec) = self.handle.inspect(context.first(), inspect)? {
            self.handle
                .propose_operation(context, OperationCommand::Begin(spec))
                .await?;
        }
        self.show_operation(context.operation())
    }

    /// Waits until the state of every node is known, and returns those states.
    pub(super) async fn known_liveness(&self) -> Liveness {
        let nodes: Vec<NodeId> = self
            .handle
            .replica
            .read(|state| state.nodes().map(|node| node.id).collect());
        futures_util::future::join_all(nodes.into_iter().map(|node| self.handle.known_state(node)))
            .await;
        self.handle.leases.liveness()
    }

    /// Returns the operations that `specs` builds, after checking that each one can begin or has begun.
    pub(super) async fn plan_operations(
        &self,
        specs: impl FnOnce(ClusterView<'_>) -> Result<Vec<OperationSpec>, Status>,
    ) -> Result<Vec<OperationSpec>, Status> {
        let liveness = self.known_liveness().await;
        let now = self.handle.platform.clock.now();
        self.handle.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            let specs = specs(view)?;
            for spec in specs
                .iter()
                .filter(|spec| state.operations().get(spec.id).is_none())
            {
                check_beginning(view, spec)?;
            }
            Ok(specs)
        })
    }

    /// Proposes several operations of one request. A repetition of the request begins those that are still missing.
    pub(super) async fn begin_operations(
        &self,
        context: RequestContext,
        specs: Vec<OperationSpec>,
    ) -> Result<Vec<v1::VolumeOperation>, Status> {
        let mut operations = Vec::new();
        for spec in specs {
            let id = spec.id;
            let part = context.about(&id.to_string());
            if let Repetition::New(()) = self.handle.inspect(part.first(), |_| Ok(()))? {
                self.handle
                    .propose_operation(part, OperationCommand::Begin(spec))
                    .await?;
            }
            operations.push(self.show_operation(id)?);
        }
        Ok(operations)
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
        let no_operation = || {
            Status::failed_precondition(format!(
                "volume {name} is not being moved, backed up or restored; `muster volume ls` shows its state"
            ))
        };
        let active_operation = |state: &State| {
            state
                .operations()
                .of_volume(&name)
                .map(|operation| operation.spec.id)
                .ok_or_else(no_operation)
        };
        if let Repetition::New(id) = self.handle.inspect(context.first(), active_operation)? {
            self.handle
                .propose_operation(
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
                .rfind(|operation| operation.spec.has_volume(&name));
            cancelled
                .map(|operation| show(state, None, operation))
                .ok_or_else(no_operation)
        })
    }

    pub(super) fn find_operation(
        &self,
        request: v1::GetVolumeOperationRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        let id = request
            .id
            .parse()
            .map_err(|error| status::malformed(&error))?;
        self.show_operation(id)
    }

    pub(super) fn show_operation(&self, id: OperationId) -> Result<v1::VolumeOperation, Status> {
        let liveness = &self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let shown = self.handle.replica.read(|state| {
            let operation = state.operations().get(id)?;
            let view = ClusterView {
                state,
                liveness,
                now,
            };
            let output = operation.output.command_output.as_deref();
            Some(v1::VolumeOperation {
                command_output: output.unwrap_or_default().to_owned(),
                ..show(state, Some(view), operation)
            })
        });
        shown.ok_or_else(|| {
            Status::not_found(
                "the managers do not know the operation any more; `muster events` shows its result",
            )
        })
    }
}

/// Resolves the name of a volume. Rejects a volume that is not pinned, or whose node is down.
pub(super) fn readable_volume(view: ClusterView<'_>, wanted: String) -> Result<String, Status> {
    let state = view.state;
    let name = volume_name(view.state, wanted);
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

/// Checks the node that the user has named for a group of volumes, or else chooses the best one.
pub(super) fn target_node(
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

pub(super) fn show(
    state: &State,
    view: Option<ClusterView<'_>>,
    operation: &VolumeOperation,
) -> v1::VolumeOperation {
    let (kind, backup) = match &operation.spec.kind {
        OperationKind::Move { .. } => (Kind::Move, None),
        OperationKind::Backup { .. } => (Kind::Backup, operation.output.backup.as_ref()),
        OperationKind::Restore { backup, .. } => (Kind::Restore, Some(backup)),
        OperationKind::Verification { .. } => {
            (Kind::Verification, operation.output.backup.as_ref())
        }
    };
    let starting_services: BTreeSet<_> = operation
        .starting_tasks(state)
        .map(|task| task.service_name.clone())
        .collect();
    let error = operation
        .failure
        .as_ref()
        .map(ToString::to_string)
        .or_else(|| operation.output.retention_error.clone());
    let shown_volumes = if operation.spec.is_verification() {
        1
    } else {
        usize::MAX
    };
    let restored_path = operation.spec.restored_path();
    let kept_path = restored_path.and(operation.output.file_paths.first());
    v1::VolumeOperation {
        warnings: Vec::new(),
        command_output: String::new(),
        restored_path: restored_path
            .map(|restored| restored.path.clone())
            .unwrap_or_default(),
        kept_path: kept_path.cloned().unwrap_or_default(),
        id: operation.spec.id.to_string(),
        kind: kind.into(),
        step: jobs::wire_step(operation.step).into(),
        volumes: operation
            .spec
            .volumes
            .iter()
            .take(shown_volumes)
            .cloned()
            .collect(),
        node_name: operation
            .spec
            .writer()
            .or(operation.source)
            .map(|node| node_name(state, node))
            .unwrap_or_default(),
        store: operation.spec.store().unwrap_or_default().to_owned(),
        done_bytes: operation.done_bytes,
        total_bytes: operation.total_bytes,
        error: error.unwrap_or_default(),
        backup: backup.map(|backup| v1::StoredBackup {
            id: backup.id.clone(),
            created_at: backup.created_at,
            size_bytes: backup.size_bytes,
            added_bytes: backup.added_bytes,
            ..v1::StoredBackup::default()
        }),
        is_store_local: operation.output.is_store_local,
        frozen_ms: operation.output.frozen_ms,
        starting_services: starting_services.into_iter().collect(),
        awaited_tasks: operation.jobs_to_finish(state).map(Task::name).collect(),
        awaited_budget: members::check_next_step(state, view, operation)
            .err()
            .map(|why| why.to_string())
            .unwrap_or_default(),
        killed_tasks: operation.output.killed_tasks.clone(),
        is_direct: operation.output.is_direct,
        verified_in_ms: verification_duration_ms(state, operation),
    }
}
