//! A problem as one line.

use std::fmt;

use super::{Problem, ProblemSubject};

/// Formats the subject as `cluster` or `service web`.
impl fmt::Display for ProblemSubject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => out.write_str(self.kind.as_str()),
            name => write!(out, "{} {name}", self.kind.as_str()),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reason, next_step) = self.reason_and_next_step();
        write!(out, "{}: {reason}; {next_step}", self.subject)
    }
}
