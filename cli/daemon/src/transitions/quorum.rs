//! Checks that the quorum is lost before a manager becomes a cluster of its own.

use std::time::Duration;

use anyhow::bail;
use muster_raft::replica::ProposeError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{member::Member, transitions::force::Force};

/// Maximum time to wait for a quorum. A majority that is alive responds within one or two elections.
const QUORUM_MAX: Duration = Duration::from_secs(5);
/// Delay between attempts.
const AGAIN: Duration = Duration::from_millis(200);

/// Rejects nodes that are not managers. Without `force`, also rejects while a majority of the
/// managers responds, or while this manager cannot determine that.
pub(crate) async fn check_lost(member: &Member, force: Force) -> anyhow::Result<()> {
    let manager = match (member.manager(), member.record().raft_id) {
        (Some(manager), _) => manager,
        (None, Some(_)) => bail!(
            "this node's manager is not running, because an earlier change to it was not completed; restart the daemon \
             to complete the change, and repeat the command"
        ),
        (None, None) => bail!(
            "this node is no manager, and only a manager has the state to recover a cluster from; run the command on a \
             manager"
        ),
    };
    match force {
        Force::Yes => Ok(()),
        Force::No => match quorum(manager).await {
            Quorum::Lost => Ok(()),
            Quorum::There(rejection) => bail!(rejection),
        },
    }
}

#[derive(Debug)]
enum Quorum {
    Lost,
    /// There is a quorum, or there may be one. The message explains why nothing is done.
    There(String),
}

/// Polls for a quorum until [`QUORUM_MAX`] has passed. A single missing response proves little,
/// because a leader under load misses one, too.
async fn quorum(manager: &muster_manager::Handle) -> Quorum {
    let deadline = Instant::now() + QUORUM_MAX;
    loop {
        let why = match timeout_at(deadline, manager.replica().barrier()).await {
            Err(_elapsed) => return Quorum::Lost,
            Ok(Ok(())) => return Quorum::There(NOT_LOST.to_owned()),
            Ok(Err(why)) => why,
        };
        match why {
            // This manager follows a leader that is alive.
            ProposeError::NotLeader { leader } => {
                return Quorum::There(format!("{NOT_LOST}; the leader is {leader}"));
            }
            ProposeError::Stopping => return Quorum::There(NO_MANAGER_ANY_MORE.to_owned()),
            why @ ProposeError::Failed(_) => {
                return Quorum::There(format!(
                    "{why}; start its daemon again, and repeat the command if the managers still have no quorum"
                ));
            }
            ProposeError::NoLeader
            | ProposeError::DiskFull
            | ProposeError::Busy
            | ProposeError::OlderManager { .. }
            | ProposeError::TooLarge { .. }
            | ProposeError::Unconfirmed => {
                if Instant::now() >= deadline {
                    return Quorum::Lost;
                }
                sleep(AGAIN).await;
            }
        }
    }
}

const NOT_LOST: &str = "the managers have a quorum, so nothing needs to be recovered; take single managers out \
     with `muster node demote NODE` and `muster node rm NODE`, or repeat with --force to go on without the \
     other managers";

/// The other managers have removed this one, or it is about to stop.
const NO_MANAGER_ANY_MORE: &str = "this manager has stopped, because the others removed it or because its daemon is \
    stopping, so its state may be outdated; recover on a manager that is still in the cluster, or repeat with --force \
    to go on from the state of this one";
