//! Fixed addresses of services, in the dialect of Compose.
//!
//! `ipv4_address` becomes the virtual address of its service. The network of the file reserves these addresses, and
//! those of the services in other profiles. The managers check each address against the network that exists.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, Ipv6Addr},
};

use muster_types::{
    network::{
        NetworkSpec,
        labels::{RESERVED_ADDRESSES_LABEL, address_label},
    },
    parse,
    service::ServiceSpec,
};

use super::DeclaredObjects;
use crate::{
    Findings, Project,
    finding::Location,
    stack::{Stack, StackNetwork},
    yaml::Node,
};

/// The `ipv4_address` of one service in one network.
struct FixedAddress<'a> {
    at: Location,
    path: String,
    /// Keys in the file.
    service: &'a str,
    network: &'a str,
    address: Ipv4Addr,
}

impl Project {
    /// Gives the services their fixed addresses, and reserves those in the networks.
    pub(super) fn fix_addresses(
        &self,
        known: &DeclaredObjects,
        stack: &mut Stack,
        findings: &mut Findings,
    ) {
        let mut fixed_addresses = Vec::new();
        for (key, node) in self.root.get("services").into_iter().flat_map(entries) {
            fixed_addresses.extend(of_service(key, node, findings));
            check_ipv6_addresses(key, node, stack, findings);
        }
        let mut owners = BTreeMap::new();
        for fixed in &fixed_addresses {
            let Some(name) = known.networks.get(fixed.network) else {
                continue;
            };
            if let Some(StackNetwork::Own(network)) = stack.networks.get(fixed.network)
                && let Some(text) = misfit(fixed, network)
            {
                findings.error(fixed.at, &fixed.path, text);
            } else if let Some(owner) = owners.insert((name, fixed.address), fixed.service) {
                let text = format!(
                    "{owner} has the address {} too; choose another for one of them",
                    fixed.address
                );
                findings.error(fixed.at, &fixed.path, text);
            } else if let Some(service) = stack.services.get_mut(fixed.service) {
                let labels = &mut service.spec.labels;
                labels.insert(address_label(name), fixed.address.to_string());
                let text = "peers reach and see the service at this address, but its containers have other \
                            addresses; its program must listen at 0.0.0.0";
                findings.warning(fixed.at, &fixed.path, text);
            }
        }

        // Mistakes in these services count only once their profile is active.
        let mut ignored_findings = Findings::default();
        for (key, node) in &self.inactive {
            fixed_addresses.extend(of_service(key, node, &mut ignored_findings));
        }
        for (key, network) in &mut stack.networks {
            let StackNetwork::Own(network) = network else {
                continue;
            };
            let in_network = fixed_addresses.iter().filter(|fixed| fixed.network == key);
            reserve(network, in_network.map(|fixed| fixed.address));
        }
    }
}

/// Keeps the managers from choosing these addresses. Those outside of the network's subnet are left out.
pub(super) fn reserve(network: &mut NetworkSpec, addresses: impl Iterator<Item = Ipv4Addr>) {
    let Some(subnet) = network.subnet else {
        return;
    };
    let mut reserved: BTreeSet<Ipv4Addr> = addresses
        .filter(|address| subnet.has_host(*address))
        .collect();
    if reserved.is_empty() {
        return;
    }
    reserved.extend(network.reserved_addresses());
    let list: Vec<String> = reserved.iter().map(ToString::to_string).collect();
    network
        .labels
        .insert(RESERVED_ADDRESSES_LABEL.to_owned(), list.join(","));
}

/// Returns the entries of a mapping, and none for any other value.
fn entries(node: &Node) -> impl Iterator<Item = (&String, &Node)> {
    node.as_map().into_iter().flatten()
}

fn of_service<'a>(key: &'a str, node: &'a Node, findings: &mut Findings) -> Vec<FixedAddress<'a>> {
    let mut fixed_addresses = Vec::new();
    for (network, settings) in node.get("networks").into_iter().flat_map(entries) {
        let Some(value) = settings
            .get("ipv4_address")
            .filter(|value| !value.is_null())
        else {
            continue;
        };
        let path = format!("services.{key}.networks.{network}.ipv4_address");
        match parse::ipv4(value.as_text().unwrap_or_default()) {
            Ok(address) => fixed_addresses.push(FixedAddress {
                at: value.at,
                path,
                service: key,
                network,
                address,
            }),
            Err(error) => findings.error(value.at, &path, error.to_string()),
        }
    }
    fixed_addresses
}

/// Says why the network of the file cannot have the address.
fn misfit(fixed: &FixedAddress<'_>, network: &NetworkSpec) -> Option<String> {
    let address = fixed.address;
    let key = fixed.network;
    let Some(subnet) = network.subnet else {
        return Some(format!(
            "a fixed address needs a network with an IPv4 subnet; add one below networks.{key}.ipam.config"
        ));
    };
    if !subnet.has_host(address) {
        Some(format!(
            "{address} is not an address for a host in {subnet}, the subnet of network {key}; choose one that is"
        ))
    } else if network.gateway == Some(address) {
        Some(format!(
            "{address} is the gateway of network {key}; choose another address"
        ))
    } else {
        None
    }
}

/// Rejects an `ipv6_address` that a service refers to, unless an `ipv4_address` beside it offers another way.
fn check_ipv6_addresses(key: &str, node: &Node, stack: &Stack, findings: &mut Findings) {
    for (network, settings) in node.get("networks").into_iter().flat_map(entries) {
        let Some(value) = settings
            .get("ipv6_address")
            .filter(|value| !value.is_null())
        else {
            continue;
        };
        let path = format!("services.{key}.networks.{network}.ipv6_address");
        let address = value.as_text().and_then(|text| text.parse().ok());
        let client = address.and_then(|address| {
            let mut services = stack.services.iter();
            services.find(|(_, service)| refers_to(&service.spec, address))
        });
        match client {
            Some((client, _)) if settings.text_of("ipv4_address").is_none() => {
                let text = format!(
                    "networks have IPv4 addresses only, so {client} would reach nothing at this address; use an \
                     ipv4_address, or the name of the service"
                );
                findings.unsupported(value.at, &path, text);
            }
            Some(_) | None => {
                let text = "this has no effect: networks have IPv4 addresses only; use the name of the service";
                findings.warning(value.key, &path, text);
            }
        }
    }
}

/// Returns whether the address is among the DNS servers, extra hosts, variables or arguments of the service.
fn refers_to(spec: &ServiceSpec, address: Ipv6Addr) -> bool {
    let container = &spec.task.container;
    let hosts = container
        .hosts
        .iter()
        .filter_map(|entry| Some(entry.split_once(':')?.1));
    let values = container.env.iter().chain(&container.args);
    let mut words = values
        .flat_map(|value| value.split(|letter: char| !letter.is_ascii_hexdigit() && letter != ':'))
        .chain(hosts);
    container.dns.servers.contains(&address.into())
        || words.any(|word| word.parse::<Ipv6Addr>() == Ok(address))
}
