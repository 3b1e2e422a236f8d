//! The volumes that services and tasks mount, and the rules that keep a task with its data.
//!
//! The planner, `apply`, admission and the manager's API call these functions. They only read the state.
//!
//! Invariants:
//! - A pinned volume has its data on one node. A task that the volume pins runs on that node.
//! - The state keeps no list of a volume's users. They are derived here from the mounts of services and tasks.
//! - If several nodes may have the newest data, these functions report an obstacle. They never choose a copy.

pub mod backup_settings;
pub mod constrained;
pub mod effects;
pub mod homes;
pub mod host_storage;
pub mod image_volumes;
pub(crate) mod operation_tasks;
pub mod operations;
pub(crate) mod original;
pub mod other_files;
pub mod owners;
mod presence;
pub mod removal;
pub(crate) mod sidecars;
pub mod standby_leases;
pub mod standbys;
pub mod unreported;
pub mod writers;

use std::{
    borrow::Cow,
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    host_storage::HostStorage,
    id::{NodeId, ServiceId, TaskId},
    mount::{Mount, MountSource, plain_path},
    placeholder::PlaceholderValues,
    service::{Mode, REPLICAS_MAX, Service, ServiceSpec},
    task::{Slot, Task, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::{TemplateVersion, Version},
    volume::{ExpectedContent, Pinning, Volume, VolumeCopy},
    waiting::{FilterFailure, VolumeObstacle, WaitingOn},
};

pub use self::presence::{any_service_pins, has_data_to_protect, pins_host_storage, pins_volumes};
use crate::{migrate::replay, services::predicates, state::State};

/// Maximum number of nodes or services that a reason names. The reason is stored with each task that waits.
pub(crate) const NAMED_MAX: usize = 8;

/// Data on the node's own disks, as one task mounts it.
#[derive(Clone, Debug)]
pub struct MountedVolume<'a> {
    /// The name of the volume, with its placeholders filled in.
    pub name: Cow<'a, str>,
    pub pinning: Pinning,
    pub mount: &'a Mount,
    /// The path or device on the host. It is `None` for a plain named volume.
    pub storage: Option<HostStorage>,
}

/// Returns the volumes of a slot's next task. Names that depend on its node or id are not final, and never pinned.
pub fn of_slot<'a>(
    state: &'a State,
    service: &'a Service,
    template: &'a Template,
    slot: Slot,
) -> impl Iterator<Item = MountedVolume<'a>> {
    mounted_volumes(
        state,
        template,
        move |mount| service.spec.pinning(mount),
        slot_filler(service, slot),
        move |path| host_storage::name_for_service(state, service, path),
    )
}

/// Returns the function that fills in the placeholders of a slot's next task.
fn slot_filler<'a>(service: &'a Service, slot: Slot) -> impl Fn(&'a str) -> Cow<'a, str> {
    move |text| {
        let values = PlaceholderValues {
            service_id: service.id,
            service_name: &service.spec.name,
            service_labels: &service.spec.all_labels(),
            node_id: NodeId::from_bits(0),
            node_hostname: "",
            node_os: "",
            node_architecture: "",
            task_id: TaskId::from_bits(0),
            slot,
        };
        values.fill(text)
    }
}

/// Returns the volumes of all slots.
pub fn of_service<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = MountedVolume<'a>> {
    distinct_slots(service).flat_map(|slot| of_slot(state, service, &service.template, slot))
}

/// Returns the services with mounts, as they will be after the deployments in progress.
pub(crate) fn upcoming(state: &State) -> Vec<Cow<'_, Service>> {
    upcoming_where(state, |_| true)
}

