//! Waits until the server in a container listens for clients from other hosts.
//!
//! The image of a database often sets up an empty volume with a temporary server, which has only a Unix socket or a
//! loopback address. A health check can pass against that server, and a dump must not be loaded into it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    executor::{ContainerId, Executor},
    listeners,
};

/// Maximum wait. A service may expose a port on which it never listens.
const WAIT_MAX: Duration = Duration::from_mins(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns once the container listens, once its sockets cannot be read, or after [`WAIT_MAX`].
pub(super) async fn wait(executor: &dyn Executor, container: &ContainerId) {
    let deadline = Instant::now() + WAIT_MAX;
    let Ok(process) = executor.process(container).await else {
        return;
    };
    while Instant::now() < deadline {
        let Ok(sockets) = listeners::of_process(process).await else {
            return;
        };
        if sockets.iter().any(|socket| !socket.ip().is_loopback()) {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}
