//! Published ports: `[IP:][HOST:]PORT[/PROTOCOL]`, with ranges.

use std::{net::IpAddr, ops::RangeInclusive};

use crate::{
    finding::{Findings, Location},
    yaml::{Map, Node, Value},
};

/// Maximum number of ports in one range. A service can publish as many.
const RANGE_MAX: usize = 1024;

/// A port of a short form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortPort {
    pub host_ip: Option<IpAddr>,
    /// `None` stands for any free port.
    pub published: Option<u16>,
    pub target: u16,
    pub protocol: String,
}

pub(super) fn all(service: &mut Map, path: &str, findings: &mut Findings) {
    let Some(Value::List(list)) = service.get_mut("ports").map(|node| &mut node.value) else {
        return;
    };
    let mut ports = Vec::with_capacity(list.len());
    for item in std::mem::take(list) {
        let Some(text) = item.as_text() else {
            ports.push(defaults(item));
            continue;
        };
        match port(text) {
            Ok(parsed_ports) => ports.extend(parsed_ports.iter().map(|port| long(port, item.at))),
            Err(wrong) => findings.error(item.at, &format!("{path}.ports"), wrong),
        }
    }
    *list = ports;
}

/// Adds the defaults of the long form so that ports can be compared.
fn defaults(mut item: Node) -> Node {
    let at = item.at;
    if let Some(map) = item.as_map_mut() {
        for (key, value) in [("mode", "ingress"), ("protocol", "tcp")] {
            map.entry(key.to_owned())
                .or_insert_with(|| Node::text(at, value));
        }
    }
    item
}

fn long(port: &ShortPort, at: Location) -> Node {
    let number = |port: u16| Node::plain(at, port.to_string());
    let mut map = Node::map(
        at,
        [
            ("mode", Node::text(at, "ingress")),
            ("protocol", Node::text(at, port.protocol.as_str())),
            ("target", number(port.target)),
        ],
    );
    if let Some(map) = map.as_map_mut() {
        map.extend(
            port.published
                .map(|port| ("published".to_owned(), number(port))),
        );
        map.extend(
            port.host_ip
                .map(|ip| ("host_ip".to_owned(), Node::text(at, ip.to_string()))),
        );
    }
    map
}

/// Parses a short form. A range of published ports for a single target publishes all of them, as in
/// Swarm.
pub fn port(text: &str) -> Result<Vec<ShortPort>, String> {
    let reject = |wrong: &str| {
        let shown = muster_types::parse::QuotedInput(text);
        format!(
            "the port {shown} cannot be read: {wrong}; write it like 8080:80, 80 or 8000-8002:80-82/udp"
        )
    };
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(reject("its protocol is not tcp, udp or sctp"));
    }
    let (before, target) = match ports.rsplit_once(':') {
        Some((before, target)) => (Some(before), target),
        None => (None, ports),
    };
    let (ip, published) = match before.map(|before| before.rsplit_once(':').unwrap_or(("", before)))
    {
        // An address without a port, like `127.0.0.1::80`, also gets here.
        Some((ip, published)) => (ip, published),
        None => ("", ""),
    };
    let ip = match ip.trim_start_matches('[').trim_end_matches(']') {
        "" => None,
        ip => Some(
            ip.parse()
                .map_err(|_| reject("the part before the ports is not an IP address"))?,
        ),
    };
    let range = |part: &str| range(part).map_err(reject);
    let targets = range(target)?;
    if *targets.start() == 0 {
        return Err(reject("the port in the container is zero"));
    }
    let port = |published, target| ShortPort {
        host_ip: ip,
        published,
        target,
        protocol: protocol.clone(),
    };
    if published.is_empty() {
        return Ok(targets.map(|target| port(None, target)).collect());
    }
    let published = range(published)?;
    let is_single = targets.len() == 1;
    if !is_single && published.len() != targets.len() {
        return Err(reject("its two ranges differ in length"));
    }
    let targets = targets.clone().chain(std::iter::repeat(*targets.start()));
    Ok(published
        .zip(targets)
        .map(|(published, target)| port(Some(published), target))
        .collect())
}

/// Parses a port, or a range like `8000-8002`.
pub fn range(part: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let number = |text: &str| {
        if text.bytes().all(|b| b.is_ascii_digit()) {
            text.parse::<u16>()
                .map_err(|_| "a port is a number up to 65535")
        } else {
            Err("a port is a number up to 65535")
        }
    };
    let (first, last) = part.split_once('-').unwrap_or((part, part));
    let range = number(first)?..=number(last)?;
    match range.len() {
        0 => Err("a range ends before it starts"),
        1..=RANGE_MAX => Ok(range),
        _ => Err("a service has at most 1024 ports, and needs none with network_mode: host"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(text: &str) -> String {
        let ports = port(text).unwrap_or_else(|error| panic!("{error}"));
        let each = ports.iter().map(|port| {
            let ip = port.host_ip.map(|ip| format!("{ip} ")).unwrap_or_default();
            let published = port
                .published
                .map_or("any".to_owned(), |port| port.to_string());
            format!("{ip}{published}>{}/{}", port.target, port.protocol)
        });
        each.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn accepted() {
        for (text, expected) in [
            ("80", "any>80/tcp"),
            ("8080:80/UDP", "8080>80/udp"),
            ("3000-3001", "any>3000/tcp any>3001/tcp"),
            ("8000-8001:80-81", "8000>80/tcp 8001>81/tcp"),
            ("8000-8002:80", "8000>80/tcp 8001>80/tcp 8002>80/tcp"),
            ("127.0.0.1:8080:80", "127.0.0.1 8080>80/tcp"),
            ("127.0.0.1::80", "127.0.0.1 any>80/tcp"),
            ("[::1]:8080:80", "::1 8080>80/tcp"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn rejected() {
        for text in [
            "",
            "x",
            "0",
            "80:",
            "80:0",
            "70000",
            "1-5000",
            "5-4",
            "1-3:1-2",
            "80/http",
            "host:80:80",
            "-1",
        ] {
            assert!(port(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[0-9:.\\-/\\[\\]tcpé]{0,20}") {
            let _ = port(&text);
        }
    }
}