/// Returns those of the [`upcoming`] services whose spec satisfies `is_wanted`.
fn upcoming_where(state: &State, is_wanted: fn(&ServiceSpec) -> bool) -> Vec<Cow<'_, Service>> {
    let targets = state
        .stacks()
        .filter(|stack| stack.is_active())
        .filter_map(|stack| stack.target());
    let specs: Vec<_> = targets
        .flat_map(|release| release.services.values())
        .map(|service| &service.spec)
        .collect();
    let names = specs.iter().map(|spec| spec.name.as_str());
    let replaced = LazyCell::new(|| names.collect::<BTreeSet<&str>>());
    let has_mounts = |spec: &ServiceSpec| !spec.task.container.mounts.is_empty() && is_wanted(spec);
    let drafted = specs
        .iter()
        .filter(|spec| has_mounts(spec))
        .map(|spec| Cow::Owned(drafted(state, spec)));
    let present = state.services().filter(|service| {
        has_mounts(&service.spec) && !replaced.contains(service.spec.name.as_str())
    });
    drafted.chain(present.map(Cow::Borrowed)).collect()
}

/// Returns the service that a spec would become. Only the fields that determine its volumes are meaningful.
#[must_use]
pub fn drafted(state: &State, spec: &ServiceSpec) -> Service {
    Service {
        id: state
            .service_named(&spec.name)
            .map_or(ServiceId::from_bits(0), |service| service.id),
        version: Version::default(),
        created_at: Timestamp::EPOCH,
        updated_at: Timestamp::EPOCH,
        spec: spec.clone(),
        template: Arc::new(spec.template()),
        template_version: TemplateVersion(0),
        previous: None,
        ports: Vec::new(),
        virtual_addresses: Vec::new(),
        rollout: None,
        run: None,
    }
}

/// Returns the volumes of a task, also after its service was removed.
pub fn of_task<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = MountedVolume<'a>> {
    let pinning = move |mount: &Mount| pinning_for_task(state, task, mount);
    let fill = move |text: &'a str| {
        if text.contains("{{") {
            predicates::with_values(state, task, |values| values.fill(text))
        } else {
            Cow::Borrowed(text)
        }
    };
    mounted_volumes(state, &task.template, pinning, fill, move |path| {
        host_storage::name_for_task(state, task, path)
    })
}

/// Returns how a mount pins the task. If the service was removed, the task's slot shows which mode it had.
fn pinning_for_task(state: &State, task: &Task, mount: &Mount) -> Option<Pinning> {
    mount.data_source()?;
    match (state.service(task.service_id), task.slot) {
        (Some(service), _) => service.spec.pinning(mount),
        (None, Slot::Number(_)) => {
            Pinning::of(mount, Mode::Replicated { replicas: 1 }, &BTreeMap::new())
        }
        (None, Slot::Node(_)) => Pinning::of(mount, Mode::Global, &BTreeMap::new()),
    }
}

/// Resolves the mounts of a template to volumes. `fill` fills in placeholders, and `name_of_path` returns the name of
/// the volume that a bind mount stands for.
fn mounted_volumes<'a>(
    state: &'a State,
    template: &'a Template,
    pinning: impl Fn(&Mount) -> Option<Pinning>,
    fill: impl Fn(&'a str) -> Cow<'a, str>,
    name_of_path: impl Fn(&str) -> String,
) -> impl Iterator<Item = MountedVolume<'a>> {
    let mounts = template.spec.container.mounts.iter();
    mounts.filter_map(move |mount| {
        let pinning = pinning(mount)?;
        let source = fill(mount.data_source()?);
        let (name, storage) = match &mount.source {
            MountSource::Volume { options, .. } if options.is_local() => (source, None),
            MountSource::Volume { options, .. } => {
                let options = options.driver_options.iter();
                let filled = options.map(|(key, value)| (key.clone(), fill(value).into_owned()));
                (source, Some(HostStorage::Volume(filled.collect())))
            }
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } => {
                let path = plain_path(&source);
                let name = match pinning {
                    Pinning::Always | Pinning::IfPinned => name_of_path(&path),
                    Pinning::Never => path.clone(),
                };
                (name.into(), Some(HostStorage::Bind(path)))
            }
        };

        if storage.is_some() && !replay::pins_host_storage(state) {
            return None;
        }
        Some(MountedVolume {
            name,
            pinning,
            mount,
            storage,
        })
    })
}

