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

use crate::yaml::{Map, MergeTag, Node, Value};

/// Position in the file, as far as it decides how to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeContext {
    Root,
    Services,
    Service,
    Healthcheck,
    Logging,
    /// `x-muster` of a service.
    Extension,
    Deploy,
    Placement,
    /// The networks of a service, and one of them.
    Attachments,
    Attachment,
    /// The later value replaces the earlier one, also if both are lists.
    Replaced,
    /// A list whose entries have an identity.
    Keyed(MergeKey),
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeKey {
    Port,
    Target,
    /// The target of a secret or a config, which is its source by default.
    File(FileKind),
    /// The string up to the first `:` or `=`, such as the path of a tmpfs.
    Name,
    /// The name of an extra host, which can have several entries in one file.
    Host,
    Capability,
    /// The host and path of a route.
    Route,
    /// The value of this key.
    Field(&'static str),
    /// The string without its spaces.
    Whole,
}

impl MergeContext {
    fn below(self, key: &str) -> Self {
        match (self, key) {
            (MergeContext::Root, "services") => MergeContext::Services,
            (MergeContext::Services, _) => MergeContext::Service,
            (MergeContext::Service, "command" | "entrypoint")
            | (MergeContext::Healthcheck, "test") => MergeContext::Replaced,
            (MergeContext::Service, "healthcheck") => MergeContext::Healthcheck,
            (MergeContext::Service, "logging") => MergeContext::Logging,
            (MergeContext::Service, "ports") => MergeContext::Keyed(MergeKey::Port),
            (MergeContext::Service, "volumes") => MergeContext::Keyed(MergeKey::Target),
            (MergeContext::Service, "secrets") => {
                MergeContext::Keyed(MergeKey::File(FileKind::Secret))
            }
            (MergeContext::Service, "configs") => {
                MergeContext::Keyed(MergeKey::File(FileKind::Config))
            }
            (MergeContext::Service, "tmpfs" | "dns_opt" | "security_opt") => {
                MergeContext::Keyed(MergeKey::Name)
            }
            (MergeContext::Service, "extra_hosts") => MergeContext::Keyed(MergeKey::Host),
            (MergeContext::Service, "cap_add" | "cap_drop") => {
                MergeContext::Keyed(MergeKey::Capability)
            }
            (MergeContext::Service, "x-muster") => MergeContext::Extension,
            (MergeContext::Extension, "routes") => MergeContext::Keyed(MergeKey::Route),
            (MergeContext::Service, "deploy") => MergeContext::Deploy,
            (MergeContext::Deploy, "placement") => MergeContext::Placement,
            (MergeContext::Placement, "preferences") => {
                MergeContext::Keyed(MergeKey::Field("spread"))
            }
            (MergeContext::Service, "networks") => MergeContext::Attachments,
            (MergeContext::Attachments, _) => MergeContext::Attachment,
            (
                MergeContext::Service,
                "dns" | "dns_search" | "profiles" | "expose" | "group_add" | "links",
            )
            | (MergeContext::Placement, "constraints")
            | (MergeContext::Attachment, "aliases") => MergeContext::Keyed(MergeKey::Whole),
            _ => MergeContext::Other,
        }
    }
}

/// Returns the later value over the earlier one.
#[must_use]
pub fn merge(base: Node, over: Node, spot: MergeContext) -> Node {
    if over.mark != MergeTag::None {
        return over;
    }
    if base.mark == MergeTag::Reset {
        // The removal still applies to values that come below later.
        return Node {
            mark: MergeTag::Override,
            ..over
        };
    }
    let mark = base.mark;
    let value = match (base.value, over.value) {
        (Value::Map(base), Value::Map(over)) => Value::Map(maps(base, over, spot)),
        (Value::List(base), Value::List(over)) => match spot {
            MergeContext::Replaced => Value::List(over),
            MergeContext::Keyed(MergeKey::Host) => Value::List(hosts(base, over)),
            MergeContext::Keyed(identity) => Value::List(keyed(base, over, identity)),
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

fn maps(mut base: Map, over: Map, spot: MergeContext) -> Map {
    if spot == MergeContext::Logging {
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
fn keyed(base: Vec<Node>, over: Vec<Node>, identity: MergeKey) -> Vec<Node> {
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
    let named: HashSet<String> = over.iter().map(|node| key(node, MergeKey::Host)).collect();
    base.retain(|node| !named.contains(&key(node, MergeKey::Host)));
    base.extend(over);
    base
}

fn key(node: &Node, identity: MergeKey) -> String {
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
        MergeKey::Port => ["host_ip", "published", "target", "protocol"]
            .map(part)
            .join(" "),
        MergeKey::Target => path(part("target")),
        MergeKey::File(kind) => {
            let mut mount = FileMount::new(kind, part("source").to_owned());
            if !part("target").is_empty() {
                part("target").clone_into(&mut mount.target);
            }
            path(&mount.path())
        }
        MergeKey::Name => path(name),
        MergeKey::Host => name.to_ascii_lowercase(),
        MergeKey::Capability => text
            .to_ascii_uppercase()
            .trim_start_matches("CAP_")
            .to_owned(),
        MergeKey::Route if text.is_empty() => {
            let host = muster_types::parse::route_host(part("host"));
            host.unwrap_or_else(|_| part("host").to_owned()) + part("path").trim_end_matches('/')
        }
        MergeKey::Route => {
            muster_types::parse::route(text).map_or_else(|_| text.to_owned(), |route| route.name())
        }
        MergeKey::Field(key) => part(key).to_owned(),
        MergeKey::Whole => text.split_whitespace().collect(),
    }
}

/// Removes the values that `!reset` marks.
pub fn settle(node: &mut Node) {
    node.mark = MergeTag::None;
    match &mut node.value {
        Value::Map(map) => {
            map.retain(|_, node| node.mark != MergeTag::Reset);
            map.values_mut().for_each(settle);
        }
        Value::List(list) => {
            list.retain(|node| node.mark != MergeTag::Reset);
            list.iter_mut().for_each(settle);
        }
        Value::Null | Value::Text(_) => {}
    }
}
