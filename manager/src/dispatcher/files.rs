//! Content of secrets and configs for nodes. A node gets only the revisions that its own tasks use.

use muster_ca::files;
use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    file::{FilePin, SealedContent},
    id::{NodeId, TaskId},
};
use tonic::Status;

use super::filled::TaskValues;
use crate::{dispatcher::Dispatcher, status};

pub(super) fn fetch(
    dispatcher: &Dispatcher,
    node: NodeId,
    request: v1::FetchFileRequest,
) -> Result<v1::FetchFileResponse, Status> {
    let wrong = || Status::invalid_argument("the call names no task and no file; send both");
    let task: TaskId = request.task_id.parse().map_err(|_| wrong())?;
    let pin = request.pin.ok_or_else(wrong)?;
    let pin = FilePin::try_from(pin).map_err(|error| status::malformed(&error))?;
    let (sealed, values) = dispatcher
        .replica
        .read(|state| needed(state, node, task, pin))
        .ok_or_else(|| Status::not_found("no task of this node uses the file any more"))?;
    let key = &dispatcher.cluster_key;
    let mut bytes =
        files::open(key, pin, &sealed).map_err(|error| Status::internal(error.to_string()))?;
    if let Some(values) = values {
        let filled = values.fill(&bytes, key);
        bytes = filled.map_err(|error| Status::failed_precondition(error.to_string()))?;
    }
    Ok(v1::FetchFileResponse {
        content: Some(v1::FileContent { bytes }),
    })
}

/// Returns the content, and what its placeholders can stand for if it has some.
fn needed(
    state: &State,
    node: NodeId,
    task: TaskId,
    pin: FilePin,
) -> Option<(SealedContent, Option<TaskValues>)> {
    let task = state.task(task)?;
    let mut files = task.template.spec.container.files.iter();
    let is_used = files.any(|file| file.pin == Some(pin));
    if task.node_id != Some(node) || !task.is_active() || !is_used {
        return None;
    }
    let file = state.file(pin.file_id)?;
    let sealed = file.revisions.get(&pin.revision)?.clone();
    let has_placeholders = file.spec.has_placeholders;
    let values = has_placeholders.then(|| TaskValues::of(state, task, node));
    Some((sealed, values))
}
