//! Measures this node's memory, disks, firewalls and paths to other nodes, and keeps memory for the host.
//!
//! The loops are separate, so a slow disk delays no probe. The session sends their results to the leader.

mod disks;
mod exposed_ports;
mod memory;
mod probes;

use std::{sync::Arc, time::Duration};

use muster_types::observation::{MonitorOrders, NodeObservation};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    Handle,
    confinement::Confinement,
    dial::Dial,
    executor::Executor,
    networks::Networks,
    task::{ContainerDirectory, StepDeadlines},
    volumes::Volumes,
};

/// Interval between two searches for tasks that have missed a deadline.
const STALL_INTERVAL: Duration = Duration::from_secs(5);

/// The values that the monitor and the session exchange.
#[derive(Debug, Default)]
pub(crate) struct MonitorLink {
    pub(crate) orders: watch::Sender<MonitorOrders>,
    pub(crate) observation: watch::Sender<NodeObservation>,
}

#[derive(Debug)]
pub(crate) struct HostMonitor {
    pub(crate) link: Arc<MonitorLink>,
    pub(crate) agent: Handle,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) directory: Arc<ContainerDirectory>,
    pub(crate) deadlines: StepDeadlines,
    pub(crate) networks: Networks,
    pub(crate) volumes: Volumes,
    pub(crate) confinement: Confinement,
    pub(crate) dial: Arc<dyn Dial>,
}

impl HostMonitor {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let is_simulated = self.agent.description.borrow().is_simulated();
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.watch_memory(), if !is_simulated => {}
            () = self.watch_disks(), if !is_simulated => {}
            () = self.watch_exposed_ports(), if !is_simulated => {}
            () = self.confinement.run(), if !is_simulated => {}
            () = self.volumes.expire_removed_data(), if !is_simulated => {}
            () = self.watch_stalls() => {}
            () = self.watch_peers() => {}
            () = self.update_ingress() => {}
        }
    }

    async fn watch_stalls(&self) {
        loop {
            tokio::time::sleep(STALL_INTERVAL).await;
            self.publish(|all| &mut all.stalled_tasks, self.deadlines.missed());
        }
    }

    async fn update_ingress(&self) {
        let mut orders = self.link.orders.subscribe();
        orders.mark_changed();
        while orders.changed().await.is_ok() {
            let span = orders.borrow_and_update().outage_max;
            self.agent.ingress.set_outage_max(span);
        }
    }

    fn publish<T: PartialEq>(&self, part: fn(&mut NodeObservation) -> &mut T, value: T) {
        self.link
            .observation
            .send_if_modified(|all| std::mem::replace(part(all), value) != *part(all));
    }
}
