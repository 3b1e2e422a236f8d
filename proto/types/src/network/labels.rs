//! Fixed addresses, reserved addresses and shared aliases.
//!
//! They are labels of a service or a network, and no part of a task's spec. So a change replaces no task, and a client
//! that does not know them keeps them.

use std::net::Ipv4Addr;

use super::NetworkSpec;
use crate::{runs::ServiceRole, service::ServiceSpec, stack::owner};

/// Start of the label with a service's virtual address. The name of the network follows.
pub const ADDRESS_PREFIX: &str = "muster.address.";
/// Label of a network with the addresses that the managers never choose, separated by commas.
pub const RESERVED_ADDRESSES_LABEL: &str = "muster.reserved_addresses";
/// Label with the value `true`, for a service whose aliases may also be those of other services of its stack.
pub const SHARES_ALIASES_LABEL: &str = "muster.shares_aliases";

/// Returns the label of a service with its fixed address in this network.
#[must_use]
pub fn address_label(network: &str) -> String {
    format!("{ADDRESS_PREFIX}{network}")
}

impl ServiceSpec {
    /// Returns the virtual address that the service demands in one of its networks. A single run has the labels of its
    /// service, but not its address.
    #[must_use]
    pub fn fixed_address(&self, network: &str) -> Option<Ipv4Addr> {
        let is_attached = self.task.network_names().any(|name| name == network);
        if !is_attached || matches!(self.role, ServiceRole::Run { .. }) {
            return None;
        }
        self.labels.get(&address_label(network))?.parse().ok()
    }

    #[must_use]
    pub fn has_fixed_address(&self) -> bool {
        let mut networks = self.task.network_names();
        networks.any(|network| self.fixed_address(network).is_some())
    }

    #[must_use]
    pub fn shares_aliases(&self) -> bool {
        let value = self.labels.get(SHARES_ALIASES_LABEL);
        value.is_some_and(|value| value == "true")
    }

    /// Returns whether both services may have this name in one network. The full name of a service is never shared.
    #[must_use]
    pub fn may_share_alias(&self, other: &Self, alias: &str) -> bool {
        let stack = owner(&self.labels);
        (self.shares_aliases() || other.shares_aliases())
            && stack.is_some()
            && stack == owner(&other.labels)
            && !alias.eq_ignore_ascii_case(&self.name)
            && !alias.eq_ignore_ascii_case(&other.name)
    }
}

impl NetworkSpec {
    /// Returns the addresses that only a service with that fixed address gets.
    #[must_use]
    pub fn reserved_addresses(&self) -> Vec<Ipv4Addr> {
        let Some(list) = self.labels.get(RESERVED_ADDRESSES_LABEL) else {
            return Vec::new();
        };
        list.split(',')
            .filter_map(|address| address.parse().ok())
            .collect()
    }
}
