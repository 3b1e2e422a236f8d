//! The steps in which a task waits until it may use its volumes.
//!
//! A task waits until the managers have confirmed that this node's copies are current, and until nothing else writes to
//! its data. These waits have no timeout. They end when the condition holds or the task is cancelled, and the task's
//! status shows the reason meanwhile.

use std::time::Duration;

use tokio::time::Instant;

use crate::{executor::Result, task::actor::Actor, volumes::writes_to};

/// Interval between two checks for another writer.
const WRITER_INTERVAL: Duration = Duration::from_secs(1);
/// The interval grows by this many times the duration of a check.
const REST_FACTOR: u32 = 4;

impl Actor {
    /// Waits until the volumes are confirmed and have no other writer. Returns false if the task is cancelled.
    pub(super) async fn may_use_volumes(&mut self) -> bool {
        while self.are_volumes_confirmed().await && self.is_only_writer().await {
            // The managers may have withdrawn their confirmation during the wait for other writers.
            if !self.assignment().awaits_volumes {
                return true;
            }
        }
        false
    }

    /// Waits until the managers confirm that this node has the current data. Returns false if the task is cancelled.
    async fn are_volumes_confirmed(&mut self) -> bool {
        if !self.assignment().awaits_volumes {
            return true;
        }
        self.reporter
            .hindered("waits until the nodes have reported their volumes".to_owned());
        let mut stop = self.stop_signal();
        let mut orders = self.orders.clone();
        let may_use = tokio::select! {
            biased;
            () = stop.given() => false,
            order = orders.wait_for(|order| !order.assignment.awaits_volumes) => order.is_ok(),
        };
        self.reporter.recovered();
        may_use
    }

    /// Waits while a foreign container or process writes to a volume that the task writes to. Returns false if the task
    /// is cancelled.
    async fn is_only_writer(&mut self) -> bool {
        let assignment = self.assignment();
        let volumes = self.context.volumes.clone();
        let mounts = &assignment.template.spec.container.mounts;
        let written = assignment
            .volumes
            .iter()
            .filter(|claim| mounts.iter().any(|mount| writes_to(mount, claim)));
        let names: Vec<_> = written
            .map(|claim| (claim.name.clone(), claim.storage.clone()))
            .collect();
        names.is_empty() || self.wait_for(|| volumes.check_for_task(&names)).await
    }

    /// Waits while a task of another stack writes to the same files under another name. Returns false if the task is
    /// cancelled.
    pub(super) async fn has_no_alias(&mut self) -> bool {
        let volumes = self.context.volumes.clone();
        let orders = self.orders.clone();
        let admit = || volumes.admit_start(orders.borrow().assignment.clone());
        self.wait_for(admit).await
    }

    /// Repeats a check for other writers until it passes, or until the task is allowed to share its data. Returns false
    /// if the task is cancelled.
    async fn wait_for<F: Future<Output = Result<()>>>(&mut self, check: impl Fn() -> F) -> bool {
        let mut stop = self.stop_signal();
        let mut is_hindered = false;
        while self.assignment().awaits_writers {
            let began = Instant::now();
            let checked = tokio::select! {
                biased;
                () = stop.given() => return false,
                checked = check() => checked,
            };
            let Err(why) = checked else { break };
            self.reporter.hindered(why.to_string());
            self.permit = None;
            is_hindered = true;
            let delay = WRITER_INTERVAL + began.elapsed() * REST_FACTOR;
            if stop.is_given_within(delay).await {
                return false;
            }
        }
        if is_hindered {
            self.reporter.recovered();
        }
        true
    }
}
