//! Recognizes a service that runs the program of another one on the same data. Two databases would corrupt it.

use std::collections::BTreeSet;

use muster_types::{
    host_storage::HostStorage,
    id::NodeId,
    mount::{Mount, MountSource, plain_path},
    pin::repository,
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
    // A service that has run several replicas on the data gains nothing with one.
    let running = before.filter(|before| before.mode.replicas() != Some(0));
    let had = running.map_or_else(Vec::new, |before| {
        served(&ServiceSpec {
            mode: Mode::Replicated { replicas: 1 },
            ..before.clone()
        })
    });
    let mut gained = served(after);
    gained.retain(|volume| !had.contains(volume));
    if gained.is_empty() {
        return None;
    }
    let specs = state.services().map(|service| &service.spec);
    specs
        .filter(|other| owner(&other.labels) != owner(&after.labels))
        .filter(|other| other.name != after.name && !other.shares_data())
        .find_map(|holder| {
            let volume = served(holder)
                .into_iter()
                .find(|volume| gained.contains(volume) && is_twin(state, holder, after, volume))?;
            Some((holder, volume))
        })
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

/// An export of a file server has another volume name in each stack, so its address stands for it.
pub(super) fn shared_storage(spec: &ServiceSpec, mount: &Mount) -> Option<String> {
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
    [".Service.", ".Task.ID", ".Task.Name"]
        .iter()
        .all(|field| !volume.contains(field))
        && is_same_program(holder, new)
        && may_meet(state, holder, new)
}

pub(super) fn is_same_program(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let repository = |spec: &ServiceSpec| repository(&spec.task.container.image);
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
pub(super) fn may_meet(state: &State, old: &ServiceSpec, new: &ServiceSpec) -> bool {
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
