//! Repeats changes that are rejected for a moment.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use muster_proto::rejection::RejectionReason;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::together;
use crate::{error::Error, out::Out};

/// Maximum number of attempts. A service changes by itself too, for example when a rollout
/// advances.
const ATTEMPTS_MAX: u32 = 10;
/// Maximum time to wait for tasks that are stopping. It is twice the usual stop grace period.
const STOPPED_WITHIN: Duration = Duration::from_secs(20);
/// Delay between two attempts to remove an object.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Makes a change that names the version it read. `attempt` reads the object again each time, so it
/// changes the present one.
pub(crate) async fn when_overtaken<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if error.code() == Some(Code::Aborted) => {}
            outcome => return outcome,
        }
    }
    attempt().await
}

/// Removes or replaces an object once its last tasks have stopped. `object` names it in the notice.
pub(crate) async fn when_tasks_have_stopped<T>(
    object: &str,
    out: &mut Out,
    remove: impl AsyncFn() -> Result<T, Status>,
) -> Result<T, Error> {
    let objects = [object];
    let mut outcomes = each_when_tasks_have_stopped(&objects, out, |_| remove()).await;
    outcomes.remove(0)
}

/// Removes the objects together, each once its last tasks have stopped. Returns the outcomes in their order.
///
/// The notice and the timeout are about the first object that remains.
pub(crate) async fn each_when_tasks_have_stopped<'a, O, T, F>(
    objects: &'a [O],
    out: &mut Out,
    remove: impl Fn(&'a O) -> F,
) -> Vec<Result<T, Error>>
where
    O: Display,
    F: Future<Output = Result<T, Status>>,
{
    let mut outcomes = BTreeMap::new();
    let mut remaining: Vec<usize> = (0..objects.len()).collect();
    let mut awaited = None;
    let mut deadline = Instant::now();
    loop {
        let responses = together(remaining.iter().map(|&index| remove(&objects[index]))).await;
        for (&index, response) in remaining.iter().zip(responses) {
            let is_late = awaited == Some(index) && Instant::now() >= deadline;
            if is_late || !response.as_ref().is_err_and(has_stopping_tasks) {
                outcomes.insert(index, response.map_err(Error::from));
            }
        }
        remaining.retain(|index| !outcomes.contains_key(index));
        let Some(&first) = remaining.first() else {
            return outcomes.into_values().collect();
        };
        if awaited != Some(first) {
            out.note(format_args!(
                "waiting until the last tasks with {} have stopped",
                objects[first]
            ));
            awaited = Some(first);
            deadline = Instant::now() + STOPPED_WITHIN;
        }
        sleep(RETRY_DELAY).await;
    }
}

fn has_stopping_tasks(rejection: &Status) -> bool {
    RejectionReason::of(rejection) == Some(RejectionReason::TasksStopping)
}