/// Returns whether the mount's source or device has a placeholder, and so may differ between slots.
fn has_placeholder(mount: &Mount) -> bool {
    let device = mount
        .volume_options()
        .and_then(|options| options.driver_options.get("device"));
    mount
        .data_source()
        .is_some_and(|source| source.contains("{{"))
        || device.is_some_and(|device| device.contains("{{"))
}

/// Returns the slots of the service that can differ in their volumes. Slot 1 is always among them, even if the service
/// has no replicas.
pub fn distinct_slots(service: &Service) -> impl Iterator<Item = Slot> + use<> {
    let has_placeholders = service
        .spec
        .task
        .container
        .mounts
        .iter()
        .any(has_placeholder);
    let count = match service.spec.mode {
        Mode::Replicated { replicas: count }
        | Mode::ReplicatedJob {
            completions: count, ..
        } if has_placeholders => count,
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } | Mode::Global | Mode::GlobalJob => 1,
    };
    (1..=count.clamp(1, REPLICAS_MAX)).map(Slot::Number)
}

/// Returns the pinned volumes that are on the task's node, among those that it mounts.
pub fn pinned_at<'a>(
    state: &'a State,
    task: &'a Task,
) -> impl Iterator<Item = (&'a Volume, Pinning)> {
    of_task(state, task).filter_map(move |mounted| {
        let volume = state.volumes().get(&mounted.name)?;
        (volume.node.is_some() && volume.node == task.node_id).then_some((volume, mounted.pinning))
    })
}

/// Returns whether a volume keeps the task on its node.
#[must_use]
pub fn is_pinned(state: &State, task: &Task) -> bool {
    pinned_at(state, task).any(|(_, pinning)| pinning != Pinning::Never)
}

/// Returns whether some node may have newer data than a volume of the task. A task that has a node must not start then.
pub(crate) fn are_in_doubt(state: &State, task: &Task) -> bool {
    pinned_at(state, task)
        .any(|(volume, pinning)| pinning != Pinning::Never && is_in_doubt(state, volume))
}

/// Returns whether some node may have newer data than the volume's node.
fn is_in_doubt(state: &State, volume: &Volume) -> bool {
    let volume_state = state.volumes();
    volume_state.is_unconfirmed()
        || volume_state.lacks_reports(&volume.name)
        || volume_state.has_rival(volume)
        || volume_state.superseded_on(volume).is_some()
}

/// Returns whether the task must stop. It must if an operation holds one of its volumes, or if its node is drained
/// with `--keep-volumes`.
pub(crate) fn must_release(state: &State, task: &Task) -> bool {
    let operations = state.operations();
    let drain_keeps_volumes = task
        .node_id
        .and_then(|node| operations.drains.get(&node))
        .is_some_and(|drain| drain.keeps_volumes);
    (drain_keeps_volumes || !operations.active.is_empty())
        && pinned_at(state, task).any(|(volume, pinning)| {
            pinning != Pinning::Never && (drain_keeps_volumes || operations.holds(&volume.name))
        })
}

/// Returns whether the task was rejected on a node that one of its volumes has left since.
pub(crate) fn has_left(state: &State, task: &Task) -> bool {
    if task.status.state != TaskState::Rejected {
        return false;
    }
    of_task(state, task)
        .filter(|mounted| mounted.pinning != Pinning::Never)
        .filter_map(|mounted| state.volumes().get(&mounted.name))
        .any(|volume| volume.node != task.node_id && task.fence.0 < volume.since.0)
}

/// Returns whether the task stays on its drained node until its own volumes, or those of its project, have moved.
pub(crate) fn leaves_with_volume(state: &State, task: &Task) -> bool {
    task.node_id
        .is_some_and(|node| state.operations().evacuates(node))
        && (is_pinned(state, task) || homes::is_beside_data(state, task))
}

