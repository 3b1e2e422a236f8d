//! The name of a node in messages: its hostname, or its id if several nodes share the hostname or
//! it has none yet. A command that a message suggests to the user works with this name.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_types::node::Node;

#[derive(Debug)]
pub struct NodeNames<'a> {
    /// Number of nodes with each hostname.
    counts: BTreeMap<&'a str, usize>,
}

impl<'a> NodeNames<'a> {
    pub fn new(state: &'a State) -> Self {
        let mut counts = BTreeMap::new();
        for node in state.nodes() {
            *counts.entry(hostname(node)).or_default() += 1;
        }
        Self { counts }
    }

    pub fn of(&self, node: &Node) -> String {
        match hostname(node) {
            "" => node.id.to_string(),
            shared if self.counts.get(shared).is_some_and(|count| *count > 1) => {
                node.id.to_string()
            }
            hostname => hostname.to_owned(),
        }
    }
}

/// Empty before the node's first session.
pub fn hostname(node: &Node) -> &str {
    node.description
        .as_ref()
        .map_or("", |description| &description.hostname)
}
