//! Requests that begin a move, and that show or cancel any operation.

use std::collections::BTreeSet;

use muster_core::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    rejection::OperationError,
    services::members,
    state::{OperationFailure, OperationKind, OperationSpec, State, VolumeOperation},
    volumes::{
        node_name,
        operations::{moves, moves::VolumeGroup},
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

use super::{VolumesApi, check_exists, check_local, chosen_node, rejected, volume_name};
use crate::{
    api::common::request::{Repetition, RequestContext},
    leader::operations::jobs,
    status,
};

impl VolumesApi {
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

    pub(super) async fn begin_operation(
        &self,
        context: RequestContext,
        spec: impl FnOnce(ClusterView<'_>) -> Result<OperationSpec, Status>,
    ) -> Result<v1::VolumeOperation, Status> {
        let nodes: Vec<NodeId> = self
            .handle
            .replica
            .read(|state| state.nodes().map(|node| node.id).collect());
        futures_util::future::join_all(nodes.into_iter().map(|node| self.handle.known_state(node)))
            .await;
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let spec = spec(ClusterView {
                state,
                liveness: &liveness,
                now,
            })?;
            moves::check_beginning(state, &spec).map_err(rejected)?;
            Ok(spec)
        };
        if let Repetition::New(spec) = self.handle.inspect(context.first(), inspect)? {
            self.handle
                .propose_operation(context, OperationCommand::Begin(spec))
                .await?;
        }
        self.show_operation(context.operation())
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
        if let Repetition::New(id) = self.handle.inspect(context.first(), active)? {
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
                .rfind(|row| row.spec.has_volume(&name));
            cancelled.map(|row| show(state, None, row)).ok_or_else(idle)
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

    pub(super) fn show_operation(&self, id: OperationId) -> Result<v1::VolumeOperation, Status> {
        let liveness = &self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let shown = self.handle.replica.read(|state| {
            Some(show(
                state,
                Some(ClusterView {
                    state,
                    liveness,
                    now,
                }),
                state.operations().get(id)?,
            ))
        });
        shown.ok_or_else(|| {
            Status::not_found(
                "the managers do not know the operation any more; `muster events` shows its result",
            )
        })
    }
}

/// Returns the name of a pinned volume whose node is not down.
pub(super) fn readable(view: ClusterView<'_>, wanted: String) -> Result<String, Status> {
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

pub(super) fn target(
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
    row: &VolumeOperation,
) -> v1::VolumeOperation {
    let (kind, backup) = match &row.spec.kind {
        OperationKind::Move { .. } => (Kind::Move, None),
        OperationKind::Backup { .. } => (Kind::Backup, row.output.backup.as_ref()),
        OperationKind::Restore { backup, .. } => (Kind::Restore, Some(backup)),
        OperationKind::Verification { .. } => (Kind::Verification, row.output.backup.as_ref()),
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
        volumes: row
            .spec
            .volumes
            .iter()
            .take(if row.spec.is_verification() {
                1
            } else {
                usize::MAX
            })
            .cloned()
            .collect(),
        node_name: row
            .spec
            .writer()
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
        awaited_tasks: row.jobs_to_finish(state).map(Task::name).collect(),
        awaited_budget: members::check_next_step(state, view, row)
            .err()
            .map(|why| why.to_string())
            .unwrap_or_default(),
        killed_tasks: row.output.killed_tasks.clone(),
        is_direct: row.output.is_direct,
        verified_in_ms: super::verification::duration_ms(state, row),
    }
}
