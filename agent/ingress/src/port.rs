//! Identifies a port by its protocol and its number.

use muster_types::endpoint::Protocol;

/// A port of the hosts or of a container.
pub(super) type Port = (Protocol, u16);
