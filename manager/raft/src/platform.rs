//! Everything that a manager takes from its environment: time, randomness, the network and the
//! disk. Each is a trait so that a simulation can run many managers in one thread and decide all
//! of it. [`Platform::of_host`] puts together what the daemon uses.
//!
//! Durations are measured on tokio's clock, which a simulation pauses. Secrets deliberately come
//! from the operating system only: keys, nonces and serial numbers that a seed could repeat would
//! not be secret. No decision depends on them, and a simulation creates none.

pub mod clock;
pub mod connect;
pub mod disk;
pub mod network;
pub(crate) mod open_error;
mod peer;
pub mod random;
pub(crate) mod slowdown;
pub(crate) mod store;
pub(crate) mod tasks;
pub mod transport;

use std::{future::Future, sync::Arc};

pub use self::{
    disk::{Commits, Disk, Durable, FileIn, FileOut, Files, IfMissing, SnapshotEvery, Space},
    network::Network,
    peer::Peer,
    random::Random,
    slowdown::Slowdown,
    store::{Pair, Store, Write},
    tasks::{TaskGate, inherit},
};
use crate::platform::{clock::Clock, transport::Transport};

#[derive(Clone, Debug)]
pub struct Platform {
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub transport: Arc<dyn Transport>,
    pub network: Arc<dyn Network>,
    pub disk: Arc<dyn Disk>,
    /// The manager's tasks pass this gate each time they continue. None: they are never held up.
    pub gate: Option<Arc<dyn TaskGate>>,
    pub slowdown: Slowdown,
}

impl Platform {
    /// Runs `work` as part of this manager. Tasks that it spawns with [`inherit`] are part of it,
    /// too.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        tasks::run_as(
            tasks::TaskContext {
                random: self.random.clone(),
                gate: self.gate.clone(),
                slowdown: self.slowdown.clone(),
            },
            work,
        )
    }
}
