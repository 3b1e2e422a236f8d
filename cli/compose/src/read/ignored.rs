//! Keys that Swarm ignores, and that change how a service works under Compose.
//!
//! Muster cannot give them their meaning. `stack deploy` warns of them, and `muster up` rejects them.

use super::fields::{FieldReader, is_off};
use crate::{Dialect, Findings, finding::Location, yaml::Node};

const MAC_ADDRESS: (&str, &str) = (
    "mac_address",
    "the engine chooses the address of each container",
);
const NO_REAL_TIME: &str = "containers have no real-time CPU time";

/// Keys of a service, each with what happens instead.
const OF_SERVICE: [(&str, &str); 5] = [
    MAC_ADDRESS,
    ("cpu_rt_period", NO_REAL_TIME),
    ("cpu_rt_runtime", NO_REAL_TIME),
    (
        "external_links",
        "containers outside of the stack are reached through a common network",
    ),
    ("uts", "each container has its own host name"),
];

/// The same for a network of a service.
const OF_NETWORK: [(&str, &str); 3] = [
    MAC_ADDRESS,
    ("interface_name", "the engine names the interfaces"),
    ("link_local_ips", "a task has one address in each network"),
];

/// Reports a setting that has no effect. `instead` says what happens.
pub(super) fn report(
    at: Location,
    path: &str,
    instead: &str,
    dialect: Dialect,
    findings: &mut Findings,
) {
    match dialect {
        Dialect::Swarm => findings.warning(at, path, format!("this has no effect: {instead}")),
        Dialect::Compose => {
            let text = format!(
                "muster cannot give this its meaning: {instead}; remove it if the service works without it"
            );
            findings.unsupported(at, path, text);
        }
    }
}

pub(super) fn check_service(service: &FieldReader<'_>, dialect: Dialect, findings: &mut Findings) {
    for (key, instead) in OF_SERVICE {
        let Some(node) = service.get(key).filter(|node| !is_off(node)) else {
            continue;
        };
        let is_needless = match key {
            "external_links" => !node.as_list().into_iter().flatten().any(has_alias),
            _ => node.as_text() == Some("0"),
        };
        let path = service.path(key);
        if is_needless {
            findings.warning(node.key, &path, format!("this has no effect: {instead}"));
        } else {
            report(node.key, &path, instead, dialect, findings);
        }
    }
}

pub(super) fn check_network(network: &FieldReader<'_>, dialect: Dialect, findings: &mut Findings) {
    for (key, instead) in OF_NETWORK {
        if let Some(node) = network.get(key).filter(|node| !is_off(node)) {
            report(node.key, &network.path(key), instead, dialect, findings);
        }
    }
}

/// Returns whether the link gives its container another name.
fn has_alias(link: &Node) -> bool {
    let parts = link.as_text().and_then(|text| text.split_once(':'));
    parts.is_some_and(|(name, alias)| name != alias)
}
