//! Allocates the addresses of the tasks that one plan places, and of their nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use muster_types::{
    id::{NetworkId, NodeId},
    task::Task,
    waiting::{FilterFailure, WaitingOn},
};

use super::{fixed, idle_nodes, pair, pair_without};
use crate::{
    action::AddressGrant,
    state::{
        State,
        addresses::{self, AddressHolder, HeldAddresses},
    },
};

#[derive(Debug)]
pub(in crate::plan) struct Allocator<'a> {
    state: &'a State,
    /// Addresses of the networks that this plan allocates in, including those that it has allocated.
    held: BTreeMap<NetworkId, HeldAddresses>,
    gateways: BTreeMap<(NetworkId, NodeId), Ipv4Addr>,
    /// Nodes that had no task when the plan began. They are determined once, because each waiting task
    /// requests them while a network is full.
    idle: BTreeMap<NetworkId, BTreeSet<NodeId>>,
    /// Idle nodes that have to give up their address, because the network was full.
    vacated: BTreeSet<(NetworkId, NodeId)>,
}

impl<'a> Allocator<'a> {
    pub(in crate::plan) fn new(state: &'a State) -> Self {
        Self {
            state,
            held: BTreeMap::new(),
            gateways: BTreeMap::new(),
            idle: BTreeMap::new(),
            vacated: BTreeSet::new(),
        }
    }

    /// Returns addresses for the task on this node, one for each of its networks.
    pub(in crate::plan) fn grant(
        &mut self,
        task: &Task,
        node: NodeId,
    ) -> Result<Vec<AddressGrant>, WaitingOn> {
        let mut grants = Vec::new();
        for name in task.template.spec.network_names() {
            match self.grant_in(name, task, node) {
                Ok(grant) => grants.push(grant),
                Err(waiting) => {
                    self.take_back(task, &grants);
                    return Err(waiting);
                }
            }
        }
        Ok(grants)
    }

    fn grant_in(
        &mut self,
        name: &str,
        task: &Task,
        node: NodeId,
    ) -> Result<AddressGrant, WaitingOn> {
        // Networks in use cannot be removed, so this is only a precaution.
        let network = self.state.network_named(name).ok_or_else(|| {
            let rejection =
                FilterFailure::NetworksUnavailable(format!("network {name} was removed"));
            WaitingOn::NoSuitableNode {
                nodes: 1,
                rejections: vec![(1, rejection)],
            }
        })?;
        let full = || WaitingOn::NoAddress {
            network: name.to_owned(),
            subnet: addresses::range(network),
        };
        let held = self
            .held
            .entry(network.id)
            .or_insert_with(|| fixed::unavailable(self.state, network));
        let known = network.gateways.get(&node).copied();
        let known = known.filter(|_| !self.vacated.contains(&(network.id, node)));
        let known = known.or_else(|| self.gateways.get(&(network.id, node)).copied());
        let mut found = pair(network, held, known, task.id);
        if found.is_none() {
            let idle = self
                .idle
                .entry(network.id)
                .or_insert_with(|| idle_nodes(self.state, network));
            let stays = |other: NodeId| {
                let at = (network.id, other);
                other == node || self.gateways.contains_key(&at) || self.vacated.contains(&at)
            };
            let idle = idle.iter().copied().filter(|other| !stays(*other));
            let idle: BTreeSet<NodeId> = idle.collect();
            if let Some((less, addresses)) = pair_without(network, held, &idle, known, task.id) {
                found = Some(addresses);
                *held = less;
                let vacated = idle.into_iter().map(|node| (network.id, node));
                self.vacated.extend(vacated);
            }
        }
        let (gateway, address) = found.ok_or_else(full)?;
        held.insert(gateway, AddressHolder::Node(node));
        held.insert(address, AddressHolder::Task(task.service_id, task.id));
        self.gateways.insert((network.id, node), gateway);
        Ok(AddressGrant {
            network_id: network.id,
            address,
            gateway,
            makes_room: self.vacated.iter().any(|(other, _)| *other == network.id),
        })
    }

    fn take_back(&mut self, task: &Task, grants: &[AddressGrant]) {
        for grant in grants {
            if let Some(held) = self.held.get_mut(&grant.network_id) {
                let own = AddressHolder::Task(task.service_id, task.id);
                held.retain(|_, holder| *holder != own);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::TaskId,
        network::{Network, NetworkAttachment, NetworkSpec},
        version::Version,
    };

    use super::*;
    use crate::plan::schedule::fixture::{self, NOW};

    /// Returns whether each of two tasks gets addresses on the second node. The network has two, and the
    /// first node has one of them.
    fn granted() -> [bool; 2] {
        let nodes = [fixture::node(1), fixture::node(2)];
        let mut task = fixture::task(1, &fixture::service(1), 1, &nodes[1]);
        let mut template = fixture::template();
        template.spec.networks = vec![NetworkAttachment {
            network: "small".to_owned(),
            aliases: Vec::new(),
        }];
        task.template = template.into();
        let (mut state, _) = fixture::cluster(nodes, []);
        state.put_network(Network {
            id: NetworkId::from_bits(1),
            version: Version(1),
            created_at: NOW,
            spec: NetworkSpec::new("small"),
            subnet: "10.9.0.0/30".parse().expect("a subnet"),
            number: 1,
            gateways: [(NodeId::from_bits(1), [10, 9, 0, 1].into())].into(),
            containers: Vec::new(),
        });
        let mut allocator = Allocator::new(&state);
        [1, 2].map(|id| {
            task.id = TaskId::from_bits(id);
            let grants = allocator.grant(&task, NodeId::from_bits(2));
            grants.is_ok_and(|grants| grants.iter().all(|grant| grant.makes_room))
        })
    }

    #[test]
    fn idle_nodes_make_room() {
        assert_eq!(granted(), [true, false]);
    }
}
