//! Applies the commands about pinned volumes, the nodes' reports of their copies, and the bindings of placed tasks.
//!
//! Invariants:
//! - The generation of a volume never decreases.
//! - When other data takes the place of a volume's data, the same command stops the tasks that have the former data.
//! - A placement is rejected if one of its volumes has got another node since the plan was made.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::{NodeId, TaskId, VolumeId},
    task::Task,
    task_state::{DesiredState, TaskState},
    version::Version,
    volume::{ExpectedContent, Pinning, Volume, VolumeCopy},
};

use super::{EntryStamp, TouchedObjects, standby};
use crate::{
    action::VolumeBinding, cluster::events, command::VolumeCommand, migrate::replay,
    rejection::Rejection, services::task_steps, state::State, volumes,
};

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &VolumeCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    match command {
        VolumeCommand::Operation(command) => {
            return super::operation::apply(state, stamp, command, touched);
        }
        VolumeCommand::Standby(command) => standby::apply(state, stamp, command, touched)?,
        VolumeCommand::Begin | VolumeCommand::Confirm => {
            let volumes = state.volumes_mut();
            volumes.is_unconfirmed = *command == VolumeCommand::Begin;
            volumes.confirmed = stamp.version();
            touch_all(state, touched);
        }
        VolumeCommand::Accept { names } => {
            for name in names {
                state.volumes_mut().accept(name);
            }
            touch_all(state, touched);
        }
        VolumeCommand::NoteReturn { node } => {
            stop_awaiting(state, *node, touched);
            // Version 0.3 waits for a report.
            if state.uses_current_format() {
                note_node_of_original(state, *node, touched);
            }
        }
        VolumeCommand::KeepImageVolumes { task, volumes } => {
            super::image_volumes::keep(state, stamp, *task, volumes, touched)?;
        }
        VolumeCommand::Report { node, changes } => {
            check_node(state, Some(*node))?;
            apply_report(state, stamp, *node, changes, touched);
        }
        VolumeCommand::NoteAgent { node, is_earlier } => {
            check_node(state, Some(*node))?;
            let earlier = &mut state.volumes_mut().earlier_agents;
            earlier.retain(|agent| agent != node);
            earlier.extend(is_earlier.then_some(*node));
        }
        VolumeCommand::Create {
            id,
            name,
            labels,
            node,
        } => {
            check_node(state, *node)?;
            if state.volumes().get(name).is_some() {
                return Err(Rejection::VolumeExists(name.clone()));
            }
            put(
                state,
                Volume {
                    labels: labels.clone(),
                    node: *node,
                    ..new_volume(stamp, *id, name)
                },
                touched,
            );
        }
        VolumeCommand::Remove { name } => {
            let user = volumes::users(state)
                .get(name.as_str())
                .and_then(|users| users.services.first().map(ToString::to_string));
            if let Some(service) = user {
                return Err(Rejection::VolumeInUse {
                    name: name.clone(),
                    service,
                });
            }
            state.operations_mut().forget_volume(name);
            let removed = state.volumes_mut().remove(name);
            events::of_volume(state, removed.as_ref(), None, &mut touched.events);
            standby::forget_volume(state, name, touched);
        }
        VolumeCommand::Replace {
            id,
            name,
            node,
            content,
        } => {
            check_node(state, *node)?;
            // What a move has left behind may now be the last copy of the former data.
            state
                .operations_mut()
                .left_behind
                .retain(|copy| copy.name != *name);
            let volume = Volume {
                unknown_generations: Vec::new(),
                ..successor(state, stamp, *id, name, *node)
            };
            state.volumes_mut().accept(name);
            replace(state, stamp, volume, *node, *content, touched);
        }
    }
    // Any task that waits for a volume may have found it.
    for task in state.tasks_without_node().filter(|task| task.is_active()) {
        touched.dirty.add_slot(task.service_id, task.slot);
    }
    Ok(stamp.version())
}

/// Forgets the original of a restored cluster if the node was one of its nodes. This cluster has then replaced it.
fn note_node_of_original(state: &mut State, node: NodeId, touched: &mut TouchedObjects) {
    let original = state.operations().original.as_ref();
    if original.is_some_and(|original| original.nodes.contains(&node)) {
        state.operations_mut().original = None;
        touch_all(state, touched);
    }
}

/// Makes the planner and the dispatcher check all services and nodes again.
pub(super) fn touch_all(state: &State, touched: &mut TouchedObjects) {
    touched.every_service(state.services.keys().copied());
    touched.nodes.extend(state.nodes.keys());
}

