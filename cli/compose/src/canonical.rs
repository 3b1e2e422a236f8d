//! Turns short forms into long ones so that later steps know a single form of each key.
//!
//! Files are merged after this step: two entries can only be compared if they have the same form.
//! Values of a wrong type stay as they are, and the step that reads them reports them.

mod ports;
mod scalars;
mod volumes;

use std::path::{Component, PathBuf};

pub use ports::{port, range};
pub(crate) use volumes::SourceForm;

use crate::{
    Dialect,
    finding::{Findings, Location},
    words,
    yaml::{Map, Node, SizeBudget, Value, typed},
};

/// Properties of the file that a value is in.
#[derive(Clone, Debug)]
pub struct FileContext {
    /// Directory at which relative paths start.
    pub dir: PathBuf,
    /// Directory that `~` stands for.
    pub home: Option<PathBuf>,
    /// The file has a `version`, so its env files are read like `docker stack deploy` reads
    /// them.
    pub is_versioned: bool,
    pub dialect: Dialect,
}

impl FileContext {
    /// Returns the absolute path of a path in the file, without `.` and `..`.
    #[must_use]
    pub fn path(&self, text: &str) -> PathBuf {
        let path = match (text.strip_prefix('~'), &self.home) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
                home.join(rest.trim_start_matches('/'))
            }
            _ => self.dir.join(text),
        };
        let mut plain = PathBuf::new();
        for part in path.components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir => {
                    plain.pop();
                }
                Component::Prefix(_) | Component::RootDir | Component::Normal(_) => {
                    plain.push(part)
                }
            }
        }
        plain
    }

    fn absolute(&self, node: &mut Node) {
        if let Value::Text(text) = &mut node.value {
            text.text = self.path(&text.text).display().to_string();
        }
    }
}

/// Changes a whole file.
pub fn file(
    root: &mut Node,
    origin: &FileContext,
    budget: &mut SizeBudget,
    findings: &mut Findings,
) {
    if origin.dialect == Dialect::Compose {
        scalars::all(root, findings);
    }
    let Some(root) = root.as_map_mut() else {
        return;
    };
    for (key, node) in root.iter_mut() {
        let Some(entries) = node.as_map_mut() else {
            continue;
        };
        for (name, entry) in entries.iter_mut() {
            let path = format!("{key}.{name}");
            match key.as_str() {
                "services" => service(entry, &path, origin, budget, findings),
                "networks" | "volumes" | "secrets" | "configs" => {
                    resource(entry, &path, origin, findings)
                }
                _ => {}
            }
        }
    }
}

/// A network, a volume, a secret or a config at the top level.
fn resource(node: &mut Node, path: &str, origin: &FileContext, findings: &mut Findings) {
    let Some(map) = node.as_map_mut() else { return };
    mapping(map, "labels", path, findings);
    if let Some(file) = map.get_mut("file") {
        origin.absolute(file);
    }
    volumes::record_device(map, origin);
    if let Some(options) = map.get_mut("driver_opts").and_then(Node::as_map_mut) {
        device(options, origin);
    }
    // The form of the older format: `external: {name: x}`.
    let external = map.get("external").cloned();
    if let Some(name) = external.as_ref().and_then(|external| external.get("name")) {
        let at = name.at;
        if map.contains_key("name") {
            let text = "there are two names, here and in external; remove the one in external";
            findings.error(at, path, text);
        }
        map.insert("name".to_owned(), name.clone());
        map.insert("external".to_owned(), Node::plain(at, "true"));
    }
}

/// Makes the directory absolute that a volume with the option `bind` stands for.
fn device(options: &mut Map, origin: &FileContext) {
    let mount = options.get("o").and_then(Node::as_text).unwrap_or_default();
    let is_bind = mount
        .split(',')
        .any(|option| matches!(option, "bind" | "rbind"));
    let is_relative = |node: &&mut Node| {
        node.as_text()
            .is_some_and(|path| path.starts_with(['.', '~']))
    };
    if let Some(device) = options
        .get_mut("device")
        .filter(|device| is_bind && is_relative(device))
    {
        origin.absolute(device);
    }
}

