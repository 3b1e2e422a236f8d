//! Waiting for a condition, with a deadline that is long enough for a loaded machine.

use std::{
    fmt::Debug,
    thread,
    time::{Duration, Instant},
};

pub const DEADLINE: Duration = Duration::from_secs(90);
/// Limit of [`retry`] and of a command on a machine, and so the bound within which a chaos run must converge.
pub const BOUND: Duration = Duration::from_secs(150);
/// Bounds of the delay between two checks, which grows with the wait. Most checks start a process.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(250);

/// Calls `poll` until it returns a value. Panics at the deadline with the last error.
#[track_caller]
pub fn until<T, S: Debug>(what: &str, poll: impl FnMut() -> Result<T, S>) -> T {
    let delay = |waited: Duration| (waited / 8).clamp(POLL_MIN, POLL_MAX);
    match repeat(DEADLINE, delay, poll) {
        Ok(found) => found,
        Err(seen) => panic!("waited {DEADLINE:?} in vain for {what}; last seen: {seen:#?}"),
    }
}

/// Repeats an attempt at a fixed interval until it succeeds. Returns its last error after [`BOUND`].
pub fn retry<T, E>(interval_ms: u64, attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    repeat(BOUND, |_| Duration::from_millis(interval_ms), attempt)
}

fn repeat<T, E>(
    limit: Duration,
    delay: impl Fn(Duration) -> Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < limit => thread::sleep(delay(began.elapsed())),
            result => return result,
        }
    }
}
