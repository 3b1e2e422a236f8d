//! Merges a later file over an earlier one, by the rules of the Compose specification.
//!
//! Mappings are merged by key and single values are replaced. Lists are appended, except for those
//! whose entries have an identity, such as the target of a mount. `extends` and `include` merge in
//! the same way.

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
};

use muster_types::file::{FileKind, FileMount};

use crate::yaml::{Map, Mark, Node, Value};

/// Position in the file, as far as it decides how to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spot {
    Root,
    Services,
    Service,
    Healthcheck,
    Logging,
    Deploy,
    Placement,
    /// The networks of a service, and one of them.
    Attachments,
    Attachment,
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
    File(FileKind),
    /// The text up to the first `:` or `=`, such as the path of a tmpfs.
    Name,
    /// The name of an extra host, which can have several entries in one file.
    Host,
    Capability,
    /// The value of this key.
    Field(&'static str),
    /// The text without its spaces.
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
            (Spot::Service, "secrets") => Spot::Keyed(Identity::File(FileKind::Secret)),
            (Spot::Service, "configs") => Spot::Keyed(Identity::File(FileKind::Config)),
            (Spot::Service, "tmpfs" | "dns_opt" | "security_opt") => Spot::Keyed(Identity::Name),
            (Spot::Service, "extra_hosts") => Spot::Keyed(Identity::Host),
            (Spot::Service, "cap_add" | "cap_drop") => Spot::Keyed(Identity::Capability),
            (Spot::Service, "deploy") => Spot::Deploy,
            (Spot::Deploy, "placement") => Spot::Placement,
            (Spot::Placement, "preferences") => Spot::Keyed(Identity::Field("spread")),
            (Spot::Service, "networks") => Spot::Attachments,
            (Spot::Attachments, _) => Spot::Attachment,
            (
                Spot::Service,
                "dns" | "dns_search" | "profiles" | "expose" | "group_add" | "links",
            )
            | (Spot::Placement, "constraints")
            | (Spot::Attachment, "aliases") => Spot::Keyed(Identity::Whole),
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
            Spot::Keyed(Identity::Host) => Value::List(hosts(base, over)),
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

/// A name of the later file loses all addresses that the earlier one gave it.
fn hosts(mut base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    let named: HashSet<String> = over.iter().map(|node| key(node, Identity::Host)).collect();
    base.retain(|node| !named.contains(&key(node, Identity::Host)));
    base.extend(over);
    base
}

fn key(node: &Node, identity: Identity) -> String {
    let part = |key: &str| node.text_of(key).unwrap_or_default();
    let text = node.as_text().unwrap_or_default();
    let name = text.split([':', '=']).next().unwrap_or_default().trim();
    // `/data/` and `//data` are the same path.
    let path = |text: &str| {
        Path::new(text)
            .components()
            .collect::<PathBuf>()
            .display()
            .to_string()
    };
    match identity {
        Identity::Port => ["host_ip", "published", "target", "protocol"]
            .map(part)
            .join(" "),
        Identity::Target => path(part("target")),
        Identity::File(kind) => {
            let mut mount = FileMount::new(kind, part("source").to_owned());
            if !part("target").is_empty() {
                part("target").clone_into(&mut mount.target);
            }
            path(&mount.path())
        }
        Identity::Name => path(name),
        Identity::Host => name.to_ascii_lowercase(),
        Identity::Capability => text
            .to_ascii_uppercase()
            .trim_start_matches("CAP_")
            .to_owned(),
        Identity::Field(key) => part(key).to_owned(),
        Identity::Whole => text.split_whitespace().collect(),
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
