//! Prints each command as a user would type it, the node where it runs, its result and its
//! duration.

use std::time::{Duration, Instant};

#[derive(Debug)]
pub(super) struct Steps {
    began: Instant,
    step: Instant,
}

impl Steps {
    pub(super) fn begin() -> Self {
        Self {
            began: Instant::now(),
            step: Instant::now(),
        }
    }

    /// Prints the next command and the node where it runs.
    pub(super) fn next(&mut self, place: &str, text: &str) {
        say!("\n{place}$ {text}");
        self.step = Instant::now();
    }

    pub(super) fn done(&self, text: &str) {
        say!("  {text}  ({:.2} s)", self.step.elapsed().as_secs_f64());
    }

    pub(super) fn all(&self) -> Duration {
        self.began.elapsed()
    }
}

/// Prints the output of a command, indented.
pub(super) fn show(printed: &str) {
    for line in printed.lines() {
        say!("  {line}");
    }
}