/// The services and tasks that use one volume.
#[derive(Clone, Debug, Default)]
pub struct VolumeUsers<'a> {
    /// Services that mount it now, or with their next task.
    pub services: BTreeSet<&'a str>,
    /// Tasks that have a container with it, or will have one. Terminated tasks keep theirs for
    /// their logs.
    pub tasks: Vec<&'a Task>,
}

/// Returns the users of each mounted volume, by the name of the volume.
#[must_use]
pub fn users(state: &State) -> BTreeMap<Cow<'_, str>, VolumeUsers<'_>> {
    let mut users: BTreeMap<_, VolumeUsers<'_>> = BTreeMap::new();
    for service in state.services() {
        for mounted in of_service(state, service) {
            users
                .entry(mounted.name)
                .or_default()
                .services
                .insert(&service.spec.name);
        }
    }
    for task in state.tasks().filter(|task| !task.status.removed) {
        for mounted in of_task(state, task) {
            let users = users.entry(mounted.name).or_default();
            users.tasks.push(task);
            if task.desired <= DesiredState::Running {
                users.services.insert(&task.service_name);
            }
        }
    }
    users
}

/// Returns the node of a volume. A volume without data is free again once its node has left the
/// cluster, or if its path or its files have appeared only on other nodes.
#[must_use]
pub fn node_of(state: &State, volume: &Volume) -> Option<NodeId> {
    let node = volume.node?;
    if volume.content.has_data() {
        return Some(node);
    }
    if state.node(node).is_none() || has_appeared_elsewhere(state, volume, node) {
        return None;
    }
    Some(node)
}

/// Returns whether new host storage has a better copy on another node than on `node`, where no task uses it.
fn has_appeared_elsewhere(state: &State, volume: &Volume, node: NodeId) -> bool {
    if volume.storage.is_none() || volume.content != ExpectedContent::New {
        return false;
    }
    let volume_state = state.volumes();
    let local_rank = volume_state.copy(&volume.name, node).and_then(copy_rank);
    let has_better_copy = volume_state
        .copies(&volume.name)
        .any(|(_, copy)| copy_rank(copy) > local_rank);
    has_better_copy
        && !state.tasks_of_node(node).any(|task| {
            task.holds_resources()
                && of_task(state, task).any(|mounted| mounted.name == volume.name)
        })
}

/// Orders copies. A remote copy counts as none, and a copy with data ranks above one without.
fn copy_rank(copy: VolumeCopy) -> Option<bool> {
    (copy != VolumeCopy::Remote).then(|| copy.is_data())
}

/// Returns an obstacle if the nodes' reports show a generation of the volume that the state does not know. That
/// happens after the state was restored from a backup.
#[must_use]
pub fn unknown_generation(state: &State, volume: &Volume) -> Option<VolumeObstacle> {
    let volume_state = state.volumes();
    if let Some(node) = volume_state.superseded_on(volume) {
        let node = node_name(state, node);
        return Some(VolumeObstacle::Superseded { node });
    }
    if !volume_state.has_rival(volume) {
        return None;
    }
    let holders = volume_state
        .copies(&volume.name)
        .filter(|(_, copy)| copy.generation_of(volume).is_some());
    let mut nodes: Vec<_> = holders.map(|(node, _)| node_name(state, node)).collect();
    nodes.sort();
    Some(VolumeObstacle::Copies { nodes })
}

