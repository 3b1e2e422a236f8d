//! Merges a later file over an earlier one, by the rules of the Compose specification.
//!
//! Mappings are merged by key and single values are replaced. Lists are appended, except for those
//! whose entries have an identity, such as the target of a mount. `extends` and `include` merge in
//! the same way.

use std::collections::HashMap;

use crate::yaml::{Map, Mark, Node, Value};

/// Position in the file, as far as it decides how to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spot {
    Root,
    Services,
    Service,
    Healthcheck,
    Logging,
    /// The later value replaces the earlier one, also if both are lists.
    Replaced,
    /// A list whose entries have an identity.
    Keyed(Identity),
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    Port,
    Target,
    /// The target of a secret or a config, which is its source by default.
    File,
    Whole,
}

impl Spot {
    fn below(self, key: &str) -> Self {
        match (self, key) {
            (Spot::Root, "services") => Spot::Services,
            (Spot::Services, _) => Spot::Service,
            (Spot::Service, "command" | "entrypoint") | (Spot::Healthcheck, "test") => {
                Spot::Replaced
            }
            (Spot::Service, "healthcheck") => Spot::Healthcheck,
            (Spot::Service, "logging") => Spot::Logging,
            (Spot::Service, "ports") => Spot::Keyed(Identity::Port),
            (Spot::Service, "volumes") => Spot::Keyed(Identity::Target),
            (Spot::Service, "secrets" | "configs") => Spot::Keyed(Identity::File),
            (
                Spot::Service,
                "cap_add" | "cap_drop" | "dns" | "dns_search" | "dns_opt" | "tmpfs" | "profiles"
                | "expose" | "extra_hosts",
            ) => Spot::Keyed(Identity::Whole),
            _ => Spot::Other,
        }
    }
}

/// Returns the later value over the earlier one.
#[must_use]
pub fn merge(base: Node, over: Node, spot: Spot) -> Node {
    if over.mark != Mark::None {
        return over;
    }
    if base.mark == Mark::Reset {
        // The removal still applies to values that come below later.
        return Node {
            mark: Mark::Override,
            ..over
        };
    }
    let mark = base.mark;
    let value = match (base.value, over.value) {
        (Value::Map(base), Value::Map(over)) => Value::Map(maps(base, over, spot)),
        (Value::List(base), Value::List(over)) => match spot {
            Spot::Replaced => Value::List(over),
            Spot::Keyed(identity) => Value::List(keyed(base, over, identity)),
            _ => Value::List(base.into_iter().chain(over).collect()),
        },
        // A key with nothing below adds nothing.
        (base @ (Value::Map(_) | Value::List(_)), Value::Null) => base,
        (_, over) => over,
    };
    Node {
        at: over.at,
        key: over.key,
        mark,
        value,
    }
}

fn maps(mut base: Map, over: Map, spot: Spot) -> Map {
    if spot == Spot::Logging {
        let driver = |map: &Map| Some(map.get("driver")?.as_text()?.to_owned());
        if driver(&over).is_some_and(|over| driver(&base).is_some_and(|base| base != over)) {
            return over;
        }
    }
    for (key, node) in over {
        let merged = match base.remove(&key) {
            Some(earlier) => merge(earlier, node, spot.below(&key)),
            None => node,
        };
        base.insert(key, merged);
    }
    base
}

/// Replaces entries with the same identity, and appends the others.
fn keyed(base: Vec<Node>, over: Vec<Node>, identity: Identity) -> Vec<Node> {
    let mut locations: HashMap<String, usize> = HashMap::new();
    let mut list: Vec<Node> = Vec::new();
    for node in base.into_iter().chain(over) {
        let key = key(&node, identity);
        match locations.get(&key) {
            Some(at) => list[*at] = node,
            None => {
                locations.insert(key, list.len());
                list.push(node);
            }
        }
    }
    list
}

fn key(node: &Node, identity: Identity) -> String {
    let part = |key: &str| node.text_of(key).unwrap_or_default();
    match identity {
        Identity::Port => ["host_ip", "published", "target", "protocol"]
            .map(part)
            .join(" "),
        Identity::Target => part("target").trim_end_matches('/').to_owned(),
        Identity::File => match part("target") {
            "" => part("source").to_owned(),
            target => target.to_owned(),
        },
        Identity::Whole => node.as_text().unwrap_or_default().to_owned(),
    }
}

/// Removes the values that `!reset` marks.
pub fn settle(node: &mut Node) {
    node.mark = Mark::None;
    match &mut node.value {
        Value::Map(map) => {
            map.retain(|_, node| node.mark != Mark::Reset);
            map.values_mut().for_each(settle);
        }
        Value::List(list) => {
            list.retain(|node| node.mark != Mark::Reset);
            list.iter_mut().for_each(settle);
        }
        Value::Null | Value::Text(_) => {}
    }
}
