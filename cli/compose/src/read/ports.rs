//! Published ports of a service.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use muster_types::{
    endpoint::{PortConfig, Protocol, PublishMode},
    parse,
};

use super::{fields::FieldReader, keys};
use crate::{Dialect, canonical, finding::Findings, stack::Stack, yaml::Node};

pub(super) fn all(
    service: &FieldReader<'_>,
    dialect: Dialect,
    findings: &mut Findings,
) -> Vec<PortConfig> {
    let path = service.path("ports");
    let nodes = service.list("ports", findings);
    let mut ports: Vec<_> = nodes
        .iter()
        .filter_map(|node| one(node, &path, findings))
        .collect();
    // `[::]` includes the same port at `0.0.0.0`.
    let key = |port: &PortConfig| (port.protocol, port.published, port.target);
    let everywhere: std::collections::BTreeSet<_> = ports
        .iter()
        .filter(|port| port.host_ip.is_none())
        .map(key)
        .collect();
    ports.retain(|port| {
        !port.host_ip.is_some_and(|ip| ip.is_unspecified()) || !everywhere.contains(&key(port))
    });
    if dialect == Dialect::Compose {
        close_host_ports_to_ipv6(service, &mut ports, findings);
    }
    ports
}

/// Opens the ports in host mode on IPv4 only. Docker Engine would relay their IPv6 clients from the gateway of the
/// task's network, and many programs trust the addresses of their own network.
fn close_host_ports_to_ipv6(
    service: &FieldReader<'_>,
    ports: &mut [PortConfig],
    findings: &mut Findings,
) {
    for port in ports
        .iter_mut()
        .filter(|port| port.mode == PublishMode::Host)
    {
        match port.host_ip.map(|ip| ip.to_canonical()) {
            None => port.host_ip = Some(Ipv4Addr::UNSPECIFIED.into()),
            Some(IpAddr::V6(ip)) if !ip.is_loopback() => {
                let at = service.get("ports").map_or(service.at, |node| node.key);
                let text = format!(
                    "a port in host mode cannot be open at {ip}, because its clients would appear as members of the \
                     service's network; remove mode: host"
                );
                findings.unsupported(at, &service.path("ports"), text);
            }
            Some(IpAddr::V4(_) | IpAddr::V6(_)) => {}
        }
    }
}

fn one(node: &Node, path: &str, findings: &mut Findings) -> Option<PortConfig> {
    let fields = FieldReader::open(node, path.to_owned(), keys::PORT, findings)?;
    let target = fields.parse("target", |text| parse::whole(text, 1..=u16::MAX), findings);
    if fields.get("target").is_none() {
        findings.error(
            node.at,
            path,
            "target is missing; name the port in the container",
        );
    }
    let protocol = match fields.text("protocol", findings) {
        Some("sctp") => {
            let text =
                "muster publishes ports with tcp and udp only; reach the service through a network";
            findings.error(node.at, path, text);
            return None;
        }
        Some(_) => fields.parse("protocol", parse::protocol, findings)?,
        None => Protocol::Tcp,
    };
    let mode = match fields.get("mode") {
        Some(_) => fields.parse("mode", parse::publish_mode, findings)?,
        None => PublishMode::Ingress,
    };
    let host_ip = fields
        .parse("host_ip", parse::ip, findings)
        .filter(|ip| !ip.is_unspecified() || ip.is_ipv4());
    Some(PortConfig {
        protocol,
        target: target?,
        published: published(&fields, findings)?,
        mode,
        host_ip,
    })
}

/// Returns zero for any free port.
fn published(fields: &FieldReader<'_>, findings: &mut Findings) -> Option<u16> {
    let Some(text) = fields
        .text("published", findings)
        .filter(|text| !text.is_empty())
    else {
        return Some(0);
    };
    let at = fields.get("published")?.at;
    match canonical::range(text) {
        Ok(range) => {
            if range.len() > 1 {
                let text = format!(
                    "the first port of the range is used, which is {}",
                    range.start()
                );
                findings.warning(at, &fields.path("published"), text);
            }
            Some(*range.start())
        }
        Err(wrong) => {
            findings.error(
                at,
                &fields.path("published"),
                format!("{wrong}; write it like 8080"),
            );
            None
        }
    }
}

/// Reports ports that two services publish.
pub(super) fn conflicts(stack: &Stack, findings: &mut Findings) {
    let mut taken: BTreeMap<(Protocol, u16), (&str, PublishMode)> = BTreeMap::new();
    for (name, service) in &stack.services {
        for port in service
            .spec
            .endpoint
            .ports
            .iter()
            .filter(|port| port.published != 0)
        {
            let key = (port.protocol, port.published);
            let Some((other, mode)) = taken.insert(key, (name, port.mode)) else {
                continue;
            };
            // Ports in host mode can be on different nodes.
            let is_ingress = [mode, port.mode].contains(&PublishMode::Ingress);
            if other != name && is_ingress {
                let text = format!(
                    "port {}/{} is published by {other}, too; choose another port for one of them",
                    port.published, port.protocol
                );
                findings.error(service.at, &format!("services.{name}.ports"), text);
            }
        }
    }
}
