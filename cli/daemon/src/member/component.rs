//! A part of the daemon: a background task that can be stopped and waited for.

use std::time::Duration;

use anyhow::anyhow;
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_util::sync::CancellationToken;

/// Maximum time that a part may take to stop. After that, it is terminated with the process.
const STOP_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Component {
    name: &'static str,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

impl Component {
    /// Starts the part. `failures` receives the error if the part exits by itself.
    pub(crate) fn run<F>(
        name: &'static str,
        failures: &mpsc::Sender<anyhow::Error>,
        part: impl FnOnce(CancellationToken) -> F,
    ) -> Self
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let shutdown = CancellationToken::new();
        let work = part(shutdown.clone());
        let stop = shutdown.clone();
        let failures = failures.clone();
        let task = tokio::spawn(async move {
            let failure = match work.await {
                Err(error) => error,
                Ok(()) if stop.is_cancelled() => return,
                Ok(()) => anyhow!("the {name} exited by itself"),
            };
            tracing::error!("the {name} failed: {failure:#}");
            // A daemon that is already stopping has no receiver for the error.
            drop(failures.send(failure).await);
        });
        Self {
            name,
            shutdown,
            task,
        }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        if tokio::time::timeout(STOP_GRACE, self.task).await.is_err() {
            tracing::warn!("the {} did not stop within {STOP_GRACE:?}", self.name);
        }
    }
}
