//! Credentials for nodes that pull images. A node gets only the credentials for a task's image,
//! and only while the task is its own, is about to move there, or has its standby there.

use muster_ca::registry_credentials;
use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    id::{NodeId, TaskId},
    registry::{Registry, ServiceCredentials},
};
use tonic::Status;

use crate::dispatcher::Dispatcher;

pub(super) fn fetch(
    dispatcher: &Dispatcher,
    node: NodeId,
    request: &v1::FetchLoginRequest,
) -> Result<v1::FetchLoginResponse, Status> {
    let task: TaskId = request
        .task_id
        .parse()
        .map_err(|_| Status::invalid_argument("the call names no task; send its id"))?;
    let stored = dispatcher
        .replica
        .read(|state| needed(state, node, task))
        .ok_or_else(|| Status::not_found("this node does not have the task any more"))?;
    let opened = stored
        .iter()
        .map(|stored| registry_credentials::open(&dispatcher.cluster_key, stored));
    let opened: Vec<_> = opened
        .collect::<Result<_, _>>()
        .map_err(|error| Status::internal(error.to_string()))?;
    let mut logins = opened.iter().map(Into::into);
    Ok(v1::FetchLoginResponse {
        login: logins.next(),
        fallbacks: logins.collect(),
    })
}

/// Returns `None` if the node may not request them.
fn needed(state: &State, node: NodeId, task: TaskId) -> Option<Vec<ServiceCredentials>> {
    let task = state.task(task)?;
    let moves_there = state.operations().active.iter().any(|one| {
        one.spec.target() == Some(node)
            && muster_core::volumes::of_task(state, task)
                .any(|mounted| one.spec.has_volume(&mounted.name))
    });
    let has_standby_there = muster_core::volumes::of_task(state, task).any(|mounted| {
        let standby = state.standbys().of_volume(&mounted.name);
        standby.is_some_and(|standby| standby.node == node)
    });
    if !moves_there && !has_standby_there && (task.node_id != Some(node) || !task.is_active()) {
        return None;
    }
    let service = state.service(task.service_id);
    let previous = service.and_then(|service| service.previous.as_deref());
    let previous = previous.filter(|previous| previous.template_version == task.template_version);
    let specs = service.map(|service| &service.spec).into_iter();
    let specs = specs.chain(previous.map(|previous| &previous.spec));
    let registry = Registry::of_image(&task.template.spec.container.image);
    Some(registry_credentials::candidates(state, &registry, specs))
}
