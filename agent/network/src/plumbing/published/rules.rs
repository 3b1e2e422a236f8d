//! The nftables script of a node's table for the default bridge and published ports. Pure functions.

use std::{collections::BTreeSet, fmt::Write};

use muster_types::endpoint::Protocol;

use super::PublishedPort;
use crate::plumbing::host_bridge::HostBridge;

/// Returns the script of the table. Only addresses, numbers and names of interfaces get into it.
pub(super) fn text(
    table: &str,
    bridge: &HostBridge,
    ports: &BTreeSet<PublishedPort>,
    docker: &BTreeSet<&str>,
) -> String {
    let HostBridge { name, subnet, .. } = bridge;
    // The first rule that matches counts.
    let published = ports.iter().filter_map(rule);
    let published: String = published.map(|rule| format!("    {rule}\n")).collect();
    let mut others = String::new();
    for other in docker {
        // Writing to a string cannot fail.
        let _ = writeln!(others, "    iifname {name:?} oifname {other:?} drop");
        let _ = writeln!(others, "    iifname \"mu-*\" oifname {other:?} drop");
    }
    // The DNS server of a cluster network has port 53 of the bridge's own address.
    format!(
        r#"table ip {table} {{
  chain published {{
{published}  }}
  chain loopback {{
    type filter hook prerouting priority raw;
    iifname != "lo" ip saddr 127.0.0.0/8 drop
    iifname "mu-*" ip daddr 127.0.0.11 meta l4proto {{ tcp, udp }} th dport 53 accept
    iifname != "lo" ip daddr 127.0.0.0/8 drop
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat - 5;
    iifname "mu-*" meta l4proto {{ tcp, udp }} th dport 53 fib daddr . iif type local return
    fib daddr type local goto published
  }}
  chain output {{
    type nat hook output priority -105;
    fib daddr type local goto published
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat - 5;
    ct status dnat ip saddr 127.0.0.0/8 masquerade
    ct status dnat ip saddr {subnet} ip daddr {subnet} masquerade
    ip saddr {subnet} oifname != {name:?} masquerade
  }}
  chain forward {{
    type filter hook forward priority filter - 5;
    ct state established,related accept
    ct status dnat accept
    iifname {name:?} oifname {name:?} accept
    iifname "mu-*" oifname "mu-*" accept
    oifname {name:?} drop
    oifname "mu-*" drop
    iifname {name:?} oifname "muster-*" drop
{others}  }}
}}
"#
    )
}

/// Returns the rule that leads to the port's container, or `None` for a port of an IPv6 address.
pub(super) fn rule(port: &PublishedPort) -> Option<String> {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    let on = port.host_address().ok()?;
    let on = on.map_or_else(String::new, |address| format!("ip daddr {address} "));
    let PublishedPort {
        published,
        address,
        target,
        ..
    } = port;
    let to = format!("{address}:{target}");
    Some(format!("{on}{protocol} dport {published} dnat to {to}"))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use expect_test::expect_file;

    use super::*;

    #[test]
    fn whole_table() {
        let port = |host_ip: Option<&str>, published, protocol| PublishedPort {
            host_ip: host_ip.map(|address| address.parse().expect("an address")),
            published,
            protocol,
            address: Ipv4Addr::new(10, 192, 0, 2),
            target: 80,
        };
        let ports = [
            port(None, 8080, Protocol::Tcp),
            port(Some("0.0.0.0"), 8081, Protocol::Tcp),
            port(Some("192.0.2.1"), 8080, Protocol::Tcp),
            port(Some("::ffff:127.0.0.1"), 53, Protocol::Udp),
            port(Some("::1"), 54, Protocol::Udp),
        ];
        let bridge = HostBridge {
            name: "muster-00000001".to_owned(),
            address: Ipv4Addr::new(10, 192, 0, 1),
            subnet: "10.192.0.0/22".parse().expect("a subnet"),
            mtu: 1500,
        };
        let text = text(
            "muster-host-00000001",
            &bridge,
            &BTreeSet::from(ports),
            &BTreeSet::from(["docker0"]),
        );
        expect_file!["rules.nft"].assert_eq(&text);
    }
}
