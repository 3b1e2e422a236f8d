//! Nodes for users: display, and changes (check, propose, respond).

mod draining;

use std::sync::Arc;

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, Departure, OperationCommand},
    plan::drain_check,
    state::State,
    volumes::operations::moves,
};
use muster_proto::v1;
use muster_raft::consensus::leadership::Leadership;
use muster_types::{
    id::NodeId,
    node::{Availability, Node, NodeChange, NodeSpec, NodeState, Role, SystemMemory},
    show,
    task::Task,
    validate,
    version::Version,
};
use tonic::{Response, Status};

use crate::{
    api::{
        RpcResult,
        handling::{
            listing, lookup,
            request::{Repetition, RequestContext},
        },
    },
    handle::{
        Handle,
        managers::{Group, Turn},
    },
    status,
};

/// Node that is to be removed.
struct DepartingNode {
    node: Node,
    name: String,
}

/// Change that the requested role requires.
pub(super) enum RoleDue {
    /// The node has the role already, or the request names none.
    Same,
    /// An earlier attempt of the same request has changed the role.
    Done(Version),
    /// The role is to be changed. While `_turn` is held, no other manager is demoted or removed.
    Other { role: Role, _turn: Option<Turn> },
}

impl Handle {
    /// Returns the nodes with what the leader alone knows about them, without querying the other managers.
    /// `None` if this manager does not lead.
    #[must_use]
    pub fn nodes_if_leading(&self) -> Option<Vec<v1::Node>> {
        self.is_leading().then(|| self.nodes())
    }

    /// Returns whether this manager leads as far as it knows. No majority confirms that.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(*self.replica.leadership().borrow(), Leadership::Me { .. })
    }

    fn nodes(&self) -> Vec<v1::Node> {
        let managers = self.managers();
        self.replica.read(|state| {
            let nodes = state.nodes();
            nodes
                .map(|node| listing::node(self, &managers, node))
                .collect()
        })
    }
}

/// Serves the calls that show, change and remove nodes.
#[derive(Debug)]
pub(super) struct NodesApi {
    handle: Arc<Handle>,
}

