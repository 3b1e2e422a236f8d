//! The response to a node that begins a clean-up of its images and containers.

use std::time::Duration;

use muster_core::images::cleanup;
use muster_proto::v1;
use muster_types::id::NodeId;
use tonic::Status;

use crate::{dispatcher::Dispatcher, status};

pub(super) async fn fetch(
    dispatcher: &Dispatcher,
    node: NodeId,
    request: v1::FetchCleanupRequest,
) -> Result<v1::FetchCleanupResponse, Status> {
    // A deposed leader would leave out the images of the newest services.
    let confirmed = dispatcher.replica.barrier().await;
    confirmed.map_err(|error| status::unproposed(&error))?;
    let now = dispatcher.clock.now();
    let retention = Duration::from_millis(request.retention_ms);
    Ok(dispatcher.replica.read(|state| {
        let old = cleanup::old_tasks(state, node, now, retention);
        v1::FetchCleanupResponse {
            needed_images: cleanup::needed_images(state).into_iter().collect(),
            old_task_ids: old.iter().map(ToString::to_string).collect(),
        }
    }))
}
