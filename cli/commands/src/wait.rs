//! Follows changes until the managers say that they have converged or are stuck.
//!
//! [`follow`] reads the managers' judgement from a stream, [`snapshot`] holds one response,
//! [`progress`] shows it, [`report`] words the outcome, and [`watch`] is the loop around them.
//! [`tally`] shows the progress of several tasks of any service.

pub mod early_watch;
pub mod follow;
pub mod ports;
pub mod progress;
pub mod report;
pub mod routes;
pub mod snapshot;
pub mod tally;
#[cfg(test)]
mod tests;
pub mod watch;
