//! Converts volumes to the form that users see. The list has the pinned volumes, and every other name under which a
//! node has reported a volume. This module only reads the state and the results of earlier surveys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_core::{
    state::{BackupSubject, State},
    volumes::{self, VolumeUsers, removal},
};
use muster_proto::v1::{
    self,
    volume::{State as VolumeState, Storage},
};
use muster_raft::names::NodeNames;
use muster_types::{
    host_storage::is_path,
    id::NodeId,
    task_state::TaskState,
    time::Timestamp,
    volume::{Volume, VolumeCopy},
    waiting::VolumeObstacle,
};

use super::backup_status::BackupStatuses;
use crate::dispatcher::volume_requests::NodeVolumes;

/// Returns the volumes with these names in order of name. An empty list stands for all volumes.
pub(super) fn volumes(
    state: &State,
    down: &BTreeSet<NodeId>,
    names: &[String],
    now: Timestamp,
) -> Vec<v1::Volume> {
    let volume_table = state.volumes();
    let users = volumes::users(state);
    let node_names = NodeNames::new(state);
    let waiting = volumes::unreported::waiting(state);
    let mut listed_names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    if names.is_empty() {
        listed_names.extend(
            volume_table
                .pinned()
                .map(|volume| volume.name.as_str())
                .chain(volume_table.reported_names())
                .chain(waiting.iter().map(String::as_str)),
        );
    }
    let listing = Listing {
        backups: BackupStatuses::new(state, now),
        state,
        down,
        nodes: state
            .nodes()
            .map(|node| (node.id, node_names.of(node)))
            .collect(),
    };
    let no_users = VolumeUsers::default();
    listed_names
        .into_iter()
        .filter_map(|name| listing.volume(name, users.get(name).unwrap_or(&no_users)))
        .collect()
}

/// Returns a node whose copy keeps the volume from being pinned, with the reason.
pub(super) fn storage(state: &State, name: &str) -> Option<(NodeId, Storage)> {
    let volume_table = state.volumes();
    let has_storage = || volumes::host_storage::of(state, name).is_some();
    volume_table
        .copies(name)
        .find_map(|(node, copy)| match copy {
            VolumeCopy::Remote if !has_storage() => Some((node, Storage::Shared)),
            VolumeCopy::Shared if volume_table.get(name).is_none() => Some((node, Storage::Shared)),
            VolumeCopy::OnDevice if !has_storage() => Some((node, Storage::UnknownDevice)),
            _ => None,
        })
}

/// Adds the sizes, times and paths from the latest survey to each copy.
pub(super) fn add_details(
    volumes: &mut [v1::Volume],
    sessions: &BTreeMap<NodeId, Arc<NodeVolumes>>,
) {
    let sessions: BTreeMap<String, _> = sessions
        .values()
        .map(|session| (session.node.to_string(), session))
        .collect();
    for volume in volumes {
        for copy in &mut volume.copies {
            let Some(session) = sessions.get(&copy.node_id) else {
                continue;
            };
            if let Some(details) = session.latest().details.get(&volume.name) {
                copy.size_bytes = details.size_bytes;
                copy.modified_at = details.modified_at;
                copy.successor.clone_from(&details.successor);
                copy.path = details.path.clone();
                copy.former_paths = details.former_paths.clone();
            }
        }
    }
}

struct Listing<'a> {
    backups: BackupStatuses<'a>,
    state: &'a State,
    down: &'a BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, String>,
}

