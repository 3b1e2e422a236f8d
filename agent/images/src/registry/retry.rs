//! Defines the timeouts and the retry delay of requests to registries.
//!
//! An image store has one policy for all of its requests. This module holds only the values; the code that sends a
//! request does the retrying.

use std::time::Duration;

use super::server::Timeouts;

/// Timeouts and delays of requests to registries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryPolicy {
    pub(crate) timeouts: Timeouts,
    /// Delay before the second attempt to read a layer. It doubles with each attempt.
    pub(crate) delay: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            timeouts: Timeouts {
                connect: Duration::from_secs(10),
                read: Duration::from_secs(20),
            },
            delay: Duration::from_millis(250),
        }
    }
}
