//! The volumes that services and tasks mount. The state keeps no list of a volume's users: it is derived here.

pub mod backup_settings;
pub mod constrained;
pub mod effects;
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
pub mod unreported;
pub mod writers;

use std::{
    borrow::Cow,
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

/// Maximum number of nodes that a reason names. It is stored with each task that waits for it.
pub(crate) const NAMED_MAX: usize = 8;

/// Data on the node's own disks, as one task mounts it.
#[derive(Clone, Debug)]
pub struct MountedVolume<'a> {
    /// With the values of its placeholders.
    pub name: Cow<'a, str>,
    pub pinning: Pinning,
    pub mount: &'a Mount,
    pub storage: Option<HostStorage>,
}

/// Returns the volumes of a slot's next task. Names that depend on its node or id are not final, and never pinned.
pub fn of_slot<'a>(
    state: &'a State,
    service: &'a Service,
    template: &'a Template,
    slot: Slot,
) -> impl Iterator<Item = MountedVolume<'a>> {
    mounted(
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

fn upcoming_where(state: &State, is_wanted: fn(&ServiceSpec) -> bool) -> Vec<Cow<'_, Service>> {
    let targets = state
        .stacks()
        .filter(|stack| stack.is_active())
        .filter_map(|stack| stack.target());
    let specs: Vec<_> = targets
        .flat_map(|release| release.services.values())
        .map(|one| &one.spec)
        .collect();
    let replaced: BTreeSet<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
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

/// Returns the service that a spec would become, as far as its volumes depend on it.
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
    let pinning = move |mount: &Mount| {
        mount.data_source()?;
        match (state.service(task.service_id), task.slot) {
            (Some(service), _) => service.spec.pinning(mount),
            (None, Slot::Number(_)) => {
                Pinning::of(mount, Mode::Replicated { replicas: 1 }, &BTreeMap::new())
            }
            (None, Slot::Node(_)) => Pinning::of(mount, Mode::Global, &BTreeMap::new()),
        }
    };
    let fill = move |text: &'a str| {
        if text.contains("{{") {
            predicates::with_values(state, task, |values| values.fill(text))
        } else {
            Cow::Borrowed(text)
        }
    };
    mounted(state, &task.template, pinning, fill, move |path| {
        host_storage::name_for_task(state, task, path)
    })
}

fn mounted<'a>(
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

        (storage.is_none() || replay::pins_host_storage(state)).then_some(MountedVolume {
            name,
            pinning,
            mount,
            storage,
        })
    })
}

/// Returns the slots of the service that can differ in their volumes. A service without replicas has its first.
pub fn distinct_slots(service: &Service) -> impl Iterator<Item = Slot> + use<> {
    let mut mounts = service.spec.task.container.mounts.iter();
    let has_placeholders = mounts.any(|mount| {
        let device = mount
            .volume_options()
            .and_then(|options| options.driver_options.get("device"));
        let mut names = mount
            .data_source()
            .into_iter()
            .chain(device.map(String::as_str));
        names.any(|name| name.contains("{{"))
    });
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
    let known = state.volumes();
    pinned_at(state, task).any(|(volume, pinning)| {
        pinning != Pinning::Never
            && (known.is_unconfirmed()
                || known.lacks_reports(&volume.name)
                || known.has_rival(volume)
                || known.superseded_on(volume).is_some())
    })
}

/// Returns whether the task must stop, because an operation holds one of its volumes or a drain keeps it.
pub(crate) fn must_release(state: &State, task: &Task) -> bool {
    let operations = state.operations();
    let is_kept = task
        .node_id
        .and_then(|node| operations.drains.get(&node))
        .is_some_and(|drain| drain.keeps_volumes);
    (is_kept || !operations.active.is_empty())
        && pinned_at(state, task).any(|(volume, pinning)| {
            pinning != Pinning::Never && (is_kept || operations.holds(&volume.name))
        })
}

/// Returns whether the task was rejected on a node that one of its volumes has left since.
pub(crate) fn has_left(state: &State, task: &Task) -> bool {
    task.status.state == TaskState::Rejected
        && of_task(state, task).any(|one| {
            let volume = state
                .volumes()
                .get(&one.name)
                .filter(|_| one.pinning != Pinning::Never);
            volume
                .is_some_and(|volume| volume.node != task.node_id && task.fence.0 < volume.since.0)
        })
}

/// Returns whether the task stays on its drained node until a move of its volume stops it.
pub(crate) fn leaves_with_volume(state: &State, task: &Task) -> bool {
    task.node_id
        .is_some_and(|node| state.operations().evacuates(node))
        && is_pinned(state, task)
}

/// The users of one name.
#[derive(Clone, Debug, Default)]
pub struct VolumeUsers<'a> {
    /// Services that mount it now, or with their next task.
    pub services: BTreeSet<&'a str>,
    /// Tasks that have a container with it, or will have one. Terminated tasks keep theirs for
    /// their logs.
    pub tasks: Vec<&'a Task>,
}

/// Returns the users of all names.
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
    let is_elsewhere = |node: NodeId| {
        let rank = |copy: VolumeCopy| (copy != VolumeCopy::Remote).then(|| copy.is_data());
        let known = state.volumes();
        let name = &volume.name;
        volume.storage.is_some()
            && volume.content == ExpectedContent::New
            && known
                .copies(name)
                .any(|(_, other)| rank(other) > known.copy(name, node).and_then(rank))
            && !state.tasks_of_node(node).any(|task| {
                task.holds_resources() && of_task(state, task).any(|one| one.name == volume.name)
            })
    };
    volume.node.filter(|node| {
        volume.content.has_data() || state.node(*node).is_some() && !is_elsewhere(*node)
    })
}

