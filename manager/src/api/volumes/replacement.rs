//! Gives a volume its next generation, for `muster volume reset`, `adopt` and `import`. The new generation is empty,
//! a copy that a node already has, or an uploaded archive.
//!
//! No data is removed: a node sets the previous data aside as former data. An upload without an id is only checked,
//! and the response names the node to upload to.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, VolumeCommand},
    state::State,
    volumes,
    volumes::{
        VolumeUsers, node_name,
        operations::{moves, standbys},
    },
};
use muster_proto::{
    rejection::RejectionReason,
    v1::{self, replace_volume_request::Source},
};
use muster_types::{
    id::NodeId,
    service::Mode,
    task::{Slot, Task},
    task_state::TaskState,
    validate,
    volume::{ExpectedContent, ForeignWriter, Pinning, VolumeCopy},
};
use tonic::Status;

use super::{SURVEY_WAIT, VolumesApi, check_exists, check_local, chosen_node, volume_name};
use crate::{
    api::handling::request::{Repetition, RequestContext},
    status,
};

/// One request and what the leader knows about its volume.
struct Replacement<'a> {
    state: &'a State,
    down: &'a BTreeSet<NodeId>,
    foreign_writers: &'a BTreeMap<NodeId, ForeignWriter>,
    request: &'a v1::ReplaceVolumeRequest,
    name: &'a str,
    users: VolumeUsers<'a>,
}

impl VolumesApi {
    pub(super) async fn replace(
        &self,
        context: RequestContext,
        mut request: v1::ReplaceVolumeRequest,
    ) -> Result<v1::ReplaceVolumeResponse, Status> {
        request.name = self
            .handle
            .replica
            .read(|state| volume_name(state, request.name.clone()));
        let name = &request.name;
        validate::volume_or_path(name).map_err(|error| status::malformed(&error))?;
        let content = match request.source() {
            Source::Empty => Some(ExpectedContent::Reset),
            Source::Copy => Some(ExpectedContent::Existing),
            Source::Upload if request.upload_id.is_empty() => None,
            Source::Upload => Some(ExpectedContent::Imported(
                request
                    .upload_id
                    .parse()
                    .map_err(|error| status::malformed(&error))?,
            )),
            Source::Unspecified => {
                return Err(Status::invalid_argument(
                    "the request has no source; send one",
                ));
            }
        };
        self.refresh(name).await?;
        let down = self.handle.leases.down_now();
        let sessions = self.handle.sessions.volumes().into_values();
        let foreign_writers: BTreeMap<_, _> = sessions
            .filter_map(|session| {
                let writer = session.latest().any_foreign_writers.get(name)?.clone();
                Some((session.node, writer))
            })
            .collect();
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            standbys::check_replacement(view, name)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            check_request(state, &down, &foreign_writers, &request)
        };
        let mut response = v1::ReplaceVolumeResponse::default();
        let mut chosen_node_id = None;
        if let Repetition::New((node, warnings)) = self.handle.inspect(context.first(), inspect)? {
            chosen_node_id = node;
            response.warnings = warnings;
            if let Some(content) = content {
                let replace = VolumeCommand::Replace {
                    id: context.volume(),
                    name: name.clone(),
                    node,
                    content,
                };
                self.handle
                    .propose(context.first(), Command::Volumes(replace))
                    .await?;
                // The node puts the data in its place.
                self.survey(std::slice::from_ref(name), false, SURVEY_WAIT)
                    .await;
                self.handle
                    .replica
                    .read(|state| check_emptied(state, name))?;
            }
        }
        self.handle.replica.read(|state| {
            let volume = state.volumes().get(name);
            response.generation = volume.map_or(0, |volume| volume.generation);
            if let Some(node) = chosen_node_id.or(volume.and_then(|volume| volume.node)) {
                response.node_id = node.to_string();
                response.node_name = node_name(state, node);
            }
        });
        Ok(response)
    }
}

