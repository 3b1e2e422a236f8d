//! Removes empty strings that stand for an absent key, as in `platform: ${PLATFORM:-}`.
//!
//! As in `docker compose`, only keys that take a name qualify. An empty number, truth value or source of a mount stays
//! an error, because its default may have no limit or no data.

use crate::yaml::{Node, Value};

/// The keys whose empty value is removed, each list after the path of the mapping that has them. `*` stands for every
/// entry of a mapping or a list.
const OPTIONAL_KEYS: &[(&str, &[&str])] = &[
    ("", &["name"]),
    (
        "services.*",
        &[
            "cgroup",
            "cgroup_parent",
            "container_name",
            "cpuset",
            "domainname",
            "ipc",
            "isolation",
            "mac_address",
            "network_mode",
            "pid",
            "platform",
            "pull_policy",
            "restart",
            "runtime",
            "stop_signal",
            "userns_mode",
            "uts",
        ],
    ),
    ("services.*.build", &["dockerfile", "network", "target"]),
    ("services.*.deploy", &["endpoint_mode", "mode"]),
    ("services.*.deploy.restart_policy", &["condition"]),
    (
        "services.*.deploy.rollback_config",
        &["failure_action", "order"],
    ),
    (
        "services.*.deploy.update_config",
        &["failure_action", "order"],
    ),
    ("services.*.dns", &["*"]),
    ("services.*.networks.*", &["ipv4_address", "ipv6_address"]),
    ("services.*.ports.*", &["host_ip", "mode", "protocol"]),
    ("configs.*", &["name"]),
    ("networks.*", &["name"]),
    ("secrets.*", &["name"]),
    ("volumes.*", &["name"]),
];

pub(super) fn remove(root: &mut Node) {
    for (path, keys) in OPTIONAL_KEYS {
        let path: Vec<&str> = path.split_terminator('.').collect();
        remove_below(root, &path, keys);
    }
}

/// Follows `path` from `node`, and removes the empty values of `keys` at its end.
fn remove_below(node: &mut Node, path: &[&str], keys: &[&str]) {
    let is_empty = |node: &Node| node.as_text() == Some("");
    match (&mut node.value, path) {
        (Value::Map(map), []) => {
            map.retain(|key, node| !keys.contains(&key.as_str()) || !is_empty(node))
        }
        (Value::List(list), []) if keys == ["*"] => list.retain(|node| !is_empty(node)),
        (Value::Map(map), [step, rest @ ..]) => {
            for (key, child) in map.iter_mut() {
                if *step == "*" || key == step {
                    remove_below(child, rest, keys);
                }
            }
        }
        (Value::List(list), ["*", rest @ ..]) => {
            for child in list {
                remove_below(child, rest, keys);
            }
        }
        (Value::Null | Value::Text(_) | Value::List(_), _) => {}
    }
}
