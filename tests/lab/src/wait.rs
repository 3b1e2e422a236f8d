//! Waiting for a condition, with a deadline that is long enough for a loaded machine.

use std::{
    fmt::Debug,
    thread,
    time::{Duration, Instant},
};

pub const DEADLINE: Duration = Duration::from_secs(90);
/// Bounds of the delay between two checks, which grows with the wait. Most checks start a process.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(250);

/// Calls `poll` until it returns a value. Panics at the deadline with the last error.
#[track_caller]
pub fn until<T, S: Debug>(what: &str, mut poll: impl FnMut() -> Result<T, S>) -> T {
    let began = Instant::now();
    loop {
        match poll() {
            Ok(found) => return found,
            Err(seen) => {
                assert!(
                    began.elapsed() < DEADLINE,
                    "waited {DEADLINE:?} in vain for {what}; last seen: {seen:#?}"
                );
                thread::sleep((began.elapsed() / 8).clamp(POLL_MIN, POLL_MAX));
            }
        }
    }
}
