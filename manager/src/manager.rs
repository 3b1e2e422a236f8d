//! A manager as the daemon uses it: open it, hand its handle to the services, and run it until signalled
//! to stop.
//!
//! Opening starts the tasks. `run` owns them and waits for them. A manager that cannot write, or
//! that meets an entry that it does not understand, stops by itself and reports the reason.

mod open;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_raft::{consensus::peer_authorization::Dismissal, replication::Replication};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

pub use self::open::OpenError;
use crate::{bootstrap::Bootstrap, handle::Handle};

/// Starting point of a manager.
#[derive(Clone, Debug)]
pub enum Start {
    /// The contents of its directory.
    Again,
    /// A new cluster with this manager alone. A repetition after a crash completes the first
    /// attempt.
    Cluster(Bootstrap),
    /// An empty store, unless the manager has started this way before. The leader adds the manager
    /// to the group and sends it everything.
    Member,
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("this manager has stopped: {0}")]
    Failed(Arc<str>),
    /// This node is no longer a manager. The node itself may go on.
    #[error(transparent)]
    Dismissed(Dismissal),
}

pub struct Manager {
    handle: Handle,
    replication: Replication,
    tasks: JoinSet<()>,
    stop: CancellationToken,
    dismissed: watch::Receiver<Option<Dismissal>>,
}

impl std::fmt::Debug for Manager {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Manager")
            .field("handle", &self.handle)
            .finish_non_exhaustive()
    }
}

impl Manager {
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Returns after a clean stop, or with the reason why this manager cannot continue.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(self.supervise(shutdown))
    }

    async fn supervise(mut self, shutdown: CancellationToken) -> Result<(), RunError> {
        let raft_exited = self.replication.exited();
        let failed = tokio::select! {
            () = shutdown.cancelled() => None,
            why = dismissal(&mut self.dismissed) => {
                self.close().await;
                return Err(RunError::Dismissed(why));
            }
            // The tasks never exit by themselves, except by a panic.
            Some(exited) = self.tasks.join_next() => {
                Some(exited.err().map_or_else(|| "one of its tasks has exited".to_owned(), |why| why.to_string()))
            }
            why = raft_exited => Some(why),
        };
        let failure = self.replication.failure.clone();
        self.close().await;
        match (failed, failure.get()) {
            (None, None) => Ok(()),
            (_, Some(why)) => Err(RunError::Failed(why)),
            (Some(why), None) => Err(RunError::Failed(why.into())),
        }
    }

    /// Stops all sources of proposals first, from the outside in, and then Raft itself, which
    /// closes the log.
    async fn close(mut self) {
        self.handle.streams.close().await;
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
        self.replication.close().await;
    }
}

async fn dismissal(dismissed: &mut watch::Receiver<Option<Dismissal>>) -> Dismissal {
    let why = dismissed
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|why| *why);
    match why {
        Some(why) => why,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
