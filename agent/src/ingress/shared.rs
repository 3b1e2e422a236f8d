//! The state that the handle, the ports and all connections of the ingress share.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use muster_types::endpoint::ClosedPort;
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    dial::Dial,
    ingress::{
        clients::Clients, lock::locked, port::Port, rotation::Rotation, traffic::Traffic,
        udp::limits::Limits,
    },
};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) ip: IpAddr,
    pub(super) dial: Arc<dyn Dial>,
    pub(super) clients: Clients,
    pub(super) begun: Instant,
    pub(super) rotation: Mutex<Rotation>,
    /// Counts changes of the rotation, to wake the port loop and clients that wait for a backend.
    pub(super) changed: watch::Sender<u64>,
    pub(super) closed_ports: watch::Sender<Vec<ClosedPort>>,
    pub(super) open_ports: Mutex<BTreeSet<Port>>,
    pub(super) connections: TaskTracker,
    pub(super) permits: Arc<Semaphore>,
    /// Permits for clients that wait for a backend.
    pub(super) waiting_permits: Semaphore,
    pub(super) relayed_permits: Arc<Semaphore>,
    pub(super) datagrams: Limits,
    pub(super) traffic: Traffic,
    /// Closes idle connections when cancelled.
    pub(super) stopping: CancellationToken,
    /// Closes all connections when cancelled.
    pub(super) abort: CancellationToken,
}

impl Shared {
    pub(super) fn rotation(&self) -> MutexGuard<'_, Rotation> {
        locked(&self.rotation)
    }

    pub(super) fn wake(&self) {
        self.changed.send_modify(|count| *count += 1);
    }
}
