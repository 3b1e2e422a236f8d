//! Completes the rotation of the root certificate. Once every node has shown a certificate of the new
//! root, the leader drops the old root.
//!
//! Level-triggered: after any change, the state shows whether the rotation is complete. `apply`
//! rejects a repetition.

use std::time::Duration;

use muster_core::{
    command::Command,
    state::{CommandOutcome, State},
};
use muster_raft::replica::Replica;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between checks, and after a failed proposal. Nodes take minutes to renew, so a further
/// moment does not matter.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn is_complete(state: &State) -> bool {
    state.authority().is_some_and(|authority| {
        let root = authority.root.digest;
        authority.previous.is_some() && state.nodes().all(|node| node.has_shown(root))
    })
}

pub(crate) async fn run(replica: Replica, stop: CancellationToken) {
    let mut changes = replica.changes();
    let mut leadership = replica.leadership();
    loop {
        if replica.leading().is_some() && replica.read(is_complete) {
            match replica.propose(Command::FinishRootRotation).await {
                Ok(CommandOutcome::Done { .. } | CommandOutcome::Partly { .. }) => {
                    tracing::info!("the rotation of the cluster's root certificate is complete");
                }
                Ok(CommandOutcome::Rejected(why)) => {
                    tracing::debug!(%why, "the rotation of the root certificate goes on")
                }
                Err(why) => {
                    tracing::debug!(error = %why, "the rotation of the root certificate could not be completed yet");
                    leadership.mark_changed();
                }
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(POLL_INTERVAL) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = changes.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}