/// Stops waiting for the node's first report after a recovery, and lets the planner check the tasks that have waited.
pub(super) fn stop_awaiting(state: &mut State, node: NodeId, touched: &mut TouchedObjects) {
    if state.volumes().unreported().contains(&node) {
        state.volumes_mut().stop_awaiting(node);
        touch_all(state, touched);
    }
}

fn check_node(state: &State, node: Option<NodeId>) -> Result<(), Rejection> {
    if let Some(node) = node
        && state.node(node).is_none()
    {
        return Err(Rejection::NoSuchNode(node));
    }
    Ok(())
}

fn new_volume(stamp: EntryStamp, id: VolumeId, name: &str) -> Volume {
    Volume {
        id,
        name: name.to_owned(),
        created_at: stamp.at,
        labels: BTreeMap::new(),
        generation: 1,
        next_generation: 0,
        unknown_generations: Vec::new(),
        since: stamp.version(),
        node: None,
        node_hostname: None,
        content: ExpectedContent::New,
        provisional_for: None,
        storage: None,
        services: BTreeSet::new(),
        unsearched: None,
        backup: None,
    }
}

/// Returns the volume with its next generation. If the name is not pinned yet, it returns a new volume with `id`.
pub(super) fn successor(
    state: &State,
    stamp: EntryStamp,
    id: VolumeId,
    name: &str,
    node: Option<NodeId>,
) -> Volume {
    match state.volumes().get(name) {
        Some(volume) => Volume {
            generation: next_generation(state, volume),
            ..volume.clone()
        },
        None => {
            // The data that other nodes have counts as the first generation.
            let has_others = state
                .volumes()
                .copies(name)
                .any(|(holder, _)| Some(holder) != node);
            Volume {
                generation: 1 + u64::from(has_others),
                storage: volumes::host_storage::of(state, name),
                ..new_volume(stamp, id, name)
            }
        }
    }
}

/// Returns a generation that is later than all that the state knows or a node has reported.
fn next_generation(state: &State, volume: &Volume) -> u64 {
    let reported = state
        .volumes()
        .copies(&volume.name)
        .filter_map(|(_, copy)| copy.generation_of(volume));
    reported
        .fold(volume.generation, u64::max)
        .saturating_add(1)
        .max(volume.next_generation)
}

/// Stores a volume, and records the events and the work that follow from the change.
fn put(state: &mut State, volume: Volume, touched: &mut TouchedObjects) {
    let before = state.volumes().get(&volume.name);
    events::of_volume(state, before, Some(&volume), &mut touched.events);
    touched.backup_labels |= before.is_none_or(|before| before.node != volume.node);
    touched.nodes.extend(
        volume
            .node
            .into_iter()
            .chain(before.and_then(|before| before.node)),
    );
    // A backup of the state from before this change is outdated. With it, the volume would start empty once its node is
    // removed, or on an earlier copy.
    let gets_data = before.is_some_and(|before| {
        volume.content.has_data() && !before.content.has_data()
            || volume.generation != before.generation
    });
    state.volumes_mut().put(volume);
    if gets_data && replay::outdates_stored_states(state) {
        super::operation::outdate_stored_states(state);
    }
}

/// Gives the volume other data, and stops the tasks that have the former data.
pub(super) fn replace(
    state: &mut State,
    stamp: EntryStamp,
    volume: Volume,
    node: Option<NodeId>,
    content: ExpectedContent,
    touched: &mut TouchedObjects,
) {
    let outdated: Vec<TaskId> = state
        .tasks()
        .filter(|task| {
            task.is_active() && has_former_data(state, task, &volume.name, node, content)
        })
        .map(|task| task.id)
        .collect();
    let volume = Volume {
        node,
        content,
        since: stamp.version(),
        node_hostname: None,
        provisional_for: None,
        unsearched: None,
        ..volume
    };
    put(state, volume, touched);
    standby::remove_outdated(state, touched);
    for id in outdated {
        let edited = state.edit_task(id, |task| {
            task.version = stamp.version();
            task_steps::desire(task, DesiredState::Shutdown);
        });
        if let Some((before, after)) = edited {
            touched.task(state, Some(&before), Some(&after));
        }
    }
    touched.every_service(state.services.keys().copied());
}

