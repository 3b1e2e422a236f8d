//! Removes a volume, one of its copies, or its former data.
//!
//! The nodes remove the data before the volume leaves the state, so a removal that fails can be repeated. The node
//! with the current data comes last.

use std::collections::BTreeSet;

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, VolumeCommand},
    rejection::Rejection,
    state::State,
    volumes::{self, VolumeUsers, operations::standbys, removal},
};
use muster_proto::{
    rejection::RejectionReason,
    v1::{
        self,
        volume_request::{Remove, Request},
    },
};
use muster_types::{host_storage::is_path, id::NodeId, validate, volume::VolumeCopy};
use tonic::Status;

use super::{VolumesApi, check_exists, chosen_node, former::check_keeps_data, volume_name};
use crate::{
    api::handling::request::{Repetition, RequestContext},
    dispatcher::volume_requests::confirm_current,
    status,
};

/// A copy to remove.
struct RemovalTarget {
    node: NodeId,
    node_name: String,
    request: Remove,
}

impl VolumesApi {
    /// Removes the data from the nodes. Unless the request names one node, it then removes the volume from the state.
    /// Returns warnings about data that stays.
    pub(super) async fn remove_volume(
        &self,
        context: RequestContext,
        mut request: v1::DeleteVolumeRequest,
    ) -> Result<Vec<String>, Status> {
        request.name = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name.clone()));
        let name = &request.name;
        validate::volume_or_path(name).map_err(|error| status::malformed(&error))?;
        self.refresh(name).await?;
        if request.only_unchanged {
            return self.prune(&request).await.map(|()| Vec::new());
        }
        let confirmation = if request.node.is_empty() || request.force {
            Ok(())
        } else {
            confirm_current(&self.handle.replica, &self.handle.sessions, name).await
        };
        let sessions = self.handle.sessions.volumes();
        let down = self.handle.leases.down_now();
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let targets = targets(state, &down, &request)?;
            if request.node.is_empty() && !request.force {
                let view = ClusterView {
                    state,
                    liveness: &liveness,
                    now,
                };
                standbys::check_removal(view, name).map_err(|error| {
                    Status::failed_precondition(format!(
                        "{error}; or give up that copy with `muster volume rm --force {name}`"
                    ))
                })?;
            }
            Ok(targets)
        };
        let Repetition::New(targets) = self.handle.inspect(context.first(), inspect)? else {
            return Ok(Vec::new());
        };

        confirmation.map_err(|why| {
            Status::failed_precondition(format!(
                "this may be the last copy of volume {name}, because {why}; try again once \
                 `muster volume ls` shows no problem, or remove it all the same with `muster volume rm --force {name}`"
            ))
        })?;
        let mut reachable = Vec::new();
        let mut warnings = Vec::new();
        let (storage, current_node) = self.handle.replica.read(|state| {
            let current_node = state.volumes().get(name).and_then(|volume| volume.node);
            (volumes::host_storage::of(state, name), current_node)
        });
        for target in targets {
            let node = &target.node_name;
            if let Some(storage) = &storage
                && !request.only_former
            {
                warnings.push(format!(
                    "the files in {} stay on node {node}; another volume or service may use them",
                    storage.path()
                ));
            }
            if let Some(session) = sessions.get(&target.node)
                && !down.contains(&target.node)
            {
                if !request.now {
                    self.handle
                        .replica
                        .read(|state| check_keeps_data(state, target.node))?;
                }
                reachable.push((session, target));
                continue;
            }
            if !request.force || !request.node.is_empty() {
                let alternative = if request.node.is_empty() {
                    format!(", or leave that data there with `muster volume rm --force {name}`")
                } else {
                    String::new()
                };
                return Err(Status::failed_precondition(format!(
                    "volume {name} has data on node {node}, which is down; start that host{alternative}"
                )));
            }
            warnings.push(format!(
                "the data of volume {name} stays on node {node}, which is down"
            ));
        }
        let removed_part = if request.only_former || !request.node.is_empty() {
            "the former data of "
        } else {
            ""
        };
        // Any node may reject the removal, and the current data must not be gone by then.
        reachable.sort_by_key(|(_, target)| Some(target.node) == current_node);
        for (session, target) in reachable {
            let node_name = target.node_name;
            let removed = session.call(Request::Remove(target.request)).await;
            let _ = session
                .survey(&self.handle.replica, vec![name.clone()], false)
                .await;
            removed.map_err(|why| {
                Status::failed_precondition(format!(
                    "{removed_part}volume {name} was not removed from node {node_name}: {why}"
                ))
            })?;
        }
        if request.node.is_empty() {
            self.unpin(context, name, storage.is_some()).await?;
        }
        Ok(warnings)
    }

    /// Removes the volume from the state. `is_on_host` says whether it is host storage, such as a path.
    async fn unpin(
        &self,
        context: RequestContext,
        name: &str,
        is_on_host: bool,
    ) -> Result<(), Status> {
        let sessions = self.handle.sessions.volumes();
        for session in sessions.values() {
            session.latest().admitted.remove(name);
        }
        let command = VolumeCommand::Remove {
            name: name.to_owned(),
        };
        self.handle
            .propose(context.first(), Command::Volumes(command))
            .await?;
        // A node reports the marker at a path only while the cluster looks for that path, so its report changes now.
        if is_on_host {
            self.refresh(name).await?;
        }
        Ok(())
    }
}