/// Checks the request against the state. Returns the node of the next generation, if one is chosen, and the warnings.
fn check_request(
    state: &State,
    down: &BTreeSet<NodeId>,
    foreign_writers: &BTreeMap<NodeId, ForeignWriter>,
    request: &v1::ReplaceVolumeRequest,
) -> Result<(Option<NodeId>, Vec<String>), Status> {
    let name = request.name.as_str();
    let users = volumes::users(state).remove(name).unwrap_or_default();
    let replacement = Replacement {
        state,
        down,
        foreign_writers,
        request,
        name,
        users,
    };
    let node = replacement.check()?;
    Ok((node, replacement.warnings(node)))
}

impl Replacement<'_> {
    /// Returns the node of the next generation. `None` leaves the choice to the first task.
    fn check(&self) -> Result<Option<NodeId>, Status> {
        let state = self.state;
        let name = self.name;
        super::check_idle(state, name)?;
        check_local(state, name)?;
        let named = chosen_node(state, &self.request.node)?;
        let node = match self.request.source() {
            Source::Copy => Some(self.copy_to_adopt(named)?),
            Source::Upload => Some(self.node_for_upload(named)?),
            Source::Empty | Source::Unspecified => {
                if !volumes::unreported::waiting(state).contains(name) {
                    check_exists(state, name)?;
                }
                self.check_stopped()?;
                // A node that has not reported may have former data, which a task would mount.
                let mut candidates = state.nodes().filter(|node| {
                    named.map_or(!self.down.contains(&node.id), |named| node.id == named)
                });
                if let Some(silent_node) =
                    candidates.find(|node| !state.volumes().is_surveyed(node.id))
                {
                    return Err(unsurveyed(state, silent_node.id));
                }
                self.node_for_reset(named)?
            }
        };
        if self.request.source() != Source::Copy {
            self.check_foreign_writers(node)?;
        }
        if let Some(node) = node {
            moves::check_storage(state, name, node, false).map_err(super::rejected)?;
            self.check_constraints(node)?;
        }
        Ok(node)
    }

    /// Returns the node on which the volume starts empty. For host storage the choice cannot be left to the first
    /// task, because any node may have other files at that path.
    fn node_for_reset(&self, named: Option<NodeId>) -> Result<Option<NodeId>, Status> {
        let state = self.state;
        let name = self.name;
        let Some(storage) = volumes::host_storage::of(state, name) else {
            return Ok(named);
        };
        let reachable_node = self.current_node().filter(|node| !self.down.contains(node));
        let node = named.or(reachable_node).ok_or_else(|| {
            Status::failed_precondition(format!(
                "choose the node on which volume {name} starts empty with --node"
            ))
        })?;
        if let Some(VolumeCopy::Found(_)) = state.volumes().copy(name, node) {
            let node = node_name(state, node);
            return Err(Status::failed_precondition(format!(
                "node {node} has other files in {}; move them away, or use them with \
                 `muster volume adopt {name} --node {node}`",
                storage.path()
            )));
        }
        Ok(Some(node))
    }

    /// Returns the node to which the volume is pinned, if that node is still a member.
    fn current_node(&self) -> Option<NodeId> {
        self.state
            .volumes()
            .get(self.name)?
            .node
            .filter(|node| self.state.node(*node).is_some())
    }

    /// Returns the nodes that have a copy which could become the next generation.
    fn holders(&self) -> Vec<NodeId> {
        self.state
            .volumes()
            .copies(self.name)
            .filter(|(_, copy)| match copy {
                // A user who names the node may adopt an empty copy on purpose.
                VolumeCopy::Empty => {
                    self.request.source() == Source::Copy && !self.request.node.is_empty()
                }
                copy => copy.is_data(),
            })
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the node whose copy becomes the next generation.
    fn copy_to_adopt(&self, named: Option<NodeId>) -> Result<NodeId, Status> {
        let state = self.state;
        let name = self.name;
        let holders = self.holders();
        check_exists(state, name)?;
        let running = self
            .users
            .tasks
            .iter()
            .filter(|task| task.is_active() && task.status.state == TaskState::Running);
        let running: BTreeSet<NodeId> = running.filter_map(|task| task.node_id).collect();
        let only_node = |nodes: Vec<NodeId>| (nodes.len() == 1).then(|| nodes[0]);
        // Unless the user names a node, the tasks keep the data that they have now.
        let present = self
            .current_node()
            .or_else(|| only_node(running.into_iter().collect()))
            .filter(|node| holders.contains(node));
        // The disks show that the present copy is not the latest.
        let newer_generation = state
            .volumes()
            .get(name)
            .and_then(|volume| volumes::unknown_generation(state, volume));
        if let Some(obstacle) = newer_generation
            && named.is_none()
        {
            return Err(Status::failed_precondition(obstacle.describe(name)));
        }
        let holder_names: BTreeSet<_> =
            holders.iter().map(|node| node_name(state, *node)).collect();
        let holder_names = holder_names.into_iter().collect::<Vec<_>>().join(", ");
        match named.or(present).or_else(|| only_node(holders.clone())) {
            Some(node) if holders.contains(&node) => Ok(node),
            Some(node) if !state.volumes().is_surveyed(node) => Err(unsurveyed(state, node)),
            _ if holders.is_empty() => Err(Status::failed_precondition(format!(
                "no node has data of volume {name}; load a copy with \
                 `muster volume import {name}`, or start empty with `muster volume reset {name}`"
            ))),
            Some(node) => Err(Status::failed_precondition(format!(
                "node {} has no copy of volume {name}; choose one of {}",
                node_name(state, node),
                holder_names
            ))),
            None => Err(Status::failed_precondition(format!(
                "several nodes have volume {name} ({}); compare them with \
                 `muster volume inspect --pretty {name}`, and choose one with --node",
                holder_names
            ))),
        }
    }

    /// Returns the node that receives the archive.
    fn node_for_upload(&self, named: Option<NodeId>) -> Result<NodeId, Status> {
        let state = self.state;
        let name = self.name;
        let volume_table = self.state.volumes();
        let holders = self.holders();
        self.check_stopped()?;
        let has_data = match volume_table.get(name) {
            Some(volume) => {
                volume.content.has_data()
                    && self.current_node().is_some()
                    && !volume_table.is_missing(volume)
            }
            // The upload itself has created a copy on its node.
            None => holders
                .iter()
                .any(|holder| self.request.upload_id.is_empty() || Some(*holder) != named),
        };
        if has_data && !self.request.force {
            return Err(Status::failed_precondition(format!(
                "volume {name} has data already; import under another name, or set the present \
                 data aside with --force"
            )));
        }
        let is_up = |node: &NodeId| !self.down.contains(node);
        let default = chosen_node(state, &self.request.default_node)?;
        let fallback_nodes = default.into_iter().chain(state.nodes().map(|node| node.id));
        let node = named
            .or(self.current_node())
            .or_else(|| {
                holders
                    .into_iter()
                    .chain(fallback_nodes)
                    .filter(is_up)
                    .find(|node| self.check_constraints(*node).is_ok())
            })
            .ok_or_else(|| {
                Status::failed_precondition(format!(
                    "no node that is up suits the services of volume {name}; choose one with \
                     --node"
                ))
            })?;
        if !is_up(&node) {
            return Err(Status::failed_precondition(format!(
                "node {} is down; start that host, or choose another with --node",
                node_name(state, node)
            )));
        }
        if volume_table.is_surveyed(node) {
            Ok(node)
        } else {
            Err(unsurveyed(state, node))
        }
    }

    /// Rejects the request while a task uses the volume. Tasks on a node that is down do not count, because they are
    /// stopped when it returns.
    fn check_stopped(&self) -> Result<(), Status> {
        let name = self.name;
        let current_node = self.current_node();
        let mut running = self.users.tasks.iter().filter(|task| {
            let is_pinned = || {
                volumes::of_task(self.state, task)
                    .any(|mounted| mounted.name == name && mounted.pinning != Pinning::Never)
            };
            matches!(task.status.state, TaskState::Starting | TaskState::Running)
                && task.node_id.is_some_and(|node| !self.down.contains(&node))
                && (current_node.is_none() || task.node_id == current_node || is_pinned())
        });
        let Some(task) = running
            .clone()
            .find(|task| self.keeps_running(task))
            .or_else(|| running.next())
        else {
            return Ok(());
        };
        let service = &task.service_name;
        if self.keeps_running(task) {
            let stop = match task.slot {
                Slot::Number(_) => format!("muster service scale {service}=0"),
                Slot::Node(_) => format!("muster service rm {service}"),
            };
            let has_slot_volumes = self
                .state
                .service(task.service_id)
                .filter(|service| service.spec.mode.replicas() > Some(1))
                .is_some_and(|service| volumes::has_slot_volumes(self.state, service));
            let step = if has_slot_volumes {
                "to replace a lost member, use the volume that `muster status` names; otherwise stop all members"
            } else {
                "stop it"
            };
            return Err(Status::failed_precondition(format!(
                "volume {name} is used by task {}; {step} first with `{stop}`",
                task.name()
            )));
        }
        let mut rejection = Status::failed_precondition(format!(
            "task {} still uses volume {name}; try again once it has stopped",
            task.name()
        ));
        RejectionReason::TasksStopping.mark(&mut rejection);
        Err(rejection)
    }

    /// Rejects the request while a process that the cluster does not manage writes to the volume. `next` is the node
    /// of the next generation, which checks this again before it sets data aside.
    fn check_foreign_writers(&self, next: Option<NodeId>) -> Result<(), Status> {
        let name = self.name;
        let nodes = next.into_iter().chain(self.current_node());
        let writer = nodes
            .filter(|node| !self.down.contains(node))
            .find_map(|node| Some((node, self.foreign_writers.get(&node)?)));
        let Some((node, writer)) = writer else {
            return Ok(());
        };
        Err(Status::failed_precondition(format!(
            "{writer}, which node {} does not manage, writes to volume {name}; {}",
            node_name(self.state, node),
            writer.how_to_stop()
        )))
    }

    /// Returns whether the task runs until the user acts. The tasks of a service that was scaled to zero are still
    /// active until the next plan is applied, but they are about to stop.
    fn keeps_running(&self, task: &Task) -> bool {
        let service = self.state.service(task.service_id);
        let mode = service.map(|service| service.spec.mode);
        task.is_active() && !matches!(mode, Some(Mode::Replicated { replicas: 0 }))
    }

    /// Rejects a node on which a service that needs the volume may not run.
    fn check_constraints(&self, node: NodeId) -> Result<(), Status> {
        let state = self.state;
        let name = self.name;
        if let Some(host) = state.node(node)
            && let Some(service) = volumes::constrained::excluding(state, name, &self.users, host)
        {
            return Err(Status::failed_precondition(format!(
                "service {} uses volume {name}, and its constraints exclude node {}; change \
                 the service, or choose another node with --node",
                service.spec.name,
                node_name(state, node)
            )));
        }
        Ok(())
    }

    /// Warns of each service whose running tasks are replaced because the next generation is on another node.
    fn warnings(&self, node: Option<NodeId>) -> Vec<String> {
        let is_replaced = |task: &&&Task| {
            task.is_active()
                && task.status.state == TaskState::Running
                && task.node_id != node
                && volumes::of_task(self.state, task)
                    .any(|mounted| mounted.name == self.name && mounted.pinning != Pinning::Never)
        };
        let services: BTreeSet<&str> = self
            .users
            .tasks
            .iter()
            .filter(is_replaced)
            .map(|task| task.service_name.as_str())
            .collect();
        services
            .into_iter()
            .map(|service| {
                format!("the tasks of service {service} that have other data are replaced")
            })
            .collect()
    }
}

/// Fails if the reset of host storage is still pending. Its node empties it during the survey, but may have refused
/// to.
fn check_emptied(state: &State, name: &str) -> Result<(), Status> {
    if let Some(volume) = state.volumes().get(name)
        && volume.content == ExpectedContent::Reset
        && let Some(storage) = &volume.storage
    {
        return Err(Status::failed_precondition(format!(
            "the node has not emptied {}, and no task starts until it has; the next task's \
                 error says why, and `muster volume adopt {name}` keeps the files",
            storage.path()
        )));
    }
    Ok(())
}

fn unsurveyed(state: &State, node: NodeId) -> Status {
    Status::failed_precondition(format!(
        "node {} has not reported its volumes; start that host or upgrade its muster, or choose \
         another node with --node",
        node_name(state, node)
    ))
}