impl NodesApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn get(&self, wanted: &str) -> RpcResult<v1::GetNodeResponse> {
        self.handle.up_to_date().await?;
        let managers = self.handle.managers();
        let node = self.handle.replica.read(|state| {
            lookup::node(state, wanted).map(|node| listing::node(&self.handle, &managers, node))
        })?;
        Ok(Response::new(v1::GetNodeResponse { node: Some(node) }))
    }

    pub(super) async fn list(&self) -> RpcResult<v1::ListNodesResponse> {
        self.handle.up_to_date().await?;
        let nodes = self.handle.nodes();
        Ok(Response::new(v1::ListNodesResponse { nodes }))
    }

    pub(super) async fn update(
        &self,
        context: RequestContext,
        request: v1::UpdateNodeRequest,
    ) -> Result<v1::UpdateNodeResponse, Status> {
        let keeps_volumes = request.keeps_volumes;
        let (id, read, change) = self.read_node_change(request).await?;
        let mut warnings = Vec::new();
        let mut begins_drain = change.availability == Availability::Drain;
        let role = match change.role {
            Some(role) => self.role_due(context, id, role, &mut warnings).await?,
            None => RoleDue::Same,
        };
        let movable = if begins_drain {
            self.handle
                .replica
                .read(|state| drain_check::movable(state, id))
        } else {
            Vec::new()
        };
        let version = match self
            .handle
            .inspect(context.second(), |state| lookup::member(state, id).cloned())?
        {
            Repetition::Done(version) => version,
            Repetition::New(node) => {
                begins_drain &= node.spec.availability != Availability::Drain;
                match self
                    .handle
                    .replica
                    .read(|state| spec_command(state, &node, read, change, keeps_volumes))
                {
                    Some(command) => self.handle.propose(context.second(), command).await?,
                    None => read,
                }
            }
        };
        if begins_drain {
            warnings.extend(self.unplaceable(id, &movable));
        }
        if begins_drain || keeps_volumes.is_some() {
            let liveness = self.handle.leases.liveness();
            let now = self.handle.platform.clock.now();
            warnings.extend(self.handle.replica.read(|state| {
                moves::stuck(
                    ClusterView {
                        state,
                        liveness: &liveness,
                        now,
                    },
                    id,
                )
            }));
            self.handle.operations.notify_one();
        }
        // The role change comes last. A demoted node is cut off as a manager at once, and this call
        // with it if the call runs on that node.
        let version = match role {
            RoleDue::Same => version,
            RoleDue::Done(changed) => changed.max(version),
            RoleDue::Other { role, _turn } => {
                let version = self
                    .handle
                    .propose(context.first(), Command::ChangeRole { id, version, role })
                    .await?;
                warnings.extend(self.advice());
                version
            }
        };
        Ok(v1::UpdateNodeResponse {
            version: version.0,
            warnings,
        })
    }

    /// Returns the node, the version that the caller read, and the valid change.
    pub(super) async fn read_node_change(
        &self,
        request: v1::UpdateNodeRequest,
    ) -> Result<(NodeId, Version, NodeChange), Status> {
        let wanted = request.node.clone();
        let read = Version(request.version);
        let change = NodeChange::try_from(request).map_err(|error| status::malformed(&error))?;
        validate::node_change(&change).map_err(|error| status::malformed(&error))?;
        self.handle.up_to_date().await?;
        let id = self
            .handle
            .replica
            .read(|state| lookup::node_id(state, &wanted))?;
        if let Some(SystemMemory::Bytes(bytes)) = change.system_memory {
            self.handle
                .replica
                .read(|state| check_system_memory(state, id, bytes))?;
        }
        Ok((id, read, change))
    }

    /// Checks the requested role change. A rejection comes before any change is made.
    pub(super) async fn role_due(
        &self,
        context: RequestContext,
        id: NodeId,
        role: Role,
        warnings: &mut Vec<String>,
    ) -> Result<RoleDue, Status> {
        let node = match self
            .handle
            .inspect(context.first(), |state| lookup::member(state, id).cloned())?
        {
            Repetition::Done(version) => return Ok(RoleDue::Done(version)),
            Repetition::New(node) if node.spec.role == role => return Ok(RoleDue::Same),
            Repetition::New(node) => node,
        };
        let mut turn = None;
        match role {
            Role::Worker => turn = Some(self.handle.can_do_without(id).await?),
            Role::Manager if self.handle.leases.state(id) == NodeState::Down => {
                warnings.push(format!(
                    "node {} is down; it becomes a manager once its daemon is up again",
                    self.handle.replica.read(|state| lookup::name(state, &node))
                ))
            }
            Role::Manager => {}
        }
        Ok(RoleDue::Other { role, _turn: turn })
    }

    /// Waits until the Raft group has let go of a node that was a manager until a moment ago.
    async fn let_go(&self, id: NodeId, name: &str) -> Result<(), Status> {
        match self.handle.out_of_group(id, None).await? {
            Group::Out => Ok(()),
            Group::In => Err(still_in_group(name)),
        }
    }

    /// Warns of tasks that the drain cannot move. The drain is under way, and reports such tasks
    /// itself only to clients that wait for it.
    fn unplaceable(&self, id: NodeId, movable: &[Task]) -> Option<String> {
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        self.handle.replica.read(|state| {
            let name = lookup::name(state, state.node(id)?);
            draining::warning(
                state,
                &name,
                &drain_check::unplaceable_tasks(state, &liveness, now, id, movable),
            )
        })
    }

    fn advice(&self) -> Option<String> {
        muster_types::quorum::advice(self.handle.replica.read(|state| state.managers().count()))
    }

    pub(super) async fn remove(
        &self,
        context: RequestContext,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::RemoveNodeResponse, Status> {
        self.handle.up_to_date().await?;
        let DepartingNode { node, name } = match self
            .handle
            .inspect(context.first(), |state| leaver(state, &request.node))?
        {
            Repetition::Done(_) => return Ok(v1::RemoveNodeResponse::default()),
            Repetition::New(leaver) => leaver,
        };
        let id = node.id;
        let mut turn = None;
        if !request.force {
            self.handle
                .replica
                .read(|state| crate::api::volumes::check_departure(state, id))?;
        }
        match (node.raft_id, request.force) {
            (Some(_), false) => {
                return Err(Status::failed_precondition(format!(
                    "node {name} is a manager; demote it first with `muster node demote {name}`, or, if it is lost for \
                     good, repeat the command with --force"
                )));
            }
            (Some(_), true) if id == self.handle.config.node_id => {
                return Err(Status::failed_precondition(format!(
                    "node {name} leads the managers; demote it first with `muster node demote {name}`, or run `muster \
                     leave` on it"
                )));
            }
            (Some(_), true) => turn = Some(self.handle.can_do_without(id).await?),
            (None, false) => match self.handle.known_state(id).await {
                NodeState::Ready => return Err(still_up(&name)),
                NodeState::Unknown => return Err(not_known_yet(&name)),
                NodeState::Down => self.let_go(id, &name).await?,
            },
            (None, true) => {}
        }
        let departure = Departure::TakenOut;
        self.handle
            .propose(context.first(), Command::RemoveNode { id, departure })
            .await?;
        drop(turn);
        let warnings = node.raft_id.and_then(|_| self.advice());
        Ok(v1::RemoveNodeResponse {
            warnings: warnings.into_iter().collect(),
        })
    }
}

