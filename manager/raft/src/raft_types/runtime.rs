//! Tokio as openraft's runtime, with three differences: the tasks that openraft spawns remain part of
//! their manager, openraft's random numbers come from that manager's source, and the timeouts of its
//! requests follow that manager's slowdown. See [`crate::platform`].

use std::{future::Future, time::Duration};

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime, async_runtime::TokioOneShotSender};
use openraft_rand::{Error, RngCore, impls};

use crate::platform::{
    random::{HostRandom, Random},
    tasks,
};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Runtime;

/// Random numbers from the manager to which the running task belongs.
#[derive(Debug)]
pub struct ManagerRng;

impl ManagerRng {
    fn bits() -> u64 {
        tasks::current().map_or_else(|| HostRandom.bits(), |part| part.random.bits())
    }
}

impl RngCore for ManagerRng {
    fn next_u32(&mut self) -> u32 {
        (Self::bits() >> 32) as u32
    }

    fn next_u64(&mut self) -> u64 {
        Self::bits()
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        impls::fill_bytes_via_next(self, bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        self.fill_bytes(bytes);
        Ok(())
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = ManagerRng;
    type OneshotSender<T: OptionalSend> = TokioOneShotSender<T>;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(tasks::inherit(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        // Openraft uses this for appends, votes and read indexes. Its settings cannot change while it runs.
        TokioRuntime::timeout(tasks::slowdown().stretch(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> ManagerRng {
        ManagerRng
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