impl Listing<'_> {
    fn volume(&self, name: &str, users: &VolumeUsers<'_>) -> Option<v1::Volume> {
        let pinned = self.state.volumes().get(name);
        let copies = self
            .state
            .volumes()
            .copies(name)
            .filter(|(_, copy)| match copy {
                VolumeCopy::Empty => false,
                VolumeCopy::Shared => !is_path(name),
                VolumeCopy::Found(_) => pinned.is_some() || !users.services.is_empty(),
                _ => true,
            })
            .map(|(node, copy)| self.copy(pinned, node, copy));
        let mut copies: Vec<_> = copies.collect();
        let (state, problem) = self.condition(name, pinned, users);
        if pinned.is_none() && copies.is_empty() && state != VolumeState::Unconfirmed {
            return None;
        }
        copies.sort_by(|left, right| left.node_name.cmp(&right.node_name));
        let mut shown = v1::Volume {
            name: name.to_owned(),
            state: state.into(),
            problem,
            services: users.services.iter().map(ToString::to_string).collect(),
            is_mounted: users
                .tasks
                .iter()
                .any(|task| task.status.state == TaskState::Running),
            copies,
            storage: storage(self.state, name)
                .map_or(Storage::Unspecified, |(_, storage)| storage)
                .into(),
            backup: self.backups.of(&BackupSubject::Volume(name.to_owned())),
            operation: self
                .state
                .operations()
                .newest_first()
                .find(|operation| operation.spec.has_volume(name))
                .map(|operation| super::operations::show(self.state, None, operation)),
            ..v1::Volume::default()
        };
        if let Some(volume) = pinned {
            shown.id = volume.id.to_string();
            shown.generation = volume.generation;
            shown.created_at = volume.created_at.millis();
            shown.labels.clone_from(&volume.labels);
            shown
                .host_path
                .extend(volume.storage.iter().map(|storage| storage.path()));
            if let Some(node) = volumes::node_of(self.state, volume) {
                shown.node_id = node.to_string();
                shown.node_name = self.node_name(volume, node);
            }
        }
        Some(shown)
    }

    fn copy(&self, pinned: Option<&Volume>, node: NodeId, copy: VolumeCopy) -> v1::volume::Copy {
        let volume_table = self.state.volumes();
        let is_on_its_node = pinned.is_some_and(|volume| volume.node == Some(node));
        v1::volume::Copy {
            node_id: node.to_string(),
            node_name: self.nodes.get(&node).cloned().unwrap_or_default(),
            is_current: is_on_its_node
                && pinned.is_some_and(|volume| {
                    volume.content.has_data() && !volume_table.is_missing(volume)
                }),
            is_outdated: pinned
                .is_some_and(|volume| removal::is_outdated(self.state, self.down, volume, node)),
            generation: pinned
                .and_then(|volume| copy.generation_of(volume))
                .unwrap_or_default(),
            ..v1::volume::Copy::default()
        }
    }

    /// Returns the state of the volume, and the description of its problem. The description is empty if it has none.
    fn condition(
        &self,
        name: &str,
        pinned: Option<&Volume>,
        users: &VolumeUsers<'_>,
    ) -> (VolumeState, String) {
        let obstacle = volumes::obstacle(self.state, self.down, &self.nodes, name, users);
        let state = match obstacle {
            Some(VolumeObstacle::NodeRemoved { .. }) => VolumeState::NodeRemoved,
            Some(VolumeObstacle::Node { .. }) => VolumeState::NodeDown,
            Some(VolumeObstacle::Missing { .. }) => VolumeState::Missing,
            Some(VolumeObstacle::Superseded { .. }) => VolumeState::Superseded,
            Some(VolumeObstacle::Unreported { .. }) => VolumeState::Unconfirmed,
            Some(VolumeObstacle::Copies { .. }) => VolumeState::Conflict,
            _ if pinned.is_some_and(|volume| !volume.content.has_data()) => VolumeState::New,
            _ if users.services.is_empty() => VolumeState::Unused,
            _ => VolumeState::InUse,
        };
        let problem = obstacle.map(|obstacle| obstacle.describe(name));
        (state, problem.unwrap_or_default())
    }

    fn node_name(&self, volume: &Volume, node: NodeId) -> String {
        self.nodes
            .get(&node)
            .or(volume.node_hostname.as_ref())
            .cloned()
            .unwrap_or_else(|| node.to_string())
    }
}
