//! The replicated state, behind the lock that the state machine and all readers share.

use std::sync::RwLock;

use muster_core::state::State;
use muster_types::lock::RwLockExt;
use tokio::sync::watch;

use crate::changes::Publisher;

/// The state and its notifications, shared between the state machine, which writes, and all
/// readers.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) state: RwLock<State>,
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) changes: Publisher,
}

impl SharedState {
    pub(crate) fn read<T>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        inspect(&self.state.read_locked())
    }

    pub(crate) fn replace(&self, state: State) -> State {
        std::mem::replace(&mut self.state.write_locked(), state)
    }
}