fn service(
    node: &mut Node,
    path: &str,
    origin: &FileContext,
    budget: &mut SizeBudget,
    findings: &mut Findings,
) {
    let Some(map) = node.as_map_mut() else { return };
    for key in ["environment", "labels", "sysctls", "annotations"] {
        mapping(map, key, path, findings);
    }
    if let Some(deploy) = map.get_mut("deploy").and_then(Node::as_map_mut) {
        mapping(deploy, "labels", path, findings);
    }
    for key in ["command", "entrypoint"] {
        if let Some(node) = map.get_mut(key) {
            command(
                node,
                &format!("{path}.{key}"),
                origin.dialect,
                budget,
                findings,
            );
        }
    }
    for key in [
        "dns",
        "dns_search",
        "dns_opt",
        "tmpfs",
        "env_file",
        "label_file",
    ] {
        if let Some(node) = map
            .get_mut(key)
            .filter(|node| matches!(node.value, Value::Text(_) | Value::Map(_)))
        {
            let only = node.clone();
            node.value = Value::List(vec![only]);
        }
    }
    let file = |node: &mut Node| env_file(node, origin);
    items(map, "env_file", file);
    items(map, "label_file", |node| origin.absolute(node));
    items(map, "secrets", |node| wrap(node, "source"));
    items(map, "configs", |node| wrap(node, "source"));
    names(map, "depends_on", path, findings, |at| {
        let mut settings = vec![("condition", Node::text(at, "service_started"))];
        // In Docker Compose, the short form also overrides `required: false` of an earlier file.
        if origin.dialect == Dialect::Compose {
            settings.push(("required", Node::plain(at, "true")));
        }
        Node::map(at, settings)
    });
    names(map, "networks", path, findings, |at| {
        Node::new(at, Value::Null)
    });
    extra_hosts(map);
    if let Some(test) = map
        .get_mut("healthcheck")
        .and_then(Node::as_map_mut)
        .and_then(|map| map.get_mut("test"))
        && let Some(line) = test.as_text()
    {
        let words = ["CMD-SHELL", line].map(|word| Node::text(test.at, word));
        test.value = Value::List(words.into());
    }
    if let Some(limits) = map.get_mut("ulimits").and_then(Node::as_map_mut) {
        for limit in limits
            .values_mut()
            .filter(|limit| limit.as_text().is_some())
        {
            let both = [("soft", limit.clone()), ("hard", limit.clone())];
            limit.value = Node::map(limit.at, both).value;
        }
    }
    if let Some(extends) = map.get_mut("extends") {
        wrap(extends, "service");
        if let Some(file) = extends.as_map_mut().and_then(|map| map.get_mut("file")) {
            origin.absolute(file);
        }
    }
    if let Some(node) = map.get_mut("build") {
        build(node, &format!("{path}.build"), origin, findings);
    }
    ports::all(map, path, findings);
    volumes::all(map, path, origin, findings);
}

/// Turns `value` into `{key: value}`.
fn wrap(node: &mut Node, key: &'static str) {
    if node.as_text().is_some() {
        node.value = Node::map(node.at, [(key, node.clone())]).value;
    }
}

fn items(map: &mut Map, key: &str, change: impl Fn(&mut Node)) {
    if let Some(Value::List(list)) = map.get_mut(key).map(|node| &mut node.value) {
        list.iter_mut().for_each(change);
    }
}

/// Turns a list of names into a mapping.
fn names(
    map: &mut Map,
    key: &str,
    path: &str,
    findings: &mut Findings,
    value: impl Fn(Location) -> Node,
) {
    let Some(node) = map.get_mut(key) else { return };
    let Value::List(list) = &node.value else {
        return;
    };
    let mut entries = Map::new();
    for item in list {
        let Some(name) = item.as_text() else {
            let text = format!(
                "an entry is {}, but a list has only names; remove the dashes to give an entry \
                 settings",
                item.kind()
            );
            findings.error(item.at, &format!("{path}.{key}"), text);
            continue;
        };
        let node = Node {
            key: item.at,
            ..value(item.at)
        };
        entries.insert(name.to_owned(), node);
    }
    node.value = Value::Map(entries);
}

/// Turns a list of `KEY=value` into a mapping, and marks all values as strings.
fn mapping(map: &mut Map, key: &str, path: &str, findings: &mut Findings) {
    let Some(node) = map.get_mut(key) else { return };
    if let Value::List(list) = &node.value {
        let mut entries = Map::new();
        for item in list {
            let Some(text) = item.as_text() else {
                let text = format!("an entry is {}; write it like KEY=value", item.kind());
                findings.error(item.at, &format!("{path}.{key}"), text);
                continue;
            };
            let (name, value) = match text.split_once('=') {
                Some((name, value)) => (name, Node::text(item.at, value)),
                None => (text, Node::new(item.at, Value::Null)),
            };
            entries.insert(name.to_owned(), value);
        }
        node.value = Value::Map(entries);
    }
    for (name, value) in node.as_map_mut().into_iter().flatten() {
        let at = value.at;
        if let Value::Text(text) = &mut value.value {
            let is_number =
                text.is_plain && !text.is_replaced && typed::is_rewritten_number(&text.text);
            if key == "environment" && is_number {
                // The value may be a password.
                let text = format!(
                    "the value of {name} stays as written; docker reads a number there and writes \
                     it in another way, so put it in quotes"
                );
                findings.warning(at, &format!("{path}.{key}"), text);
            }
            text.is_plain = false;
        }
    }
}