/// Returns whether a move has left older files of the volume on a node. A deployment after the removal must not use
/// them.
fn has_superseded_copy(state: &State, name: &str) -> bool {
    let mut copies = state.volumes().copies(name);
    copies.any(|(_, copy)| matches!(copy, VolumeCopy::Superseded(_)))
}

/// Returns the nodes from which the request removes data, each with the request to send to it.
fn targets(
    state: &State,
    down: &BTreeSet<NodeId>,
    request: &v1::DeleteVolumeRequest,
) -> Result<Vec<RemovalTarget>, Status> {
    let name = &request.name;
    let volume_table = state.volumes();
    super::check_idle(state, name)?;
    // Former data outlives its volume.
    if request.former_id.is_empty() {
        check_exists(state, name)?;
    }
    let users = volumes::users(state)
        .remove(name.as_str())
        .unwrap_or_default();
    let pinned = volume_table.get(name);
    let nodes: BTreeSet<NodeId> = match chosen_node(state, &request.node)? {
        Some(node) if request.only_former => [node].into(),
        Some(node) => {
            let node_name = volumes::node_name(state, node);
            let copy = volume_table.copy(name, node);
            if copy.is_none() {
                return Err(Status::not_found(format!(
                    "node {node_name} has no volume {name}; \
                     `muster volume inspect --pretty {name}` shows its copies"
                )));
            }
            let is_outdated =
                pinned.is_some_and(|volume| removal::is_outdated(state, down, volume, node));
            if !is_outdated
                && pinned.is_some_and(|volume| {
                    volume.node == Some(node) || copy == Some(VolumeCopy::Marked(volume.marker()))
                })
            {
                return Err(Status::failed_precondition(format!(
                    "node {node_name} has the current data of volume {name}; leave out --node to \
                     remove the whole volume, or add --former to remove only its former data"
                )));
            }
            [node].into()
        }
        None if request.only_former => {
            return Err(Status::invalid_argument(
                "only_former needs a node; name one",
            ));
        }
        None => {
            if let Some(service) = users.services.first() {
                return Err(status::rejected(&Rejection::VolumeInUse {
                    name: name.clone(),
                    service: (*service).to_owned(),
                }));
            }
            let current_node = pinned
                .filter(|volume| volume.content.has_data())
                .and_then(|volume| volume.node);
            volume_table
                .copies(name)
                .filter(|(_, copy)| !is_path(name) || !copy.is_finding())
                .map(|(node, _)| node)
                .chain(current_node.filter(|node| state.node(*node).is_some()))
                .collect()
        }
    };
    nodes
        .into_iter()
        .map(|node| target_on(state, down, request, &users, node))
        .collect()
}

/// Builds the request for one node. Rejects the removal while a task on that node still uses the volume.
fn target_on(
    state: &State,
    down: &BTreeSet<NodeId>,
    request: &v1::DeleteVolumeRequest,
    users: &VolumeUsers<'_>,
    node: NodeId,
) -> Result<RemovalTarget, Status> {
    let name = &request.name;
    let pinned = state.volumes().get(name);
    let node_name = volumes::node_name(state, node);
    let tasks: Vec<_> = users
        .tasks
        .iter()
        .filter(|task| task.node_id == Some(node) && !request.only_former)
        .collect();
    if let Some(task) = tasks.iter().find(|task| task.holds_resources())
        && !down.contains(&node)
    {
        let mut rejection = Status::failed_precondition(format!(
            "task {} on node {node_name} still uses volume {name}; try again once it has \
                 stopped",
            task.name()
        ));
        if !task.is_active() {
            RejectionReason::TasksStopping.mark(&mut rejection);
        }
        return Err(rejection);
    }
    let finished = tasks
        .iter()
        .filter(|task| !task.holds_resources())
        .map(|task| task.id.to_string());
    let request = Remove {
        name: name.clone(),
        only_former: request.only_former,
        only_unchanged: false,
        now: request.now,
        former_id: request.former_id.clone(),
        is_former_copy: pinned.is_some_and(|volume| volume.node != Some(node)),
        task_ids: finished.collect(),
        keeps_marker: request.node.is_empty() && has_superseded_copy(state, name),
    };
    Ok(RemovalTarget {
        node,
        node_name,
        request,
    })
}
