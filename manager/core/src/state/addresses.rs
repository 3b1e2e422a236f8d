//! Addresses that are in use in each network, with their holders. Derived from the tables, like the
//! other indexes.

use std::{collections::BTreeMap, net::Ipv4Addr};

use muster_types::service::Service;
use muster_types::{
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::{Network, NetworkAddress, Subnet},
};
use muster_types::{network::NetworkAttachment, service::ServiceSpec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressHolder {
    /// Reserved by the network's spec for the first node's gateway.
    Gateway,
    Node(NodeId),
    Service(ServiceId),
    Task(ServiceId, TaskId),
    /// A container that was started without Muster.
    Container(TaskId),
    /// Kept free for a service with that fixed address. Only the allocators' copies of the index have it.
    Reserved,
}

/// The holders of one network's addresses.
pub(crate) type HeldAddresses = BTreeMap<Ipv4Addr, AddressHolder>;

/// Invariant: networks without any address have no entry so that equal tables lead to equal
/// indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Addresses(BTreeMap<NetworkId, HeldAddresses>);

impl Addresses {
    pub(crate) fn take(&mut self, at: NetworkAddress, holder: AddressHolder) {
        self.0
            .entry(at.network_id)
            .or_default()
            .insert(at.address, holder);
    }

    /// Does nothing if somebody else holds the address.
    pub(crate) fn give_back(&mut self, at: NetworkAddress, holder: AddressHolder) {
        let Some(held) = self.0.get_mut(&at.network_id) else {
            return;
        };
        if held.get(&at.address) == Some(&holder) {
            held.remove(&at.address);
        }
        if held.is_empty() {
            self.0.remove(&at.network_id);
        }
    }

    pub(crate) fn holder(&self, at: NetworkAddress) -> Option<AddressHolder> {
        self.0.get(&at.network_id)?.get(&at.address).copied()
    }

    pub(crate) fn of(&self, network: NetworkId) -> impl Iterator<Item = (Ipv4Addr, AddressHolder)> {
        let held = self.0.get(&network).into_iter().flatten();
        held.map(|(address, holder)| (*address, *holder))
    }

    pub(crate) fn held(&self, network: NetworkId) -> HeldAddresses {
        self.0.get(&network).cloned().unwrap_or_default()
    }
}

/// Returns the part of the subnet in which addresses are allocated.
pub(crate) fn range(network: &Network) -> Subnet {
    network.spec.ip_range.unwrap_or(network.subnet)
}

/// Returns the first and the last address that can be allocated.
fn bounds(network: &Network) -> (u32, u32) {
    let within = range(network);
    let first = u32::from(within.first()).max(u32::from(network.subnet.first()).saturating_add(1));
    let last = u32::from(within.last()).min(u32::from(network.subnet.last()).saturating_sub(1));
    (first, last)
}

/// Returns the number of addresses that the network can allocate.
pub(crate) fn capacity(network: &Network) -> u64 {
    let (first, last) = bounds(network);
    (u64::from(last) + 1).saturating_sub(first.into())
}

/// Returns the first free address from the position that `seed` selects. With random seeds, an
/// address that was given back is rarely used again soon. Clients that still know it then reach
/// nothing instead of a stranger.
pub(crate) fn free(network: &Network, held: &HeldAddresses, seed: u128) -> Option<Ipv4Addr> {
    let (first, last) = bounds(network);
    let offset = seed.checked_rem(capacity(network).into())?;
    let start = first.checked_add(u32::try_from(offset).ok()?)?;
    gap(held, start, last).or_else(|| gap(held, first, start.checked_sub(1)?))
}

/// Returns the first address in this range that nobody holds.
fn gap(held: &HeldAddresses, first: u32, last: u32) -> Option<Ipv4Addr> {
    if first > last {
        return None;
    }
    let range = Ipv4Addr::from(first)..=Ipv4Addr::from(last);
    let mut next = u64::from(first);
    for address in held.range(range).map(|(address, _)| u32::from(*address)) {
        if u64::from(address) > next {
            break;
        }
        next += 1;
    }
    u32::try_from(next)
        .ok()
        .filter(|next| *next <= last)
        .map(Ipv4Addr::from)
}

/// Returns the service's attachment to the network with this name.
pub(crate) fn attachment_of<'s>(
    service: &'s Service,
    network: &str,
) -> Option<&'s NetworkAttachment> {
    let mut all = service.spec.task.networks.iter();
    all.find(|attachment| attachment.network == network)
}

/// Returns the names that no other service or container of the network may have. With
/// `shares_short_names`, an alias that repeats the service's name in its stack is not among them.
pub(crate) fn reserved_names<'a>(
    spec: &'a ServiceSpec,
    attachment: &'a NetworkAttachment,
    shares_short_names: bool,
) -> impl Iterator<Item = &'a String> + Clone {
    let aliases = attachment.aliases.iter();
    let chosen = aliases.filter(move |alias| !(shares_short_names && spec.is_short_name(alias)));
    chosen.chain([&spec.name])
}

#[cfg(test)]
mod tests {
    use muster_types::{network::NetworkSpec, time::Timestamp, version::Version};
    use proptest::prelude::*;

    use super::*;

    fn network(subnet: &str, ip_range: Option<&str>) -> Network {
        let parse = |text: &str| text.parse().expect("a subnet");
        Network {
            id: NetworkId::from_bits(1),
            version: Version(1),
            created_at: Timestamp::EPOCH,
            spec: NetworkSpec {
                ip_range: ip_range.map(parse),
                ..NetworkSpec::new("app")
            },
            subnet: parse(subnet),
            number: 1,
            gateways: BTreeMap::new(),
            containers: Vec::new(),
        }
    }

    fn last_bytes(network: &Network, seed: u128) -> Vec<u8> {
        let mut held = HeldAddresses::new();
        std::iter::from_fn(|| {
            let address = free(network, &held, seed)?;
            held.insert(address, AddressHolder::Gateway);
            Some(address.octets()[3])
        })
        .collect()
    }

    #[test]
    fn every_address_is_given_out_once() {
        assert_eq!(
            last_bytes(&network("10.0.0.0/29", None), 0),
            [1, 2, 3, 4, 5, 6]
        );
        assert_eq!(
            last_bytes(&network("10.0.0.0/29", None), 4),
            [5, 6, 1, 2, 3, 4]
        );
        assert_eq!(
            last_bytes(&network("10.0.0.0/24", Some("10.0.0.8/30")), 1),
            [9, 10, 11, 8]
        );
        assert_eq!(last_bytes(&network("10.0.0.0/31", None), 0), [0u8; 0]);
        assert_eq!(last_bytes(&network("10.0.0.0/32", None), 7), [0u8; 0]);
    }

    #[test]
    fn the_ends_of_the_subnet_belong_to_nobody() {
        let whole = network("10.0.0.0/29", Some("10.0.0.0/29"));
        assert_eq!((capacity(&whole), last_bytes(&whole, 0).len()), (6, 6));
    }

    proptest! {
        #[test]
        fn a_free_address_is_found_if_there_is_one(
            taken in proptest::collection::btree_set(1..15u8, 0..15), seed: u128
        ) {
            let held = taken.iter().map(|last| (Ipv4Addr::new(10, 0, 0, *last), AddressHolder::Gateway)).collect();
            let found = free(&network("10.0.0.0/28", None), &held, seed);
            prop_assert_eq!(found.is_some(), taken.len() < 14);
            prop_assert!(found.is_none_or(|address| !held.contains_key(&address)));
        }
    }
}
