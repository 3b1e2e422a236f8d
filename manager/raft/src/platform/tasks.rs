//! Assigns tasks to their manager if a process runs several. Every task that a manager spawns,
//! including those of openraft, knows which manager it is part of, uses its randomness and passes
//! its gate before each step. A closed gate is like a stopped process: none of its tasks continue,
//! and none are cleaned up.

use std::{
    fmt::Debug,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use crate::platform::{random::Random, slowdown::Slowdown};

pub trait TaskGate: Debug + Send + Sync + 'static {
    /// Returns ready if the task may continue. After pending, the task is woken when it may.
    fn poll_open(&self, task: &mut Context<'_>) -> Poll<()>;
}

#[derive(Clone, Debug)]
pub(crate) struct TaskContext {
    pub(crate) random: Arc<dyn Random>,
    pub(crate) gate: Option<Arc<dyn TaskGate>>,
    pub(crate) slowdown: Slowdown,
}

tokio::task_local! {
    static PART: TaskContext;
}

/// Returns the manager's part that the running task belongs to, if any.
pub(crate) fn current() -> Option<TaskContext> {
    PART.try_with(Clone::clone).ok()
}

/// Returns the slowdown of the manager that the running task belongs to. Outside of a manager there is none.
pub(crate) fn slowdown() -> Slowdown {
    PART.try_with(|part| part.slowdown.clone())
        .unwrap_or_default()
}

pub(crate) fn run_as<F: Future>(
    part: TaskContext,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    let gate = part.gate.clone();
    GatedFuture {
        gate,
        work: Box::pin(PART.scope(part, work)),
    }
}

/// Prepares `work` to be spawned: it becomes part of the same manager as the running task.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> + use<F> {
    let part = current();
    let gate = part.as_ref().and_then(|part| part.gate.clone());
    GatedFuture {
        gate,
        work: Box::pin(async move {
            match part {
                Some(part) => PART.scope(part, work).await,
                None => work.await,
            }
        }),
    }
}

struct GatedFuture<F> {
    gate: Option<Arc<dyn TaskGate>>,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for GatedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(gate) = &self.gate
            && gate.poll_open(task).is_pending()
        {
            return Poll::Pending;
        }
        self.work.as_mut().poll(task)
    }
}