/// Splits a command line into words.
fn command(
    node: &mut Node,
    path: &str,
    dialect: Dialect,
    budget: &mut SizeBudget,
    findings: &mut Findings,
) {
    let at = node.at;
    let Some(line) = node.as_text() else { return };
    // Variables can turn a short line into millions of words.
    if !budget.take_for_expansion(line.split_whitespace().count(), 0, at, findings) {
        node.value = Value::Null;
        return;
    }
    let words = match dialect {
        Dialect::Swarm => words::split(line),
        Dialect::Compose => match words::split_as_compose(line) {
            // The line stays a string. It is an error only if it remains in a service that is deployed.
            Ok(command) if command.cut_at.is_some() => return,
            Ok(command) => Ok(command.words),
            Err(_) => words::split(line).inspect(|_| {
                let text = "muster accepts this command, but `docker compose` rejects it; put each word with a \
                            parenthesis or a backtick in quotes";
                findings.warning(at, path, text);
            }),
        },
    };
    node.value = match words {
        Ok(words) => Value::List(words.into_iter().map(|word| Node::text(at, word)).collect()),
        Err(wrong) => {
            findings.error(at, path, wrong);
            Value::Null
        }
    };
}

/// Reports each command of a service that Docker Compose would cut short. Its first part could exit with 0, and count
/// as the success of the whole.
pub(crate) fn reject_cut_commands(
    service: &mut Map,
    path: &str,
    is_deployed: bool,
    findings: &mut Findings,
) {
    for key in ["command", "entrypoint"] {
        let Some(node) = service.get_mut(key) else {
            continue;
        };
        let Some(Ok(command)) = node.as_text().map(words::split_as_compose) else {
            continue;
        };
        if is_deployed && let Some(operator) = command.cut_at {
            let text = format!(
                "no shell runs the command, so `docker compose` drops everything from {operator} on; write \
                 sh -c '...' around it, put that word in quotes, or remove the rest"
            );
            findings.error(node.at, &format!("{path}.{key}"), text);
        }
        node.value = Value::Null;
    }
}

fn env_file(node: &mut Node, origin: &FileContext) {
    wrap(node, "path");
    let at = node.at;
    let Some(map) = node.as_map_mut() else { return };
    if let Some(path) = map.get_mut("path") {
        origin.absolute(path);
    }
    if origin.is_versioned {
        map.entry("format".to_owned())
            .or_insert_with(|| Node::text(at, "raw"));
    }
}

/// Turns a mapping of names to addresses into a list of `name=address`.
fn extra_hosts(map: &mut Map) {
    let Some(node) = map.get_mut("extra_hosts") else {
        return;
    };
    let Value::Map(hosts) = &node.value else {
        return;
    };
    let mut list = Vec::new();
    for (name, addresses) in hosts {
        let single_address = std::slice::from_ref(addresses);
        let addresses = match &addresses.value {
            Value::List(list) => list.as_slice(),
            Value::Null | Value::Text(_) | Value::Map(_) => single_address,
        };
        for address in addresses {
            let text = format!("{name}={}", address.as_text().unwrap_or_default());
            list.push(Node::text(address.at, text));
        }
    }
    node.value = Value::List(list);
}

fn build(node: &mut Node, path: &str, origin: &FileContext, findings: &mut Findings) {
    wrap(node, "context");
    let Some(map) = node.as_map_mut() else { return };
    for key in ["args", "labels", "ssh", "additional_contexts"] {
        mapping(map, key, path, findings);
    }
    for (key, node) in map {
        let contexts = match key.as_str() {
            "context" => vec![node],
            "additional_contexts" => node
                .as_map_mut()
                .into_iter()
                .flat_map(Map::values_mut)
                .collect(),
            _ => continue,
        };
        // The others are URLs and images.
        for context in contexts
            .into_iter()
            .filter(|context| context.as_text().is_some_and(|text| !text.contains(':')))
        {
            origin.absolute(context);
        }
    }
}
