//! Merges a later file over an earlier one, by the rules of the Compose specification.
//!
//! Mappings are merged by key and single values are replaced. Lists are appended, except for those
//! whose entries have an identity, such as the target of a mount. `extends` and `include` merge in
//! the same way.
//!
//! The dialect of Compose has the rules of `docker compose` itself, where those differ: an empty key keeps the earlier
//! value, an entry that a list has already is not appended, and some lists have another identity.
//! `differences` warns of the results that remain different.

mod differences;

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
};

use muster_types::file::{FileKind, FileMount};

pub use self::differences::MergeHistory;
use crate::{
    Dialect,
    finding::Findings,
    yaml::{Map, MergeTag, Node, Value},
};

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
    /// The top-level networks, one of them, its `ipam`, and the `config` of that.
    Networks,
    Network,
    Ipam,
    Subnets,
    Build,
    /// A mapping such as `environment`, in which a name without a value has a meaning.
    Pairs,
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
    /// The path of a device in the container.
    Device,
    /// The string without its spaces.
    Whole,
}

impl MergeContext {
    fn below(self, key: &str, dialect: Dialect) -> Self {
        match dialect {
            Dialect::Swarm => self.common_below(key),
            Dialect::Compose => self.compose_below(key),
        }
    }

    fn compose_below(self, key: &str) -> Self {
        match (self, key) {
            (MergeContext::Root, "networks") => MergeContext::Networks,
            (MergeContext::Networks, _) => MergeContext::Network,
            (MergeContext::Network, "ipam") => MergeContext::Ipam,
            (MergeContext::Ipam, "config") => MergeContext::Subnets,
            (MergeContext::Service, "build") => MergeContext::Build,
            (MergeContext::Service, "environment" | "labels" | "annotations" | "sysctls")
            | (MergeContext::Build, "args" | "labels")
            | (MergeContext::Deploy | MergeContext::Network, "labels") => MergeContext::Pairs,
            (MergeContext::Pairs, _) => MergeContext::Replaced,
            (MergeContext::Service, "dns_opt" | "security_opt") => {
                MergeContext::Keyed(MergeKey::Whole)
            }
            (MergeContext::Service, "devices") => MergeContext::Keyed(MergeKey::Device),
            (MergeContext::Service, "env_file") => MergeContext::Keyed(MergeKey::Field("path")),
            _ => self.common_below(key),
        }
    }

    fn common_below(self, key: &str) -> Self {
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
pub fn merge(base: Node, over: Node, spot: MergeContext, dialect: Dialect) -> Node {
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
        (Value::Map(base), Value::Map(over)) => Value::Map(maps(base, over, spot, dialect)),
        (Value::List(base), Value::List(over)) => match spot {
            MergeContext::Replaced => Value::List(over),
            MergeContext::Keyed(MergeKey::Host) => Value::List(hosts(base, over)),
            MergeContext::Keyed(identity) => Value::List(keyed(base, over, identity)),
            MergeContext::Subnets => Value::List(subnets(base, over)),
            _ if dialect == Dialect::Compose => Value::List(with_new_entries(base, over)),
            _ => Value::List(base.into_iter().chain(over).collect()),
        },
        (_, Value::Null) if dialect == Dialect::Compose && spot == MergeContext::Replaced => {
            Value::Null
        }
        (base, Value::Null) if dialect == Dialect::Compose => base,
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

fn maps(mut base: Map, over: Map, spot: MergeContext, dialect: Dialect) -> Map {
    if spot == MergeContext::Logging {
        let driver = |map: &Map| Some(map.get("driver")?.as_text()?.to_owned());
        if driver(&over).is_some_and(|over| driver(&base).is_some_and(|base| base != over)) {
            return over;
        }
    }
    for (key, node) in over {
        let merged = match base.remove(&key) {
            Some(earlier) => merge(earlier, node, spot.below(&key, dialect), dialect),
            None => node,
        };
        base.insert(key, merged);
    }
    base
}

/// Appends the later entries that the list does not have yet.
fn with_new_entries(mut base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    let mut known: HashSet<String> = base.iter().map(content).collect();
    base.extend(over.into_iter().filter(|node| known.insert(content(node))));
    base
}

/// Returns a string that is the same for nodes with the same content.
fn content(node: &Node) -> String {
    match &node.value {
        Value::Null => String::new(),
        Value::Text(text) => format!("{}:{}", text.text.len(), text.text),
        Value::List(list) => {
            let entries: Vec<String> = list.iter().map(content).collect();
            format!("[{}]", entries.join(","))
        }
        Value::Map(map) => {
            let entries: Vec<String> = map
                .iter()
                .map(|(key, node)| format!("{key:?}={}", content(node)))
                .collect();
            format!("{{{}}}", entries.join(","))
        }
    }
}

/// Returns the later subnets. Each keeps the settings that it had in the earlier file.
fn subnets(base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    let mut earlier: HashMap<String, Node> = base
        .into_iter()
        .map(|node| (key(&node, MergeKey::Field("subnet")), node))
        .collect();
    let mut merged = Vec::new();
    for node in over {
        merged.push(
            match earlier.remove(&key(&node, MergeKey::Field("subnet"))) {
                Some(earlier_node) => {
                    merge(earlier_node, node, MergeContext::Other, Dialect::Compose)
                }
                None => node,
            },
        );
    }
    merged
}

/// Keeps only the last of the entries with the same identity, as Docker Compose does also within one file.
pub fn remove_duplicates(node: &mut Node, spot: MergeContext, path: &str, findings: &mut Findings) {
    match (&mut node.value, spot) {
        // Muster's own keys report their duplicates, and a host can have several addresses.
        (
            _,
            MergeContext::Extension | MergeContext::Other | MergeContext::Keyed(MergeKey::Host),
        ) => {}
        (Value::Map(map), _) => {
            for (key, child) in map {
                let path = format!("{path}.{key}");
                remove_duplicates(
                    child,
                    spot.compose_below(key),
                    path.trim_start_matches('.'),
                    findings,
                );
            }
        }
        (Value::List(list), MergeContext::Keyed(identity)) => {
            differences::check_spellings(list.iter(), identity, path, findings);
            *list = keyed(Vec::new(), std::mem::take(list), identity);
        }
        (Value::Null | Value::Text(_) | Value::List(_), _) => {}
    }
}

/// Replaces entries with the same identity, and appends the others.
fn keyed(base: Vec<Node>, over: Vec<Node>, identity: MergeKey) -> Vec<Node> {
    let mut locations: HashMap<String, usize> = HashMap::new();
    let mut list: Vec<Node> = Vec::new();
    for node in base.into_iter().chain(over) {
        let key = key(&node, identity);
        // An entry without an identity is a mistake, and stays for the step that reports it.
        match locations.get(&key).filter(|_| !key.is_empty()) {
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
        MergeKey::Port => {
            let host_ip = node.text_of("host_ip").unwrap_or("0.0.0.0");
            [host_ip, part("published"), part("target"), part("protocol")].join(" ")
        }
        MergeKey::Device if text.is_empty() => {
            node.text_of("target").unwrap_or(part("source")).to_owned()
        }
        MergeKey::Device => {
            // The second part may also be the permissions.
            let target = text
                .split(':')
                .nth(1)
                .filter(|target| target.starts_with('/'));
            target.unwrap_or(name).to_owned()
        }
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
