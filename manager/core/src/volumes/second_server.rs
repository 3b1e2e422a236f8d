//! Recognizes a service that runs the program of another one on the same data. Two databases would corrupt it.

use std::{collections::BTreeSet, path::Path};

use muster_types::{
    database,
    host_storage::HostStorage,
    id::NodeId,
    mount::{Mount, MountSource, plain_path},
    pin::full_tag,
    service::{Mode, ServiceSpec},
    stack::owner,
    volume::{Pinning, SCOPE_LABEL, SCOPE_SHARED, scope_label},
};

use crate::state::State;

/// Returns a service of another stack whose twin `after` becomes, as after a typo in a stack's name, and their volume.
/// Inside a stack, the plan decides, because it knows which service stops first.
pub(crate) fn twin_in_other_stack<'a>(
    state: &'a State,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<(&'a ServiceSpec, String)> {
    let had = before.map_or_else(Vec::new, served_before);
    let mut gained = served(after);
    gained.retain(|volume| !had.contains(volume));
    if gained.is_empty() {
        return None;
    }
    let specs = state.services().map(|service| &service.spec);
    specs
        .filter(|other| owner(&other.labels) != owner(&after.labels) && is_rival(other, after))
        .find_map(|holder| {
            let volume = served(holder)
                .into_iter()
                .find(|volume| gained.contains(volume) && is_twin(state, holder, after, volume))?;
            Some((holder, volume))
        })
}

/// Returns a well-known database among `specs` whose data directory becomes that of `after`, and its volume. Stacks and
/// arguments make no difference here.
pub(crate) fn other_database<'a>(
    state: &State,
    specs: impl Iterator<Item = &'a ServiceSpec>,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<(&'a ServiceSpec, String)> {
    let had = before.map_or_else(Vec::new, |before| database_files(before, served_before));
    let mut gained = database_files(after, served);
    gained.retain(|files| !had.contains(files));
    if gained.is_empty() {
        return None;
    }
    specs
        .filter(|other| is_rival(other, after))
        .find_map(|holder| {
            let (volume, _) = database_files(holder, served).into_iter().find(|files| {
                gained.contains(files) && is_same_data(state, holder, after, &files.0)
            })?;
            Some((holder, volume))
        })
}

/// Returns the volume on which several replicas of a well-known database would have one data directory.
pub(crate) fn shared_by_replicas<'a>(state: &State, spec: &'a ServiceSpec) -> Option<&'a str> {
    let (mount, path) = database::data_mount(spec)?;
    let name = mount.data_source()?;
    let shared = shared_storage(spec, mount);
    let device = HostStorage::of(&mount.source);
    let place = [
        Some(name),
        path.to_str(),
        shared.as_deref(),
        device.as_ref().map(HostStorage::path),
    ];
    let differs_by = |field: &str| place.iter().flatten().any(|text| text.contains(field));
    if spec.mode.replicas().is_some_and(|replicas| replicas < 2) || differs_by(".Task.") {
        return None;
    }
    let is_pinned = match spec.pinning(mount) {
        Some(Pinning::Always) => true,
        Some(Pinning::IfPinned) => state.volumes().get(&plain_path(name)).is_some(),
        Some(Pinning::Never) | None => false,
    };
    let share_a_node =
        !spec.mode.is_global() && spec.task.placement.max_replicas_per_node != Some(1);
    // Replicas of the other databases commonly form a cluster, with one volume name for all nodes.
    let meet_on_a_node = share_a_node && (is_pinned || database::is_postgres(spec));
    (meet_on_a_node || shared.is_some() && !differs_by(".Node.")).then_some(name)
}

fn is_rival(other: &ServiceSpec, of: &ServiceSpec) -> bool {
    other.name != of.name && !other.shares_data()
}

/// Returns the volumes and paths that the service writes to, and that another service can reach by the same name.
pub(crate) fn written(spec: &ServiceSpec) -> Vec<String> {
    let mut names = Vec::new();
    let mounts = spec.task.container.mounts.iter();
    for mount in mounts.filter(|mount| mount.is_exclusive()) {
        let pinning = spec.pinning(mount);
        if let MountSource::Volume { name, .. } = &mount.source
            && pinning != Some(Pinning::Never)
            && !name.is_empty()
        {
            names.push(name.clone());
        }
        if let Some(storage) = HostStorage::of(&mount.source)
            && pinning == Some(Pinning::Always)
        {
            names.push(plain_path(storage.path()));
        }
    }
    names
}

