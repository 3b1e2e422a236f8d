//! The replicated state, behind the lock that the state machine and all readers share.

use std::sync::{PoisonError, RwLock};

use muster_core::state::State;
use tokio::sync::watch;

use crate::changes::Publisher;

/// The state and its notifications, shared between the state machine, which writes, and all
/// readers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) state: RwLock<State>,
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) changes: Publisher,
}

impl Shared {
    pub(crate) fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn replace(&self, state: State) -> State {
        std::mem::replace(
            &mut self.state.write().unwrap_or_else(PoisonError::into_inner),
            state,
        )
    }
}