/// Returns an obstacle if the task has run on another node than the volume's, with that node's data of the same name.
/// A task can do that while its mount has a scope that does not pin it.
pub(crate) fn diverged(state: &State, volume: &Volume, task: &Task) -> Option<VolumeObstacle> {
    let volume_node = volume.node?;
    let task_node = task.node_id?;
    if volume_node == task_node {
        return None;
    }
    let has_data =
        volume.storage.is_some() || state.volumes().copy(&volume.name, task_node).is_some();
    let has_run_since_pin = volume.provisional_for.is_none()
        && task.fence.0 > volume.since.0
        && predicates::has_started(task);
    if !has_data || !has_run_since_pin || state.node(task_node).is_none() {
        return None;
    }

    // The scope of a named volume is part of the task's own template.
    let may_have_written = of_task(state, task).any(|mounted| {
        mounted.name == volume.name
            && (mounted.pinning == Pinning::Always || mounted.mount.is_exclusive())
    });
    if !may_have_written {
        return None;
    }
    let service = state.service(task.service_id)?;
    let is_pinned_now = of_slot(state, service, &service.template, task.slot)
        .any(|mounted| mounted.name == volume.name && mounted.pinning == Pinning::Always);
    if !is_pinned_now {
        return None;
    }

    let mut nodes = vec![node_name(state, volume_node), node_name(state, task_node)];
    nodes.sort();
    Some(VolumeObstacle::Copies { nodes })
}

/// Returns why no task can use the volume: its node is down or removed, its data is missing, or
/// somebody has to choose between copies. `node_names` has all nodes of the state.
#[must_use]
pub fn obstacle(
    state: &State,
    down: &BTreeSet<NodeId>,
    node_names: &BTreeMap<NodeId, String>,
    name: &str,
    users: &VolumeUsers<'_>,
) -> Option<VolumeObstacle> {
    let volume_state = state.volumes();
    let pinned = volume_state.get(name);
    if let Some(obstacle) = pinned.and_then(|volume| unknown_generation(state, volume)) {
        return Some(obstacle);
    }
    if let Some(obstacle) = users
        .tasks
        .iter()
        .find_map(|task| diverged(state, pinned?, task))
    {
        return Some(obstacle);
    }
    if let Some(volume) = pinned
        && let Some(id) = node_of(state, volume)
    {
        let Some(node) = node_names.get(&id).cloned() else {
            let node = volume
                .node_hostname
                .clone()
                .unwrap_or_else(|| id.to_string());
            return Some(VolumeObstacle::NodeRemoved { node });
        };
        if down.contains(&id) {
            let rejection = FilterFailure::NodeDown;
            return Some(VolumeObstacle::Node { node, rejection });
        }
        if volume_state.is_missing(volume) {
            return Some(VolumeObstacle::Missing { node });
        }
    }
    // The planner finds these for a volume that is not pinned yet.
    let mut active = users.tasks.iter().filter(|task| task.is_active());
    let planned = active.find_map(|task| match &task.waiting {
        Some(WaitingOn::Volume {
            name: waited,
            obstacle,
        }) if waited == name => Some(&**obstacle),
        _ => None,
    });
    if matches!(planned, Some(VolumeObstacle::Superseded { .. })) && pinned.is_none() {
        return planned.cloned();
    }
    if matches!(planned, Some(VolumeObstacle::Copies { .. }))
        || pinned.is_some_and(|volume| volume_state.is_contested(volume))
    {
        let holders = volume_state
            .copies(name)
            .filter(|(_, copy)| copy.is_data())
            .filter_map(|(node, _)| node_names.get(&node));
        let mut nodes: Vec<String> = holders.cloned().collect();
        nodes.sort();
        return Some(VolumeObstacle::Copies { nodes });
    }
    let may_await_reports =
        pinned.is_some() || matches!(planned, Some(VolumeObstacle::Unreported { .. }));
    if !may_await_reports {
        return None;
    }
    unreported::obstacle(state, name)
}

/// Returns the names of the volumes whose data would be lost with the node.
#[must_use]
pub fn with_data_on(state: &State, node: NodeId) -> Vec<Cow<'_, str>> {
    let pinned = state
        .volumes()
        .pinned()
        .filter(|volume| has_pinned_data_on(state, volume, node))
        .map(|volume| Cow::from(&volume.name));
    let unpinned = state
        .services()
        .flat_map(|service| of_service(state, service))
        .filter(|mounted| has_unpinned_data_on(state, mounted, node))
        .map(|mounted| mounted.name);
    let names: BTreeSet<_> = pinned.chain(unpinned).collect();
    names.into_iter().collect()
}