/// Returns the evidence on the disks that the volume has a generation which a restored state does not know.
#[must_use]
pub fn unknown_generation(state: &State, volume: &Volume) -> Option<VolumeObstacle> {
    let known = state.volumes();
    if let Some(node) = known.superseded_on(volume) {
        let node = node_name(state, node);
        return Some(VolumeObstacle::Superseded { node });
    }
    known.has_rival(volume).then(|| {
        let holders = known
            .copies(&volume.name)
            .filter(|(_, copy)| copy.generation_of(volume).is_some());
        let mut nodes: Vec<_> = holders.map(|(node, _)| node_name(state, node)).collect();
        nodes.sort();
        VolumeObstacle::Copies { nodes }
    })
}

/// Returns the conflict if the task has run with data of its own node under the volume's name, as
/// it may while its mount has another scope.
pub(crate) fn diverged(state: &State, volume: &Volume, task: &Task) -> Option<VolumeObstacle> {
    let (own, other) = volume
        .node
        .zip(task.node_id)
        .filter(|(own, other)| own != other)?;
    let has_data = volume.storage.is_some() || state.volumes().copy(&volume.name, other).is_some();
    let pins = |one: &MountedVolume<'_>| one.name == volume.name && one.pinning == Pinning::Always;
    let may_have_written =
        |one: MountedVolume<'_>| pins(&one) || one.name == volume.name && one.mount.is_exclusive();
    // The scope of a named volume is part of the task's own template.
    let is_pinned_now = |service: &Service| {
        of_slot(state, service, &service.template, task.slot).any(|one| pins(&one))
    };
    (has_data
        && volume.provisional_for.is_none()
        && task.fence.0 > volume.since.0
        && crate::services::predicates::has_started(task)
        && state.node(other).is_some()
        && of_task(state, task).any(may_have_written)
        && state.service(task.service_id).is_some_and(is_pinned_now))
    .then(|| {
        let mut nodes = Vec::from([own, other].map(|node| node_name(state, node)));
        nodes.sort();
        VolumeObstacle::Copies { nodes }
    })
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
    let known = state.volumes();
    let pinned = known.get(name);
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
        if known.is_missing(volume) {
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
        || pinned.is_some_and(|volume| known.is_contested(volume))
    {
        let holders = known
            .copies(name)
            .filter(|(_, copy)| copy.is_data())
            .filter_map(|(node, _)| node_names.get(&node));
        let mut nodes: Vec<String> = holders.cloned().collect();
        nodes.sort();
        return Some(VolumeObstacle::Copies { nodes });
    }
    let is_wanted = pinned.is_some() || matches!(planned, Some(VolumeObstacle::Unreported { .. }));
    unreported::obstacle(state, name).filter(|_| is_wanted)
}

/// Returns the names of the volumes whose data would be lost with the node.
#[must_use]
pub fn with_data_on(state: &State, node: NodeId) -> Vec<Cow<'_, str>> {
    let known = state.volumes();
    let is_there = |volume: &&Volume| {
        let copy = known.copy(&volume.name, node);
        volume.node == Some(node) && volume.content.has_data() && !known.is_missing(volume)
            || copy
                .and_then(|copy| copy.generation_of(volume))
                .is_some_and(|found| volume.is_unknown(found))
            || copy.is_some_and(|copy| copy.is_data() && copy.generation_of(volume).is_none())
                && known.is_contested(volume)
    };
    let pinned = known
        .pinned()
        .filter(is_there)
        .map(|volume| Cow::from(&volume.name));
    // No task has run with these since the upgrade, or they wait for a choice between their copies.
    let mounted = state
        .services()
        .flat_map(|service| of_service(state, service));
    let unbound = mounted.filter(|one| {
        let is_unique = |copy: VolumeCopy| {
            let mut others = known.copies(&one.name).filter(|(at, _)| *at != node);
            let has_twin = matches!(copy, VolumeCopy::Found(Some(_)))
                && others.any(|(_, other)| other == copy);
            copy.is_data() && !has_twin && !(copy.is_finding() && is_remote(state, one))
        };
        one.pinning == Pinning::Always
            && known.get(&one.name).is_none()
            && known.copy(&one.name, node).is_some_and(is_unique)
    });
    pinned
        .chain(unbound.map(|mounted| mounted.name))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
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
            .filter(|one| one.pinning == Pinning::Always)
            .map(|one| one.name)
    };
    !names(1).eq(names(2))
}

/// Returns whether some slot of the service would mount the volume, whatever its present scale.
#[must_use]
pub fn is_of_a_slot(state: &State, service: &Service, name: &str) -> bool {
    let digits = name.split(|letter: char| !letter.is_ascii_digit());
    // The slot may follow other digits.
    let mut slots =
        digits.flat_map(|digits| (0..digits.len()).filter_map(|from| digits[from..].parse().ok()));
    slots.any(|slot| {
        of_slot(state, service, &service.template, Slot::Number(slot))
            .any(|mounted| mounted.name == name)
    })
}

/// Returns the hostname of a node, or its id if the hostname does not identify it.
#[must_use]
pub fn node_name(state: &State, id: NodeId) -> String {
    let hostnames = || {
        state
            .nodes()
            .filter_map(|node| Some((node.id, node.description.as_ref()?.hostname.as_str())))
    };
    let own = state
        .node(id)
        .and_then(|node| node.description.as_ref())
        .map(|said| said.hostname.as_str());
    let own = own.filter(|own| {
        !own.is_empty() && !hostnames().any(|(other, name)| other != id && name == *own)
    });
    own.map_or_else(|| id.to_string(), str::to_owned)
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