/// Returns whether the task has data that is outdated once the volume `name` is on `node` with this content.
fn has_former_data(
    state: &State,
    task: &Task,
    name: &str,
    node: Option<NodeId>,
    content: ExpectedContent,
) -> bool {
    if task.node_id.is_none() {
        return false;
    }
    let is_on_new_node = task.node_id == node;
    let keeps_files = matches!(content, ExpectedContent::Existing | ExpectedContent::Marked);
    if is_on_new_node && keeps_files {
        return false;
    }
    volumes::of_task(state, task).any(|mounted| {
        mounted.name == name && (mounted.pinning != Pinning::Never || is_on_new_node)
    })
}

/// Records what a node has under the names of volumes, and updates the pinned volumes that this concerns.
fn apply_report(
    state: &mut State,
    stamp: EntryStamp,
    node: NodeId,
    changes: &[(String, Option<VolumeCopy>)],
    touched: &mut TouchedObjects,
) {
    // A copy can make the tasks of another node wait, or let them go on.
    let volume_state = state.volumes();
    let is_first = !volume_state.is_surveyed(node);
    let names = changes.iter().map(|(name, _)| name.as_str()).chain(
        is_first
            .then(|| volume_state.names_on(node))
            .into_iter()
            .flatten(),
    );
    touched
        .nodes
        .extend(names.filter_map(|name| volume_state.get(name)?.node));
    state.volumes_mut().note(node, changes);
    note_node_of_original(state, node, touched);
    for (name, copy) in changes {
        // A running task may have pinned a path before its node inspected it. Shared storage loses that pin.
        let is_unmarked = |volume: &Volume| {
            volume.node == Some(node)
                && volume.storage.is_some()
                && matches!(
                    volume.content,
                    ExpectedContent::New | ExpectedContent::Existing
                )
        };
        if *copy == Some(VolumeCopy::Shared) && state.volumes().get(name).is_some_and(is_unmarked) {
            state.operations_mut().forget_volume(name);
            let removed = state.volumes_mut().remove(name);
            events::of_volume(state, removed.as_ref(), None, &mut touched.events);
            touched.nodes.extend(removed.and_then(|volume| volume.node));
        }
        if *copy == Some(VolumeCopy::OnDevice) {
            touched.every_service(state.services.keys().copied());
        }
        if let Some(copy) = copy {
            follow_copy(state, stamp, name, node, *copy, touched);
        }
        // This report may have shown that the volume's own copy is gone or superseded.
        if replay::detects_diverged_copies(state)
            && let Some(volume) = state.volumes().get(name)
            && let Some((node, copy)) = state
                .volumes()
                .copies(name)
                .max_by_key(|(_, copy)| copy.generation_of(volume))
        {
            follow_copy(state, stamp, name, node, copy, touched);
        }
    }
}

/// Makes a node's copy the data of the volume, if its marker has the present generation or a later one.
fn follow_copy(
    state: &mut State,
    stamp: EntryStamp,
    name: &str,
    node: NodeId,
    copy: VolumeCopy,
    touched: &mut TouchedObjects,
) {
    let volume_state = state.volumes();
    let Some(mut volume) = volume_state.get(name).cloned() else {
        return;
    };
    let VolumeCopy::Marked(marker) = copy else {
        // If the volume has left this copy's generation, the copy has turned out to be no rival.
        let left_range = copy
            .generation_of(&volume)
            .map(|generation| generation..generation.saturating_add(1));
        if let Some(index) = volume
            .unknown_generations
            .iter()
            .position(|range| Some(range) == left_range.as_ref())
        {
            volume.unknown_generations.remove(index);
            state.volumes_mut().put(volume);
        }
        return;
    };
    if marker.id != volume.id || marker.generation < volume.generation {
        return;
    }
    let lacks_node = volume
        .node
        .is_none_or(|volume_node| state.node(volume_node).is_none());
    if marker.generation > volume.generation || lacks_node {
        // The state was restored and is older than the disks, or the host has joined again.
        let may_have_diverged = replay::detects_diverged_copies(state)
            && volume.node.is_some_and(|volume_node| {
                volume_node != node && volume_state.is_surveyed(volume_node)
            })
            && volume_state.is_present(&volume);
        if !may_have_diverged {
            let may_have_later_writes = replay::detects_diverged_copies(state)
                && marker.generation > volume.generation
                && volume.node.is_some_and(|volume_node| volume_node != node)
                && volume_state.superseded_on(&volume).is_none();
            if may_have_later_writes {
                volume
                    .unknown_generations
                    .push(volume.generation..volume.generation + 1);
            }
            volume.catch_up(marker.generation);
            replace(
                state,
                stamp,
                volume,
                Some(node),
                ExpectedContent::Marked,
                touched,
            );
        }
    } else if volume.node == Some(node) {
        let content = ExpectedContent::Marked;
        put(state, Volume { content, ..volume }, touched);
    }
}

