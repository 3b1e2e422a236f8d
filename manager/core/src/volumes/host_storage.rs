//! Which volume of the cluster a bind mount stands for, and where on their hosts such volumes are.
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
    let known = state.volumes();
    let service = principal(state, service);
    let name = &service.spec.name;
    if let Some(own) = known.at_path(path).find(|row| row.services.contains(name)) {
        return own.name.clone();
    }
    // A single reader joins the writer. Several may not fit on its node.
    let has_replicas = matches!(service.spec.mode, Mode::Replicated { replicas: 2.. });
    let has_used = |task: &&Task| {
        has_started(task)
            && task.template.spec.container.mounts.iter().any(|mount| {
                (mount.is_exclusive() || has_replicas)
                    && mount.data_source().is_some_and(|source| {
                        predicates::with_values(state, task, |values| {
                            plain_path(&values.fill(source)) == path
                        })
                    })
            })
    };
    let suits = |node: NodeId| {
        let used = || state.tasks_of_service(service.id).filter(has_used);
        let latest = || used().max_by_key(|task| (task.created_at, task.id));
        !used().any(|task| task.is_active() && task.node_id != Some(node))
            && match (latest(), state.node(node)) {
                (Some(task), _) => task.node_id == Some(node),
                (None, Some(node)) => constraints::check(&service.template, node).is_ok(),
                (None, None) => true,
            }
    };
    match known.at_path(path).find(|row| row.node.is_none_or(suits)) {
        Some(row) => row.name.clone(),
        None if known.get(path).is_none() => path.to_owned(),
        None => format!("{path}@{name}"),
    }
}

/// The same for a task, whose service may be gone.
pub(super) fn name_for_task(state: &State, task: &Task, path: &str) -> String {
    if let Some(service) = state.service(task.service_id) {
        return name_for_service(state, service, path);
    }
    let mut rows = state.volumes().at_path(path);
    rows.find(|row| row.node == task.node_id)
        .map_or(path, |row| &row.name)
        .to_owned()
}

/// Returns the storage of all pinned volumes, and of those that a service or a deployment will pin.
#[must_use]
pub fn all(state: &State) -> BTreeMap<String, HostStorage> {
    let known = state.volumes();
    let services = upcoming(state);
    let mut all: BTreeMap<_, _> = services
        .iter()
        .flat_map(|service| to_pin(state, service))
        .collect();
    let rows = known.pinned();
    all.extend(rows.filter_map(|row| Some((row.name.clone(), row.storage.clone()?))));
    all
}

/// Returns the storage that the service's tasks will pin.
pub fn to_pin<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (String, HostStorage)> {
    of_service(state, service)
        .filter(|one| one.pinning == Pinning::Always && state.volumes().get(&one.name).is_none())
        .filter_map(|one| Some((one.name.into_owned(), one.storage?)))
}

/// Returns the storage of one volume of [`all`].
#[must_use]
pub fn of(state: &State, name: &str) -> Option<HostStorage> {
    match state.volumes().get(name) {
        Some(row) => row.storage.clone(),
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
    state.volumes().pinned().filter(move |other| {
        other.name != name
            && other.node == Some(node)
            && other
                .storage
                .as_ref()
                .is_some_and(|own| own.overlaps(storage))
    })
}
