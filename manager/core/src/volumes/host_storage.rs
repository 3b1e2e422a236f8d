//! Maps bind mounts to volumes of the cluster, and such volumes to their paths or devices on the hosts.
//!
//! The volume of a bind mount has the path as its name, so services that mount one path run together. But one path can
//! also hold unrelated data on several hosts, of services whose constraints or history keep them apart. Each further
//! volume is named `PATH@SERVICE`, after its first service.

use std::collections::BTreeMap;

use muster_types::{
    host_storage::HostStorage,
    id::NodeId,
    mount::plain_path,
    runs::ServiceRole,
    service::{Mode, Service},
    task::Task,
    volume::{Pinning, Volume},
};

use super::{of_service, upcoming};
use crate::{
    migrate::replay,
    services::{constraints, predicates, predicates::has_started},
    state::State,
};

/// Returns the service whose data this one uses: itself, unless it is a single run.
pub(crate) fn principal<'a>(state: &'a State, service: &'a Service) -> &'a Service {
    match service.spec.role {
        ServiceRole::Run { of, .. } => state.service(of).unwrap_or(service),
        ServiceRole::Ordinary | ServiceRole::Held => service,
    }
}

/// Returns the name of the volume that the service has at this path, or would get.
pub(super) fn name_for_service(state: &State, service: &Service, path: &str) -> String {
    let volume_state = state.volumes();
    let service = principal(state, service);
    let name = &service.spec.name;
    if let Some(volume) = volume_state
        .at_path(path)
        .find(|volume| volume.services.contains(name))
    {
        return volume.name.clone();
    }
    let joinable = volume_state.at_path(path).find(|volume| {
        volume
            .node
            .is_none_or(|node| can_join_on(state, service, path, node))
    });
    match joinable {
        Some(volume) => volume.name.clone(),
        None if volume_state.get(path).is_none() => path.to_owned(),
        None => format!("{path}@{name}"),
    }
}

/// Returns whether the service can share the volume that `node` has at this path.
///
/// A service that has used the path can do so only on the node where it did. For any other, its constraints decide.
fn can_join_on(state: &State, service: &Service, path: &str, node: NodeId) -> bool {
    let users: Vec<&Task> = state
        .tasks_of_service(service.id)
        .filter(|task| has_used_path(state, service, task, path))
        .collect();
    if users
        .iter()
        .any(|task| task.is_active() && task.node_id != Some(node))
    {
        return false;
    }
    match users.iter().max_by_key(|task| (task.created_at, task.id)) {
        Some(latest) => latest.node_id == Some(node),
        None => state
            .node(node)
            .is_none_or(|node| constraints::check(&service.template, node).is_ok()),
    }
}

/// Returns whether the task has used the path in a way that ties its service to the task's node.
fn has_used_path(state: &State, service: &Service, task: &Task, path: &str) -> bool {
    if !has_started(task) {
        return false;
    }
    // A single reader joins the writer. Several readers may not fit on the writer's node.
    let has_replicas = matches!(service.spec.mode, Mode::Replicated { replicas: 2.. });
    let mounts = task.template.spec.container.mounts.iter();
    let mut sources = mounts
        .filter(|mount| mount.is_exclusive() || has_replicas)
        .filter_map(|mount| mount.data_source());
    sources.any(|source| {
        predicates::with_values(state, task, |values| {
            plain_path(&values.fill(source)) == path
        })
    })
}

/// Returns the name of the volume that a task has at this path. The task's service may be gone.
pub(super) fn name_for_task(state: &State, task: &Task, path: &str) -> String {
    if let Some(service) = state.service(task.service_id) {
        return name_for_service(state, service, path);
    }
    let mut volumes = state.volumes().at_path(path);
    volumes
        .find(|volume| volume.node == task.node_id)
        .map_or(path, |volume| &volume.name)
        .to_owned()
}

/// Returns the storage of all pinned volumes, and of those that a service or a deployment will pin.
#[must_use]
pub fn all(state: &State) -> BTreeMap<String, HostStorage> {
    let volume_state = state.volumes();
    let services = upcoming(state);
    let mut storages: BTreeMap<_, _> = services
        .iter()
        .flat_map(|service| to_pin(state, service))
        .collect();
    let volumes = volume_state.pinned();
    storages
        .extend(volumes.filter_map(|volume| Some((volume.name.clone(), volume.storage.clone()?))));
    storages
}

/// Returns the storage that the service's tasks will pin.
pub fn to_pin<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (String, HostStorage)> {
    of_service(state, service)
        .filter(|mounted| {
            mounted.pinning == Pinning::Always && state.volumes().get(&mounted.name).is_none()
        })
        .filter_map(|mounted| Some((mounted.name.into_owned(), mounted.storage?)))
}

/// Returns the storage of one volume of [`all`].
#[must_use]
pub fn of(state: &State, name: &str) -> Option<HostStorage> {
    match state.volumes().get(name) {
        Some(volume) => volume.storage.clone(),
        None if replay::pins_host_storage(state) => all(state).remove(name),
        None => None,
    }
}

/// Returns the other volumes of a node that share files with this storage.
pub fn overlapping<'a>(
    state: &'a State,
    name: &'a str,
    storage: &'a HostStorage,
    node: NodeId,
) -> impl Iterator<Item = &'a Volume> {
    state.volumes().pinned().filter(move |volume| {
        volume.name != name
            && volume.node == Some(node)
            && volume
                .storage
                .as_ref()
                .is_some_and(|other_storage| other_storage.overlaps(storage))
    })
}
