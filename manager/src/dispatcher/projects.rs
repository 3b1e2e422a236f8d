//! The response to a node whose Docker API has clients: its view of the projects, as soon as that has changed.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use muster_core::assign;
use muster_proto::v1;
use muster_raft::changes::debounce::Debouncer;
use muster_types::id::NodeId;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::{dispatcher::Dispatcher, status, streams::stopping};

/// Maximum time that a call waits for a change. A node notices the loss of its leader only when a response is overdue.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Minimum time between two views for one call.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn fetch(
    dispatcher: &Dispatcher,
    node: NodeId,
    request: v1::FetchProjectsRequest,
) -> Result<v1::FetchProjectsResponse, Status> {
    let confirmed = dispatcher.replica.barrier().await;
    confirmed.map_err(|error| status::unproposed(&error))?;
    let deadline = Instant::now() + WAIT_MAX;
    let watcher = dispatcher
        .replica
        .watch_for(|touched| touched.networks || !touched.services.is_empty());
    let mut changes = Debouncer::new(watcher, CHECK_INTERVAL);
    let mut down = dispatcher.leases.down();
    loop {
        // The first change is due at once.
        tokio::select! {
            biased;
            () = dispatcher.streams.stop().cancelled() => return Err(stopping()),
            () = changes.changed() => {}
            Ok(()) = down.changed() => {}
            () = sleep_until(deadline) => return Ok(v1::FetchProjectsResponse::default()),
        }
        let down_now = down.borrow_and_update().clone();
        let view = dispatcher
            .replica
            .read(|state| assign::projects::view(state, node, &down_now));
        let json =
            serde_json::to_vec(&view).map_err(|error| Status::internal(error.to_string()))?;
        let mut hasher = DefaultHasher::new();
        json.hash(&mut hasher);
        let digest = hasher.finish();
        if request.known_digest != Some(digest) {
            return Ok(v1::FetchProjectsResponse {
                view: Some(json),
                digest,
            });
        }
        if Instant::now() >= deadline {
            return Ok(v1::FetchProjectsResponse::default());
        }
    }
}
