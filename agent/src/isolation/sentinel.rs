//! Works while a task must not outlast the lease, and is idle otherwise. It checks whether the
//! lease is over, writes the stamp, and ensures that a guard runs.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use muster_process::Command;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::{GuardReadiness, Isolation, stamp::LeaseStamp};
use crate::{clock, guard};

/// Time between two checks. The delay that this causes is a part of
/// [`muster_types::isolation::ISOLATION_MARGIN`].
const TICK: Duration = Duration::from_millis(100);
/// Maximum time until a guard that was started is at work.
const GUARD_START_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Sentinel {
    pub(crate) isolation: Isolation,
    pub(crate) data_dir: PathBuf,
    /// `None` if nothing that runs here could outlast this process.
    pub(crate) guard: Option<Command>,
}

impl Sentinel {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let mut guarded = self.isolation.shared.guarded.subscribe();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                any = guarded.wait_for(|count| *count > 0) => if any.is_err() { return },
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.watch_over() => {}
            }
        }
    }

    /// Returns once no task needs the sentinel.
    async fn watch_over(&self) {
        let this = Arc::new((self.data_dir.clone(), self.guard.clone(), clock::boot_id()));
        while *self.isolation.shared.guarded.borrow() > 0 {
            let before = self.isolation.shared.outages.borrow().to_owned();
            if self.isolation.outages() > before {
                warn!("the node's lease is over; stopping tasks that must not run in isolation");
            }
            let until = self.isolation.lease().until().unwrap_or_default();
            let work = this.clone();
            let awake_at = self.isolation.now();
            let settled = tokio::task::spawn_blocking(move || {
                let (data_dir, guard, boot_id) = &*work;
                LeaseStamp {
                    boot_id: boot_id.clone(),
                    until,
                    awake_at,
                }
                .write(data_dir)?;
                guard
                    .as_ref()
                    .map_or(Ok(true), |guard| is_guarded(data_dir, guard))
            });
            let readiness = match settled.await {
                Ok(Ok(true)) => GuardReadiness::Ready,
                Ok(Ok(false)) => self.await_guard().await,
                Ok(Err(error)) => {
                    GuardReadiness::Hindered(format!("the node's guard cannot be started: {error}"))
                }
                Err(broken) => GuardReadiness::Hindered(format!(
                    "the node's guard cannot be started: {broken}"
                )),
            };
            self.publish(readiness);
            sleep(TICK).await;
        }
        self.isolation
            .shared
            .readiness
            .send_replace(GuardReadiness::Unknown);
    }

    fn publish(&self, readiness: GuardReadiness) {
        self.isolation.shared.readiness.send_if_modified(|held| {
            let changed = *held != readiness;
            match (&readiness, changed) {
                (GuardReadiness::Hindered(why), true) => {
                    error!(
                        reason = why,
                        "tasks cannot be kept from running in isolation"
                    )
                }
                (GuardReadiness::Ready, true) => {
                    info!("a guard stops tasks in isolation if this daemon cannot")
                }
                (GuardReadiness::Hindered(_) | GuardReadiness::Ready, false)
                | (GuardReadiness::Unknown, _) => {}
            }
            *held = readiness;
            changed
        });
    }

    async fn await_guard(&self) -> GuardReadiness {
        let at_work = async {
            while !guard::is_at_work(&self.data_dir, guard::LOCK_FILE).unwrap_or(false) {
                sleep(TICK).await;
            }
        };
        match timeout(GUARD_START_MAX, at_work).await {
            Ok(()) => GuardReadiness::Ready,
            Err(_elapsed) => {
                let log = guard::log_path(&self.data_dir);
                GuardReadiness::Hindered(format!(
                    "the node's guard does not start; see {}",
                    log.display()
                ))
            }
        }
    }
}

/// Returns true if a guard is at work. Otherwise starts one and returns false, and the caller must
/// wait for it. Blocking.
fn is_guarded(data_dir: &Path, command: &Command) -> io::Result<bool> {
    let is_at_work = guard::is_at_work(data_dir, guard::LOCK_FILE)?;
    if !is_at_work {
        command.launch(&guard::log_path(data_dir))?;
    }
    Ok(is_at_work)
}
