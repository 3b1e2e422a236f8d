//! Keeps the host's rules for [confined tasks](muster_types::assignment::Assignment::is_confined) in place, as long as
//! this node has any.

use std::{io, sync::Arc, time::Duration};

use muster_network::plumbing::confinement;
use muster_types::id::NodeId;
use tokio::{sync::Mutex, time::sleep};

use crate::task::ContainerDirectory;

/// Interval between two checks. A firewall that reloads removes the rules.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Confinement {
    node: NodeId,
    containers: Arc<ContainerDirectory>,
    /// Whether this daemon has imposed the rules. It is held while they change.
    is_imposed: Arc<Mutex<bool>>,
}

impl Confinement {
    pub(crate) fn new(node: NodeId, containers: Arc<ContainerDirectory>) -> Self {
        Self {
            node,
            containers,
            is_imposed: Arc::default(),
        }
    }

    /// Imposes or lifts the rules. It fails only if they are needed, and are not in place.
    pub(crate) async fn enforce(&self) -> io::Result<()> {
        let mut is_imposed = self.is_imposed.lock().await;
        if self.containers.has_confined_task() {
            *is_imposed = true;
            confinement::impose(self.node).await?;
        } else if *is_imposed {
            *is_imposed = confinement::lift(self.node).await.is_err();
        }
        Ok(())
    }

    pub(crate) async fn run(&self) {
        // By then the directory has the tasks from before a restart of the daemon.
        sleep(INTERVAL).await;
        let is_imposed = self.is_imposed.lock().await;
        if !*is_imposed
            && !self.containers.has_confined_task()
            && let Err(error) = confinement::lift(self.node).await
        {
            tracing::debug!(%error, "no confinement of an earlier daemon was lifted");
        }
        drop(is_imposed);
        loop {
            if let Err(error) = self.enforce().await {
                tracing::debug!(%error, "cannot confine the tasks of this node");
            }
            sleep(INTERVAL).await;
        }
    }
}
