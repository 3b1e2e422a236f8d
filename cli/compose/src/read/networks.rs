//! Networks, and the networks of a service.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    network::{NetworkAttachment, NetworkSpec, labels::SHARES_ALIASES_LABEL},
    parse,
    service::ServiceSpec,
    validate,
};

use super::{
    DeclaredObjects,
    fields::{FieldReader, unenforced},
    ignored, keys, sidecars,
};
use crate::{
    Dialect,
    finding::Findings,
    similar::nearest,
    stack::{NAMESPACE_LABEL, Stack, StackNetwork, service_name},
    yaml::Node,
};

/// The aliases that several services declare in one network: the key of each service, the network, and the alias in
/// lower case.
pub(super) type SharedAliases = BTreeSet<(String, String, String)>;

/// Network of services that name none.
const DEFAULT: &str = "default";
/// The engines' own networks: that of the node, that of containers without any other, and none at all.
const HOST: &str = "host";
const BRIDGE: &str = "bridge";
const NONE: &str = "none";
/// Options of Docker's bridges, each with the values that close nothing.
const BRIDGE_RESTRICTIONS: [(&str, &[&str]); 4] = [
    ("enable_icc", &["true", "1"]),
    ("enable_ip_masquerade", &["true", "1"]),
    ("host_binding_ipv4", &["0.0.0.0"]),
    ("gateway_mode_ipv4", &["nat", "nat-unprotected", "routed"]),
];

/// Reads the networks of the file, and the one that services without networks are in.
pub(super) fn all(
    root: &FieldReader<'_>,
    known: &mut DeclaredObjects,
    findings: &mut Findings,
) -> BTreeMap<String, StackNetwork> {
    let mut networks = BTreeMap::new();
    let declared = root.entries("networks", findings);
    for (key, node) in &declared {
        let path = format!("networks.{key}");
        let Some(network) = one(key, node, path, known, findings) else {
            continue;
        };
        known
            .networks
            .insert((*key).to_owned(), name(&network).to_owned());
        networks.insert((*key).to_owned(), network);
    }
    if !declared.iter().any(|(key, _)| *key == DEFAULT) {
        let network = StackNetwork::Own(Box::new(spec(known.scoped(DEFAULT), known)));
        known
            .networks
            .insert(DEFAULT.to_owned(), name(&network).to_owned());
        networks.insert(DEFAULT.to_owned(), network);
    }
    networks
}

fn name(network: &StackNetwork) -> &str {
    match network {
        StackNetwork::External(name) => name,
        StackNetwork::Own(spec) => &spec.name,
    }
}

fn spec(name: String, known: &DeclaredObjects) -> NetworkSpec {
    let label = (NAMESPACE_LABEL.to_owned(), known.stack.clone());
    NetworkSpec {
        labels: BTreeMap::from([label]),
        ..NetworkSpec::new(name)
    }
}

