//! Reports databases of several tasks on the same files. A script or a shell can start one that no check has foreseen.

use std::time::Duration;

use tokio::time::sleep;

use super::HostMonitor;

const INTERVAL: Duration = Duration::from_secs(5);

impl HostMonitor {
    pub(super) async fn watch_databases(&self) {
        loop {
            // An engine that fails is a problem of its own.
            if let Ok(found) = self.volumes.second_servers().await {
                self.publish(|all| &mut all.second_servers, found);
            }
            sleep(INTERVAL).await;
        }
    }
}
