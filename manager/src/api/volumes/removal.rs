//! Removal of a volume or of one of its copies. The data goes first, so a removal that fails can be repeated.

use std::collections::BTreeSet;

use muster_core::{
    command::{Command, VolumeCommand},
    rejection::Rejection,
    state::State,
    volumes::{self, removal},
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
    api::common::request::{Repetition, RequestContext},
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
    /// Returns warnings.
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
        let Repetition::New(targets) = self
            .handle
            .inspect(context.first(), |state| targets(state, &down, &request))?
        else {
            return Ok(Vec::new());
        };

        confirmation.map_err(|why| {
            Status::failed_precondition(format!(
                "this may be the last copy of volume {name}, because {why}; try again once \
                 `muster volume ls` shows no problem, or add --force to remove it all the same"
            ))
        })?;
        let mut reachable = Vec::new();
        let mut warnings = Vec::new();
        let (storage, own) = self.handle.replica.read(|state| {
            let own = state.volumes().get(name).and_then(|volume| volume.node);
            (volumes::host_storage::of(state, name), own)
        });
        for target in targets {
            let node = &target.node_name;
            if let Some(storage) = storage.as_ref().filter(|_| !request.only_former) {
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
                let or = if request.node.is_empty() {
                    format!(", or leave that data there with `muster volume rm --force {name}`")
                } else {
                    String::new()
                };
                return Err(Status::failed_precondition(format!(
                    "volume {name} has data on node {node}, which is down; start that host{or}"
                )));
            }
            warnings.push(format!(
                "the data of volume {name} stays on node {node}, which is down"
            ));
        }
        let part = if request.only_former || !request.node.is_empty() {
            "the former data of "
        } else {
            ""
        };
        // Any node may reject the removal, and the current data must not be gone by then.
        reachable.sort_by_key(|(_, target)| Some(target.node) == own);
        for (session, target) in reachable {
            let node_name = target.node_name;
            let removed = session.call(Request::Remove(target.request)).await;
            let _ = session
                .survey(&self.handle.replica, vec![name.clone()], false)
                .await;
            removed.map_err(|why| {
                Status::failed_precondition(format!(
                    "{part}volume {name} was not removed from node {node_name}: {why}"
                ))
            })?;
        }
        if request.node.is_empty() {
            self.unpin(context, name, storage.is_some()).await?;
        }
        Ok(warnings)
    }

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
        // The nodes report the markers that they keep only while somebody looks for the path.
        if is_on_host {
            self.refresh(name).await?;
        }
        Ok(())
    }
}

/// A move leaves older files at its source. A deployment after the removal must not take those.
fn has_superseded_copy(state: &State, name: &str) -> bool {
    let mut copies = state.volumes().copies(name);
    copies.any(|(_, copy)| matches!(copy, VolumeCopy::Superseded(_)))
}

fn targets(
    state: &State,
    down: &BTreeSet<NodeId>,
    request: &v1::DeleteVolumeRequest,
) -> Result<Vec<RemovalTarget>, Status> {
    let name = &request.name;
    let known = state.volumes();
    super::check_idle(state, name)?;
    // Former data outlives its volume.
    if request.former_id.is_empty() {
        check_exists(state, name)?;
    }
    let users = volumes::users(state)
        .remove(name.as_str())
        .unwrap_or_default();
    let pinned = known.get(name);
    let nodes: BTreeSet<NodeId> = match chosen_node(state, &request.node)? {
        Some(node) if request.only_former => [node].into(),
        Some(node) => {
            let node_name = volumes::node_name(state, node);
            let copy = known.copy(name, node);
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
            let own = pinned
                .filter(|volume| volume.content.has_data())
                .and_then(|volume| volume.node);
            known
                .copies(name)
                .filter(|(_, copy)| !is_path(name) || !copy.is_finding())
                .map(|(node, _)| node)
                .chain(own.filter(|node| state.node(*node).is_some()))
                .collect()
        }
    };
    let target = |node: NodeId| {
        let node_name = volumes::node_name(state, node);
        let tasks = || {
            users
                .tasks
                .iter()
                .filter(move |task| task.node_id == Some(node) && !request.only_former)
        };
        if let Some(task) = tasks()
            .find(|task| task.holds_resources())
            .filter(|_| !down.contains(&node))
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
        let finished = tasks()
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
    };
    nodes.into_iter().map(target).collect()
}