fn one(
    key: &str,
    node: &Node,
    path: String,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Option<StackNetwork> {
    let Some(fields) = FieldReader::open(node, path.clone(), keys::NETWORK, findings) else {
        return node
            .is_null()
            .then(|| StackNetwork::Own(Box::new(spec(known.scoped(key), known))));
    };
    let named = fields.text("name", findings);
    if fields.truth("external", findings) == Some(true) {
        return Some(StackNetwork::External(named.unwrap_or(key).to_owned()));
    }
    let mut network = spec(
        named.map_or_else(|| known.scoped(key), str::to_owned),
        known,
    );
    driver(&fields, known.dialect, findings);
    for (option, node) in fields.entries("driver_opts", findings) {
        let value = node.as_text().unwrap_or_default();
        let outcome = match option {
            "encrypted" if value.is_empty() => Ok(()),
            "encrypted" => parse::truth(value).map(|encrypted| network.encrypted = encrypted),
            "mtu" | "com.docker.network.driver.mtu" => {
                parse::whole(value, 0..=u16::MAX).map(|mtu| network.mtu = Some(mtu))
            }
            _ if restricts(option, value) => {
                let instead = "networks are no bridges of Docker, and only internal: true or the \
                               address of a port closes something";
                findings.unsupported(node.key, &fields.path("driver_opts"), unenforced(instead));
                Ok(())
            }
            _ => {
                let text = "this has no effect: networks have the options encrypted and \
                            com.docker.network.driver.mtu";
                findings.warning(node.key, &fields.path("driver_opts"), text);
                Ok(())
            }
        };
        if let Err(error) = outcome {
            findings.error(node.at, &fields.path("driver_opts"), error.to_string());
        }
    }
    network.attachable = fields.truth("attachable", findings).unwrap_or_default();
    network.internal = fields.truth("internal", findings).unwrap_or_default();
    network.labels.extend(fields.pairs("labels", findings));
    addresses(&fields, known.dialect, &mut network, findings);
    if let Err(invalid) = validate::network_spec(&network) {
        findings.error(node.key, &path, invalid.to_string());
    }
    Some(StackNetwork::Own(Box::new(network)))
}

fn restricts(option: &str, value: &str) -> bool {
    let option = option.strip_prefix("com.docker.network.bridge.");
    let mut known = BRIDGE_RESTRICTIONS.iter();
    known.any(|(name, open)| {
        option == Some(name) && !open.contains(&value.to_ascii_lowercase().as_str())
    })
}

fn driver(fields: &FieldReader<'_>, dialect: Dialect, findings: &mut Findings) {
    let Some(driver) = fields.text("driver", findings) else {
        return;
    };
    let at = fields.get("driver").map_or(fields.at, |node| node.at);
    match driver {
        "overlay" | "default" | "" => {}
        "bridge" if dialect == Dialect::Compose => {}
        "bridge" => {
            let text = "the network spans the whole cluster instead of one node";
            findings.warning(at, &fields.path("driver"), text);
        }
        other => {
            let text = format!(
                "there is no driver {other} for networks of a cluster; write overlay, or leave it \
                 out"
            );
            findings.error(at, &fields.path("driver"), text);
        }
    }
}

fn addresses(
    fields: &FieldReader<'_>,
    dialect: Dialect,
    network: &mut NetworkSpec,
    findings: &mut Findings,
) {
    let Some(ipam) = fields.below("ipam", keys::IPAM, findings) else {
        return;
    };
    for node in ipam.list("config", findings) {
        let path = ipam.path("config");
        let Some(config) = FieldReader::open(node, path.clone(), keys::IPAM_CONFIG, findings)
        else {
            continue;
        };
        let is_v6 = |key: &str| {
            config
                .get(key)
                .and_then(Node::as_text)
                .is_some_and(|text| text.contains(':'))
        };
        if network.subnet.is_some() || is_v6("subnet") {
            let text = "this has no effect: a network has one subnet, with IPv4 addresses";
            findings.warning(node.at, &path, text);
            continue;
        }
        network.subnet = config.parse("subnet", parse::subnet, findings);
        network.gateway = config.parse("gateway", parse::ipv4, findings);
        network.ip_range = config.parse("ip_range", parse::subnet, findings);
        auxiliary_addresses(&config, dialect, network, findings);
    }
}

/// Reserves `aux_addresses` in the dialect of Compose.
fn auxiliary_addresses(
    config: &FieldReader<'_>,
    dialect: Dialect,
    network: &mut NetworkSpec,
    findings: &mut Findings,
) {
    let path = config.path("aux_addresses");
    let mut reserved = Vec::new();
    for (_, node) in config.entries("aux_addresses", findings) {
        if dialect == Dialect::Swarm {
            let instead = "the managers allocate all addresses; choose an ip_range without these";
            ignored::report(node.key, &path, instead, dialect, findings);
            continue;
        }
        match parse::ipv4(node.as_text().unwrap_or_default()) {
            Ok(address) => reserved.push(address),
            Err(error) => findings.error(node.at, &path, error.to_string()),
        }
    }
    super::addresses::reserve(network, reserved.into_iter());
}

/// Puts a service into its networks, in order of their names. The service's key is its name in all of
/// them.
pub(super) fn join(
    service: &FieldReader<'_>,
    key: &str,
    known: &DeclaredObjects,
    spec: &mut ServiceSpec,
    findings: &mut Findings,
) {
    if let Some(node) = service
        .get("container_name")
        .filter(|_| known.dialect == Dialect::Swarm)
    {
        let text = "this has no effect: tasks have names of their own; other services reach this one by the name of \
                    the service";
        findings.warning(node.key, &service.path("container_name"), text);
    }
    if let Some(owner) = sidecars::owner(service, known) {
        spec.task.container.options.network_of = Some(service_name(&known.stack, owner));
        if service.get("networks").is_none() {
            return;
        }
    }
    let mut networks = attachments(service, key, known, findings);
    let is_in = |name: &str| networks.iter().any(|joined| joined.network == name);
    let options = &mut spec.task.container.options;
    options.host_network = is_in(HOST);
    options.no_network = is_in(NONE);
    let instead = match (options.host_network, options.no_network) {
        (true, _) => {
            Some("is in the network of its node, where its process opens the ports itself")
        }
        (false, true) => Some("has no network"),
        (false, false) => None,
    };
    networks.retain(|joined| ![HOST, BRIDGE, NONE].contains(&joined.network.as_str()));
    spec.task.networks = networks;
    if let Some(instead) = instead.filter(|_| !spec.endpoint.ports.is_empty()) {
        let at = service.get("ports").map_or(service.at, |node| node.key);
        let text = format!("this has no effect: the service {instead}");
        findings.warning(at, &service.path("ports"), text);
        spec.endpoint.ports.clear();
    }
}

fn attachments(
    service: &FieldReader<'_>,
    key: &str,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Vec<NetworkAttachment> {
    let mut attachments = Vec::new();
    if let Some(mode) = service.text("network_mode", findings) {
        let at = service
            .get("network_mode")
            .map_or(service.at, |node| node.key);
        let path = service.path("network_mode");
        match mode {
            BRIDGE | DEFAULT => return vec![attachment(DEFAULT, key, known)],
            HOST if service.get("networks").is_some() => {
                let text = "this has no effect: the service is in its networks";
                findings.warning(at, &path, text);
            }
            HOST | NONE => attachments.push(NetworkAttachment {
                network: mode.to_owned(),
                aliases: Vec::new(),
            }),
            _ if sidecars::owner(service, known).is_some() => {}
            _ if mode.contains(':') => {
                let text = "a service cannot share the network of a container outside of the file, so its \
                            traffic would bypass that one; add it as a service, and write service:NAME";
                findings.unsupported(at, &path, text);
            }
            _ => {
                let text = format!(
                    "{} is not a mode; write host or none, or name the network below networks:",
                    parse::QuotedInput(mode)
                );
                findings.unsupported(at, &path, text);
            }
        }
    }
    let path = service.path("networks");
    for (name, node) in service.entries("networks", findings) {
        if !known.networks.contains_key(name) {
            let advice = match nearest(name, known.networks.keys().map(String::as_str)) {
                Some(near) => format!("did you mean {near}?"),
                None => "add it below networks: at the top level".to_owned(),
            };
            findings.error(
                node.key,
                &path,
                format!("there is no network {name}; {advice}"),
            );
            continue;
        }
        let mut attachment = attachment(name, key, known);
        if let Some(fields) = FieldReader::open(
            node,
            format!("{path}.{name}"),
            keys::SERVICE_NETWORK,
            findings,
        ) {
            ignored::check_network(&fields, known.dialect, findings);
            warn_of_fixed_addresses(&fields, known.dialect, findings);
            for alias in fields.words("aliases", findings) {
                if !attachment.aliases.contains(&alias) {
                    attachment.aliases.push(alias);
                }
            }
        }
        attachments.push(attachment);
    }
    if attachments.is_empty() {
        attachments.push(attachment(DEFAULT, key, known));
    }
    attachments
}

/// Swarm ignores fixed addresses. [`super::addresses`] reads them in the dialect of Compose.
fn warn_of_fixed_addresses(fields: &FieldReader<'_>, dialect: Dialect, findings: &mut Findings) {
    for key in ["ipv4_address", "ipv6_address"] {
        if let Some(node) = fields.get(key).filter(|_| dialect == Dialect::Swarm) {
            let instead = "the managers choose addresses; use the name of the service";
            ignored::report(node.key, &fields.path(key), instead, dialect, findings);
        }
    }
}

fn attachment(network: &str, service: &str, known: &DeclaredObjects) -> NetworkAttachment {
    NetworkAttachment {
        network: known.networks.get(network).cloned().unwrap_or_default(),
        aliases: vec![service.to_owned()],
    }
}

/// In the dialect of Compose, lets an alias that several services declare in one network stand for all of them.
pub(super) fn share_aliases(stack: &mut Stack) -> SharedAliases {
    let mut shared = SharedAliases::new();
    if stack.dialect == Dialect::Swarm {
        return shared;
    }
    let mut holders: BTreeMap<(String, String), BTreeSet<String>> = BTreeMap::new();
    for (key, service) in &stack.services {
        let spec = &service.spec;
        for NetworkAttachment { network, aliases } in &spec.task.networks {
            for alias in aliases.iter().filter(|alias| !spec.is_short_name(alias)) {
                let name = (network.clone(), alias.to_ascii_lowercase());
                holders.entry(name).or_default().insert(key.clone());
            }
        }
    }
    holders.retain(|_, keys| keys.len() > 1);
    for ((network, alias), keys) in holders {
        for key in keys {
            if let Some(service) = stack.services.get_mut(&key) {
                let labels = &mut service.spec.labels;
                labels.insert(SHARES_ALIASES_LABEL.to_owned(), "true".to_owned());
            }
            shared.insert((key, network.clone(), alias.clone()));
        }
    }
    shared
}

/// Reports names that two services reserve in one network, which the managers would reject. A service
/// reserves its full name and its aliases in any case, but not its key in the file.
pub(super) fn conflicts(stack: &Stack, shared: &SharedAliases, findings: &mut Findings) {
    let mut owners: BTreeMap<(&str, String), &str> = BTreeMap::new();
    for (key, service) in &stack.services {
        let spec = &service.spec;
        for NetworkAttachment { network, aliases } in &spec.task.networks {
            let chosen = aliases.iter().filter(|alias| !spec.is_short_name(alias));
            for name in chosen.chain([&spec.name]) {
                let entry = owners.entry((network.as_str(), name.to_ascii_lowercase()));
                let owner = *entry.or_insert(key.as_str());
                let is_shared = |service: &str| {
                    shared.contains(&(
                        service.to_owned(),
                        network.clone(),
                        name.to_ascii_lowercase(),
                    ))
                };
                if owner != key && !(is_shared(owner) && is_shared(key)) {
                    let text = format!(
                        "the name {} belongs to {owner} in network {network} already; change the \
                         alias or link of one of the two services",
                        parse::QuotedInput(name)
                    );
                    findings.unsupported(service.at, &format!("services.{key}.networks"), text);
                }
            }
        }
    }
}
