//! The state that the acceptors and all connections of a proxy share.

use std::{
    sync::{Arc, Mutex, MutexGuard, atomic::AtomicBool},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    clients::ClientAddressDialer, hop::pool::HopPool, nodes::DialNode, rotation::Rotation,
    router::Router, traffic::Traffic, udp::limits::Limits,
};

#[derive(Debug)]
pub(super) struct ProxyState {
    pub(super) dial: Arc<dyn DialNode>,
    pub(super) hops: Arc<HopPool>,
    /// False once another process has taken over.
    pub(super) has_sockets: AtomicBool,
    pub(super) clients: ClientAddressDialer,
    pub(super) begun: Instant,
    pub(super) rotation: Mutex<Rotation>,
    /// Counts changes of the rotation, to wake clients that wait for a backend.
    pub(super) changed: watch::Sender<u64>,
    pub(super) connections: TaskTracker,
    pub(super) permits: Arc<Semaphore>,
    /// Permits for clients that wait for a backend.
    pub(super) waiting_permits: Semaphore,
    pub(super) relayed_permits: Arc<Semaphore>,
    pub(super) route_permits: Arc<Semaphore>,
    pub(super) datagrams: Limits,
    pub(super) traffic: Traffic,
    pub(super) router: Router,
    /// The grace of new hops.
    pub(super) outage_max: Mutex<Duration>,
    /// Closes HTTP connections between two requests when cancelled. It is replaced when the ports open again.
    pub(super) closing: Mutex<CancellationToken>,
    /// Closes idle connections when cancelled.
    pub(super) stopping: CancellationToken,
    /// Closes all connections when cancelled.
    pub(super) abort: CancellationToken,
}

impl ProxyState {
    pub(super) fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.locked()
    }

    pub(super) fn outage_max(&self) -> Duration {
        *self.outage_max.locked()
    }

    pub(super) fn wake(&self) {
        self.changed.send_modify(|count| *count += 1);
    }
}
