//! Removes containers, also while another client of the engine does the same.

use std::time::Duration;

use bollard::{Docker as Client, query_parameters::RemoveContainerOptions};
use tokio::time::{Instant, sleep};

use super::{failure, inspected, volumes};
use crate::executor::{ContainerId, ExecutorError, Result};

/// Maximum wait for a removal that another client has begun.
const REMOVAL_MAX: Duration = Duration::from_secs(30);
const REMOVAL_POLL: Duration = Duration::from_millis(100);

pub(super) async fn remove(client: &Client, container: &ContainerId) -> Result<()> {
    let has_kept_volume = match inspected(client, &container.0).await {
        Ok(found) => volumes::unnamed(&found).any(|volume| volume.is_kept()),
        Err(ExecutorError::Gone) => return Ok(()),
        Err(error) => return Err(error),
    };
    let deadline = Instant::now() + REMOVAL_MAX;
    loop {
        // Other anonymous volumes have no owner once the container is gone. The engine removes all of them or none.
        let options = RemoveContainerOptions {
            v: !has_kept_volume,
            force: true,
            link: false,
        };
        match client.remove_container(&container.0, Some(options)).await {
            Ok(()) => return Ok(()),
            Err(error) if failure::is_not_found(&error) => return Ok(()),
            // A removal by another client is in progress.
            Err(error) if failure::is_conflict(&error) && Instant::now() < deadline => {
                sleep(REMOVAL_POLL).await
            }
            Err(error) => return Err(failure::of_engine(error)),
        }
    }
}