fn check_system_memory(state: &State, id: NodeId, bytes: u64) -> Result<(), Status> {
    let node = lookup::member(state, id)?;
    let name = lookup::name(state, node);
    let reserved = state.reserved_memory(id);
    let total = node
        .description
        .as_ref()
        .map_or(0, |host| host.resources.memory_bytes);
    let left = total.saturating_sub(bytes);
    let [bytes, total] = [bytes, total].map(show::bytes);
    if left == 0 {
        return Err(Status::invalid_argument(format!(
            "node {name} has reported {total} of memory, so {bytes} would leave none for tasks; choose a smaller size"
        )));
    }
    if left < reserved.min(node.task_memory()) {
        return Err(Status::failed_precondition(format!(
            "the tasks of node {name} reserve {} of its {total}, so it cannot keep {bytes}; choose a \
             smaller size, or move tasks away first",
            show::bytes(reserved)
        )));
    }
    Ok(())
}

/// Returns the command for everything but the role. `None` if the request is only about the role.
pub(super) fn spec_command(
    state: &State,
    node: &Node,
    read: Version,
    change: NodeChange,
    keeps_volumes: Option<bool>,
) -> Option<Command> {
    let spec = NodeSpec {
        availability: change.availability,
        labels: change.labels,
        role: node.spec.role,
        as_written: change.as_written.unwrap_or(node.spec.as_written.clone()),
        system_memory: change.system_memory.unwrap_or(node.spec.system_memory),
        public_ips: change.public_ips.unwrap_or(node.spec.public_ips.clone()),
    };
    let drains = spec.availability == Availability::Drain
        && (keeps_volumes.is_some() || node.spec.availability != Availability::Drain);
    let keeps_volumes = keeps_volumes.unwrap_or_default();

    if drains
        && state
            .volumes()
            .pinned()
            .any(|volume| volume.node == Some(node.id))
    {
        return Some(
            OperationCommand::Drain {
                id: node.id,
                version: read,
                spec,
                keeps_volumes,
            }
            .into(),
        );
    }
    (change.role.is_none() || spec != node.spec).then_some(Command::UpdateNode {
        id: node.id,
        version: read,
        spec,
    })
}

fn still_in_group(name: &str) -> Status {
    Status::unavailable(format!(
        "the managers still count node {name} as one of them; repeat the command in a moment"
    ))
}

fn not_known_yet(name: &str) -> Status {
    Status::unavailable(format!(
        "the managers have a new leader, which does not know yet whether node {name} is up; repeat the command in a \
         moment, or with --force"
    ))
}

fn still_up(name: &str) -> Status {
    Status::failed_precondition(format!(
        "node {name} is up and would go on running its tasks; drain it with `muster node update --availability drain \
         {name}` and run `muster leave` on it, or repeat with --force"
    ))
}

fn leaver(state: &State, wanted: &str) -> Result<DepartingNode, Status> {
    let node = lookup::node(state, wanted)?;
    Ok(DepartingNode {
        node: node.clone(),
        name: lookup::name(state, node),
    })
}