/// Fails if one of the volumes has got another node, or is held, since the plan was made.
pub(super) fn check_bindings(
    state: &State,
    node: NodeId,
    bindings: &[VolumeBinding],
) -> Result<(), Rejection> {
    let pinned = bindings
        .iter()
        .filter_map(|binding| state.volumes().get(&binding.name));
    let mut nodes = pinned.filter_map(|volume| volumes::node_of(state, volume));
    let is_held = |binding: &VolumeBinding| state.operations().holds(&binding.name);
    if nodes.all(|volume_node| volume_node == node) && !bindings.iter().any(is_held) {
        Ok(())
    } else {
        Err(Rejection::VolumeMoved)
    }
}

/// Binds the volumes that have no node to that of a task of `service`.
pub(super) fn bind(
    state: &mut State,
    stamp: EntryStamp,
    service: &str,
    node: NodeId,
    bindings: &[VolumeBinding],
    touched: &mut TouchedObjects,
) {
    for binding in bindings {
        let mut volume = match state.volumes().get(&binding.name) {
            Some(volume) => volume.clone(),
            None => Volume {
                labels: binding.labels.clone(),
                storage: binding.storage.clone(),
                ..new_volume(stamp, binding.id, &binding.name)
            },
        };
        if let Some(service) = binding
            .service
            .as_ref()
            .filter(|user| !volume.services.contains(*user))
        {
            volume.services.insert(service.clone());
            touched.backup_labels = true;
            // Other services with the path now know whether they share this volume.
            touched.every_service(state.services.keys().copied());
            if volume.node == Some(node) {
                state.volumes_mut().put(volume.clone());
                touched.nodes.insert(node);
            }
        }
        if volume.node == Some(node) {
            continue;
        }
        if binding.is_existing && volume.content == ExpectedContent::New {
            volume.content = ExpectedContent::Existing;
        }
        volume.provisional_for = binding.is_provisional.then(|| service.to_owned());
        volume.unsearched.clone_from(&binding.unsearched);
        put(
            state,
            Volume {
                node: Some(node),
                node_hostname: None,
                since: stamp.version(),
                ..volume
            },
            touched,
        );
    }
}

/// Records that the task's volumes have data, once its process may have run. No later task creates
/// them.
pub(super) fn note_use(state: &mut State, task: &Task, touched: &mut TouchedObjects) {
    note_writer(state, task);
    if !crate::services::predicates::has_started(task) {
        return;
    }
    note_written_copies(state, task);
    let pinned = volumes::pinned_at(state, task).map(|(volume, _)| volume);
    let first_used =
        pinned.filter(|volume| !volume.content.has_data() && task.fence.0 >= volume.since.0);
    for volume in first_used.cloned().collect::<Vec<_>>() {
        put(
            state,
            Volume {
                content: ExpectedContent::Existing,
                ..volume
            },
            touched,
        );
    }
}

/// Records that a task with another scope writes to a copy that a move has left behind. The copy must remember this,
/// because the task's row is removed with its service.
fn note_written_copies(state: &mut State, task: &Task) {
    if !replay::tracks_copies_left_behind(state) || state.operations().left_behind.is_empty() {
        return;
    }
    let written = volumes::of_task(state, task).filter(|mounted| {
        let volume = state.volumes().get(&mounted.name);
        mounted.mount.is_exclusive()
            && volume.is_some_and(|volume| {
                volume.node != task.node_id
                    && (task.fence.0 > volume.since.0 || task.holds_resources())
            })
    });
    for name in written
        .map(|mounted| mounted.name.into_owned())
        .collect::<Vec<_>>()
    {
        for copy in &mut state.operations_mut().left_behind {
            copy.is_written |= copy.name == name && Some(copy.node) == task.node_id;
        }
    }
}

/// Records that the copies that moves have left behind may lack writes. Only a rejected task is known not to have run.
fn note_writer(state: &mut State, task: &Task) {
    let status = task.status.state;
    let may_have_run =
        status == TaskState::Running || status.is_final() && status != TaskState::Rejected;
    if !may_have_run
        || !state
            .operations()
            .left_behind
            .iter()
            .any(|copy| copy.is_latest)
    {
        return;
    }
    let written: Vec<String> = volumes::pinned_at(state, task)
        .filter(|(volume, _)| task.fence.0 >= volume.since.0)
        .map(|(volume, _)| volume.name.clone())
        .collect();
    for copy in &mut state.operations_mut().left_behind {
        copy.is_latest &= !written.contains(&copy.name);
    }
}
