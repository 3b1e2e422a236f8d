//! The clients of a preset. They pause between the rounds, because the checker needs observations during which no
//! write is under way.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Condvar, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Error, Result, ensure};

use super::{cluster::SimulatedCluster, workload::Client};
use crate::{lab::lock, run::driver};

/// Delay between two writes of a client, so a client whose manager is away does not use up the
/// machine's cores.
const WRITE_INTERVAL_MS: u64 = 5;

/// Limit of a wait for the clients. A command that times out counts as a response, so without it a daemon that
/// hangs would hold up a round for hours.
const RESPONSES_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Writers {
    state: Mutex<WritersState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WritersState {
    is_running: bool,
    calls: u64,
    in_flight: u64,
    /// The first command that could not be run or recorded.
    failure: Option<Error>,
}

impl Writers {
    /// Returns the clients, which are paused.
    pub(super) fn clients<'a>(
        &'a self,
        run: &'a SimulatedCluster,
        count: u32,
        seed: u64,
    ) -> Vec<driver::Client<'a>> {
        let client = |number| -> driver::Client<'a> {
            let mut client = Client::new(number, seed);
            let step = move || self.call(|call| client.write(run, call));
            (WRITE_INTERVAL_MS, Box::new(step))
        };
        (1..=count).map(client).collect()
    }

    /// Lets the clients write, and waits for this many responses.
    pub(super) fn resume(&self, responses: u32) -> Result<()> {
        let mut state = lock(&self.state);
        state.is_running = true;
        let enough = state.calls + u64::from(responses);
        drop(state);
        self.wait(|state| state.calls - state.in_flight >= enough)
    }

    /// Waits until each client has its last response or has lost it.
    pub(super) fn pause(&self) -> Result<()> {
        lock(&self.state).is_running = false;
        self.wait(|state| state.in_flight == 0)
    }

    fn wait(&self, is_reached: impl Fn(&WritersState) -> bool) -> Result<()> {
        let waited = self
            .changed
            .wait_timeout_while(lock(&self.state), RESPONSES_MAX, |state| {
                state.failure.is_none() && !is_reached(state)
            });
        let (mut state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        ensure!(
            !waited.timed_out(),
            "{} writes got no response within {RESPONSES_MAX:?}",
            state.in_flight
        );
        state.failure.take().map_or(Ok(()), Err)
    }

    /// Makes a call with the next number, unless the clients are paused.
    fn call(&self, write: impl FnOnce(u64) -> Result<()>) {
        let mut state = lock(&self.state);
        if !state.is_running {
            return;
        }
        state.calls += 1;
        state.in_flight += 1;
        let call = state.calls;
        drop(state);
        // A panic would leave the call in flight, and the round would wait for it forever.
        let result = catch_unwind(AssertUnwindSafe(|| write(call)));
        let mut state = lock(&self.state);
        state.in_flight -= 1;
        if let Err(error) = result.unwrap_or_else(|_| Err(Error::msg("a client panicked"))) {
            state.is_running = false;
            state.failure.get_or_insert(error);
        }
        self.changed.notify_all();
    }
}
