//! The periods for which certificates are valid.

use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Validity of a root. Longer than most clusters live, and one command creates a new root before
/// that.
pub(super) const CA_VALIDITY: Duration = Duration::from_secs(20 * 365 * DAY.as_secs());

/// Validity of a node's certificate. The same as in Swarm.
pub const NODE_VALIDITY: Duration = Duration::from_secs(90 * DAY.as_secs());

/// Certificates are valid from this long before their issue so that a node whose clock is behind
/// the issuer's accepts them.
pub(super) const CLOCK_SKEW: Duration = DAY;
