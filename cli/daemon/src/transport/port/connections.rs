//! The connections from other nodes, by node. A node that is removed or demoted is disconnected
//! immediately instead of at its next call. The same applies to a node whose certificate comes from
//! a root that is given up. Connections for ingress clients are counted separately from calls so
//! that nodes and managers can reach each other however many clients there are.
//!
//! This module is pure except for its lock. A [`MemberList`] reports which nodes are members.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use muster_manager::api::authorization::{MemberList, NodeMembership};
use muster_types::{id::NodeId, lock::MutexExt, node::Role};
use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPurpose {
    /// Calls to the services of this node's manager and agent.
    Calls,
    /// The bytes of a client. The node opens one connection for each client.
    Relays,
}

/// Certificates that a connection has presented. The connection closes when they are no longer
/// trusted. Connections that have presented the same certificates share one value.
pub(super) type Certificates = Arc<[CertificateDer<'static>]>;

impl ConnectionPurpose {
    /// Maximum number of connections from one node.
    fn of_one_max(self) -> usize {
        match self {
            // One session, two connections for Raft, and those for the commands of the node's
            // users.
            ConnectionPurpose::Calls => 256,
            ConnectionPurpose::Relays => 4_096,
        }
    }

    /// Maximum number of connections from all nodes. Each takes a descriptor and about 30 KiB.
    fn all_max(self) -> usize {
        match self {
            // Enough for ten thousand nodes with one session each, and some to spare.
            ConnectionPurpose::Calls | ConnectionPurpose::Relays => 16_384,
        }
    }

    /// Returns true if the connection depends on the node's role. Relays do not: demoting a node
    /// must not interrupt the requests of its clients.
    fn needs_role(self) -> bool {
        match self {
            ConnectionPurpose::Calls => true,
            ConnectionPurpose::Relays => false,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Connections {
    purpose: ConnectionPurpose,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    by_node: BTreeMap<NodeId, BTreeMap<u64, ConnectionEntry>>,
    count: usize,
    numbers_given: u64,
}

#[derive(Debug)]
struct ConnectionEntry {
    cut: CancellationToken,
    certificates: Certificates,
    /// Set once the state has listed the node as a manager since the connection began. A copy of
    /// the state that lags behind may not list a new manager yet, and must not disconnect it.
    was_manager: bool,
}

/// Place of a connection in the table. Released when dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    connections: Connections,
    node: NodeId,
    number: u64,
    /// Cancelled when the connection must close.
    pub(super) cut: CancellationToken,
}

impl Connections {
    pub(super) fn new(purpose: ConnectionPurpose) -> Self {
        Self {
            purpose,
            table: Arc::default(),
        }
    }

    /// Adds a connection, or returns None if there are too many. The roll is read while the table
    /// is locked so that a review catches every later change.
    pub(super) fn enter(
        &self,
        node: NodeId,
        certificates: &[CertificateDer<'static>],
        roll: &dyn MemberList,
    ) -> Option<ConnectionPermit> {
        let mut table = self.table();
        let of_one = table.by_node.get(&node).map_or(0, BTreeMap::len);
        if table.count >= self.purpose.all_max() || of_one >= self.purpose.of_one_max() {
            return None;
        }
        table.numbers_given += 1;
        table.count += 1;
        let number = table.numbers_given;
        let cut = CancellationToken::new();
        let was_manager = roll.membership(node) == NodeMembership::Member(Role::Manager);
        let entries = table.by_node.entry(node).or_default();
        let newest = entries
            .values()
            .next_back()
            .map(|entry| &entry.certificates);
        let same = newest.filter(|shown| ***shown == *certificates).cloned();
        let certificates = same.unwrap_or_else(|| certificates.into());
        entries.insert(
            number,
            ConnectionEntry {
                cut: cut.clone(),
                certificates,
                was_manager,
            },
        );
        Some(ConnectionPermit {
            connections: self.clone(),
            node,
            number,
            cut,
        })
    }

    /// Cuts the connections of removed nodes, and the calls of demoted managers.
    pub(super) fn review(&self, roll: &dyn MemberList) {
        for (node, entries) in &mut self.table().by_node {
            let membership = roll.membership(*node);
            for entry in entries.values_mut() {
                match membership {
                    NodeMembership::Removed => entry.cut.cancel(),
                    NodeMembership::Member(Role::Worker)
                        if entry.was_manager && self.purpose.needs_role() =>
                    {
                        entry.cut.cancel();
                    }
                    NodeMembership::Member(Role::Manager) => entry.was_manager = true,
                    NodeMembership::Member(Role::Worker) | NodeMembership::Unlisted => {}
                }
            }
        }
    }

    /// Cuts the connections whose certificates are no longer trusted. The same certificates of a
    /// node are checked only once, and without the lock, because a check takes time.
    pub(super) fn recheck(&self, trusted: impl Fn(&[CertificateDer<'static>]) -> bool) {
        let shown: Vec<(NodeId, Certificates)> = {
            let table = self.table();
            let each = table.by_node.iter().flat_map(|(node, entries)| {
                entries
                    .values()
                    .map(|entry| (*node, Arc::clone(&entry.certificates)))
            });
            let mut shown: Vec<_> = each.collect();
            shown.dedup_by(|one, other| one.0 == other.0 && Arc::ptr_eq(&one.1, &other.1));
            shown
        };
        for (node, certificates) in shown
            .into_iter()
            .filter(|(_, certificates)| !trusted(certificates))
        {
            let table = self.table();
            let of_node = table
                .by_node
                .get(&node)
                .into_iter()
                .flat_map(BTreeMap::values);
            of_node
                .filter(|entry| Arc::ptr_eq(&entry.certificates, &certificates))
                .for_each(|entry| entry.cut.cancel());
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut table = self.connections.table();
        let Some(entries) = table.by_node.get_mut(&self.node) else {
            return;
        };
        let left = entries.remove(&self.number).is_some();
        if entries.is_empty() {
            table.by_node.remove(&self.node);
        }
        table.count -= usize::from(left);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;

    const NODE: NodeId = NodeId::from_bits(1);
    const OTHER: NodeId = NodeId::from_bits(2);

    #[derive(Debug)]
    struct FixedRoll(NodeMembership);

    impl MemberList for FixedRoll {
        fn membership(&self, node: NodeId) -> NodeMembership {
            if node == NODE {
                self.0
            } else {
                NodeMembership::Member(Role::Manager)
            }
        }

        fn changed(&self) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn a_removed_or_demoted_node_is_cut_off_and_an_unknown_one_is_not() {
        let connections = Connections::new(ConnectionPurpose::Calls);
        let enter = |node, membership| {
            connections
                .enter(node, &[], &FixedRoll(membership))
                .unwrap()
        };
        let review = |membership| connections.review(&FixedRoll(membership));
        let seat = enter(NODE, NodeMembership::Unlisted);
        let other = enter(OTHER, NodeMembership::Unlisted);
        for membership in [
            NodeMembership::Unlisted,
            NodeMembership::Member(Role::Worker),
            NodeMembership::Member(Role::Manager),
        ] {
            review(membership);
            assert!(!seat.cut.is_cancelled(), "{membership:?}");
        }
        review(NodeMembership::Member(Role::Worker));
        assert!(seat.cut.is_cancelled(), "demoted");
        let seat = enter(NODE, NodeMembership::Member(Role::Manager));
        review(NodeMembership::Member(Role::Worker));
        assert!(seat.cut.is_cancelled(), "demoted before the first review");
        let seats = [NODE, NODE].map(|node| enter(node, NodeMembership::Member(Role::Worker)));
        review(NodeMembership::Removed);
        assert!(
            seats.iter().all(|seat| seat.cut.is_cancelled()),
            "with all its connections"
        );
        assert!(!other.cut.is_cancelled(), "and nobody else");
    }

    #[test]
    fn an_untrusted_certificate_cuts_its_connections_and_is_checked_once() {
        let connections = Connections::new(ConnectionPurpose::Calls);
        let enter = |node, shown: u8| {
            let shown = [CertificateDer::from(vec![shown])];
            connections
                .enter(node, &shown, &FixedRoll(NodeMembership::Unlisted))
                .unwrap()
        };
        let seats = [
            enter(NODE, 1),
            enter(NODE, 1),
            enter(NODE, 2),
            enter(OTHER, 1),
        ];
        let calls = std::cell::Cell::new(0);
        connections.recheck(|shown| {
            calls.set(calls.get() + 1);
            shown[0].as_ref() == [2]
        });
        assert_eq!(
            seats.map(|seat| seat.cut.is_cancelled()),
            [true, true, false, true]
        );
        assert_eq!(calls.get(), 3);
    }

    #[test]
    fn the_connections_of_a_node_are_limited() {
        let connections = Connections::new(ConnectionPurpose::Calls);
        let enter = |node| connections.enter(node, &[], &FixedRoll(NodeMembership::Unlisted));
        let seats: Vec<ConnectionPermit> = (0..ConnectionPurpose::Calls.of_one_max())
            .map(|_| enter(NODE).unwrap())
            .collect();
        assert!(enter(NODE).is_none());
        assert!(enter(OTHER).is_some());
        drop(seats);
        assert!(enter(NODE).is_some());
        assert_eq!(connections.table().count, 0);
    }

    #[test]
    fn relays_survive_demotion_and_close_on_removal() {
        let connections = Connections::new(ConnectionPurpose::Relays);
        let seat = connections
            .enter(NODE, &[], &FixedRoll(NodeMembership::Member(Role::Manager)))
            .unwrap();
        connections.review(&FixedRoll(NodeMembership::Member(Role::Worker)));
        assert!(
            !seat.cut.is_cancelled(),
            "a client's request was cancelled because a role changed"
        );
        connections.review(&FixedRoll(NodeMembership::Removed));
        assert!(seat.cut.is_cancelled());
    }
}