/// Returns whether the node has the volume's current data, or a copy that may be newer.
fn has_pinned_data_on(state: &State, volume: &Volume, node: NodeId) -> bool {
    let volume_state = state.volumes();
    if volume.node == Some(node) && volume.content.has_data() && !volume_state.is_missing(volume) {
        return true;
    }
    let Some(copy) = volume_state.copy(&volume.name, node) else {
        return false;
    };
    match copy.generation_of(volume) {
        Some(generation) => volume.is_unknown(generation),
        None => copy.is_data() && volume_state.is_contested(volume),
    }
}

/// Returns whether the node has data that no other node has, of a volume that is yet to be pinned. Either no task has
/// run with such a volume since the upgrade, or it waits for a choice between its copies.
fn has_unpinned_data_on(state: &State, mounted: &MountedVolume<'_>, node: NodeId) -> bool {
    let volume_state = state.volumes();
    if mounted.pinning != Pinning::Always || volume_state.get(&mounted.name).is_some() {
        return false;
    }
    let Some(copy) = volume_state.copy(&mounted.name, node) else {
        return false;
    };
    let has_identical_copy = matches!(copy, VolumeCopy::Found(Some(_)))
        && volume_state
            .copies(&mounted.name)
            .any(|(other_node, other_copy)| other_node != node && other_copy == copy);
    copy.is_data() && !has_identical_copy && !(copy.is_finding() && is_remote(state, mounted))
}

/// Returns the nodes whose volumes are unknown: they have been down since the upgrade or the last recovery.
pub fn silent_nodes(state: &State) -> impl Iterator<Item = NodeId> {
    state
        .nodes()
        .map(|node| node.id)
        .filter(|node| !state.volumes().is_surveyed(*node))
}

/// Returns whether each slot of the service has a pinned volume of its own.
#[must_use]
pub fn has_slot_volumes(state: &State, service: &Service) -> bool {
    let names = |slot| {
        of_slot(state, service, &service.template, Slot::Number(slot))
            .filter(|mounted| mounted.pinning == Pinning::Always)
            .map(|mounted| mounted.name)
    };
    !names(1).eq(names(2))
}

/// Returns whether some slot of the service would mount the volume, whatever its present scale.
#[must_use]
pub fn is_of_a_slot(state: &State, service: &Service, name: &str) -> bool {
    // Each number in the name may be the slot. So may each suffix of a number, as the slot may follow other digits.
    let numbers = name.split(|letter: char| !letter.is_ascii_digit());
    let mut slots = numbers
        .flat_map(|number| (0..number.len()).filter_map(|start| number[start..].parse().ok()));
    slots.any(|slot| {
        of_slot(state, service, &service.template, Slot::Number(slot))
            .any(|mounted| mounted.name == name)
    })
}

/// Returns the hostname of a node, or its id if the hostname does not identify it.
#[must_use]
pub fn node_name(state: &State, id: NodeId) -> String {
    let Some(description) = state.node(id).and_then(|node| node.description.as_ref()) else {
        return id.to_string();
    };
    let hostname = description.hostname.as_str();
    let is_ambiguous = state
        .nodes()
        .filter(|node| node.id != id)
        .filter_map(|node| node.description.as_ref())
        .any(|description| description.hostname.as_str() == hostname);
    if hostname.is_empty() || is_ambiguous {
        return id.to_string();
    }
    hostname.to_owned()
}

/// Returns whether the nodes have reported that the mount's data is not on their own disks.
pub(crate) fn is_remote(state: &State, mounted: &MountedVolume<'_>) -> bool {
    let copies = || state.volumes().copies(&mounted.name).map(|(_, copy)| copy);
    match mounted.storage {
        None => copies().any(|copy| copy == VolumeCopy::Remote),
        Some(_) => {
            copies().any(|copy| copy == VolumeCopy::Shared)
                && !copies().any(|copy| matches!(copy, VolumeCopy::Marked(_)))
        }
    }
}