/// Returns the data that the service's tasks write to as if they were alone: [`written`], and the shared storage of a
/// single replica.
fn served(spec: &ServiceSpec) -> Vec<String> {
    match spec.mode.replicas() {
        Some(0) => Vec::new(),
        Some(1) => {
            let mounts = spec.task.container.mounts.iter();
            let shared = mounts.filter_map(|mount| shared_storage(spec, mount));
            written(spec).into_iter().chain(shared).collect()
        }
        Some(_) | None => written(spec),
    }
}

/// Returns the same for the spec that a change replaces. A service that has run several replicas on the data gains
/// nothing with one.
fn served_before(spec: &ServiceSpec) -> Vec<String> {
    if spec.mode.replicas() == Some(0) {
        return Vec::new();
    }
    served(&ServiceSpec {
        mode: Mode::Replicated { replicas: 1 },
        ..spec.clone()
    })
}

/// Returns the volume with the data directory of a well-known database, and the directory's path in it.
fn database_files(
    spec: &ServiceSpec,
    served: fn(&ServiceSpec) -> Vec<String>,
) -> Vec<(String, &Path)> {
    let Some((mount, path)) = database::data_mount(spec) else {
        return Vec::new();
    };
    let mut only_data = spec.clone();
    only_data.task.container.mounts = vec![mount.clone()];
    let volumes = served(&only_data).into_iter();
    volumes.map(|volume| (volume, path)).collect()
}

/// An export of a file server has another volume name in each stack, so its address stands for it.
fn shared_storage(spec: &ServiceSpec, mount: &Mount) -> Option<String> {
    let name = mount.data_source().filter(|_| !mount.read_only)?;
    let scope = match &mount.source {
        MountSource::Volume { options, .. } => {
            let option = |key: &str| options.driver_options.get(key).map_or("", String::as_str);
            if spec.pinning(mount).is_none() && option("device").contains('/') {
                let mut flags = option("o").split(',');
                let server = flags.find_map(|flag| flag.strip_prefix("addr="));
                return Some(format!(
                    "{}{}",
                    server.unwrap_or_default(),
                    option("device")
                ));
            }
            options.labels.get(SCOPE_LABEL)
        }
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => spec.labels.get(&scope_label(name)),
    };
    scope
        .filter(|scope| *scope == SCOPE_SHARED)
        .map(|_| plain_path(name))
}

/// Returns whether `new` looks like `holder` under another name. Both write to `volume`.
pub(crate) fn is_twin(
    state: &State,
    holder: &ServiceSpec,
    new: &ServiceSpec,
    volume: &str,
) -> bool {
    is_same_program(holder, new) && is_same_data(state, holder, new, volume)
}

/// Returns whether the name `volume` can lead both services to the same files.
fn is_same_data(state: &State, holder: &ServiceSpec, new: &ServiceSpec, volume: &str) -> bool {
    [".Service.", ".Task.ID", ".Task.Name"]
        .iter()
        .all(|field| !volume.contains(field))
        && may_meet(state, holder, new)
}

fn is_same_program(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let repository = |spec: &ServiceSpec| {
        let tagged = full_tag(&spec.task.container.image);
        tagged
            .rsplit_once(':')
            .map_or(tagged.as_str(), |(name, _)| name)
            .to_owned()
    };
    // A built image is named after its service.
    let is_built = |spec: &ServiceSpec| {
        repository(spec).ends_with(&format!("/{}", spec.name.to_ascii_lowercase()))
    };
    let is_renamed = owner(&old.labels) == owner(&new.labels) || key(old) == key(new);
    let (before, after) = (&old.task.container, &new.task.container);
    (repository(old) == repository(new) || is_built(old) && is_built(new) && is_renamed)
        && (&before.entrypoint, &before.args) == (&after.entrypoint, &after.args)
        && !old.mode.is_job()
        && !new.mode.is_job()
}

/// Returns the service's name without that of its stack.
fn key(spec: &ServiceSpec) -> &str {
    let stack = owner(&spec.labels).unwrap_or_default();
    spec.name.strip_prefix(stack).unwrap_or(&spec.name)
}

/// Constraints can give two services their own files at one path. Those of `old` are where its tasks are.
fn may_meet(state: &State, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let tasks = state
        .service_named(&old.name)
        .into_iter()
        .flat_map(|service| state.tasks_of_service(service.id))
        .filter(|task| task.is_active());
    let used: BTreeSet<NodeId> = tasks.filter_map(|task| task.node_id).collect();
    let (old, new) = (old.template(), new.template());
    state.nodes().any(|node| {
        let suits = |one| crate::constraints::check(one, node).is_ok();
        suits(&new) && (used.contains(&node.id) || used.is_empty() && suits(&old))
    })
}
