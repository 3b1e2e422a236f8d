//! Delays the first deployment with newer settings until the log says which nodes know them.
//!
//! Each session logs that with its next heartbeat, once the log format allows it. Without the delay, the node with the
//! earliest heartbeat would get all replicas.

use std::time::Duration;

use muster_core::{
    command::ReleaseSource,
    state::{ReleasePart, State},
};
use muster_types::node::Node;
use tokio::time::{sleep, timeout};

use super::super::Control;

/// Maximum delay. It covers several heartbeats of the default period.
const DELAY_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

impl Control {
    pub(super) async fn await_descriptions(&self, source: &ReleaseSource) {
        let ReleaseSource::New { parts, .. } = source else {
            return;
        };
        let levels = parts.iter().filter_map(|part| match part {
            ReleasePart::Service(service) => Some(service.spec.task.settings()),
            ReleasePart::Content(..) | ReleasePart::File(_) | ReleasePart::Network(_) => None,
        });
        let needed = levels.max().unwrap_or_default();
        let known = self.handle.sessions.settings();
        let down = self.handle.leases.down_now();
        let is_behind = |node: &Node| {
            !down.contains(&node.id)
                && known.get(&node.id).is_some_and(|level| *level >= needed)
                && node
                    .description
                    .as_ref()
                    .is_some_and(|logged| logged.settings < needed)
        };
        let logged = async {
            while self
                .handle
                .replica
                .read(|state: &State| state.nodes().any(is_behind))
            {
                sleep(POLL).await;
            }
        };
        // The deployment goes on without a node that is slower.
        let _ = timeout(DELAY_MAX, logged).await;
    }
}
