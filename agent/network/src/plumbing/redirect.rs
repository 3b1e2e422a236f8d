//! Sends the name queries of a container that was started without Muster to the DNS server of its
//! network. The rules are in the container's own network namespace and disappear with it.
//!
//! Queries to Docker Engine's resolver are redirected too, because the engine may forward them from the host's
//! namespace, where no rule knows their sender. If that resolver has names of the container's other networks, the
//! rules let the DNS server query it: see [`crate::names::engine`].

use std::{fs, io, net::Ipv4Addr};

use super::{container, nft};
use crate::names::engine::{INTERCEPTED_PORTS, OTHER_PORTS, RELAY_PORT};

const TABLE: &str = "muster-names";
/// The address of the engine's resolver in each container.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameRedirect {
    /// The container's address in the network.
    pub address: Ipv4Addr,
    /// The network's DNS server.
    pub gateway: Ipv4Addr,
    /// `None` if the engine's resolver has no names of its own for this container.
    pub resolver: Option<ResolverPorts>,
}

/// The ports at which the engine's resolver listens. It chooses them at each start of the container or the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolverPorts {
    udp: u16,
    tcp: u16,
}

impl ResolverPorts {
    /// Returns `None` if no resolver listens in the container with this first process.
    #[must_use]
    pub fn find(process: i32) -> Option<Self> {
        let port = |protocol: &str| {
            listening_port(&fs::read_to_string(format!("/proc/{process}/net/{protocol}")).ok()?)
        };
        Some(Self {
            udp: port("udp")?,
            tcp: port("tcp")?,
        })
    }
}

/// Finds the socket at [`RESOLVER`] that has no peer, in a table of `/proc/net`.
fn listening_port(table: &str) -> Option<u16> {
    let own = format!("{:08X}:", u32::from_ne_bytes(RESOLVER.octets()));
    table.lines().find_map(|row| {
        let mut columns = row.split_whitespace().skip(1);
        let port = columns.next()?.strip_prefix(&own)?;
        let has_peer = columns.next()? != "00000000:0000";
        u16::from_str_radix(port, 16).ok().filter(|_| !has_peer)
    })
}

/// Redirects the queries of the container with this first process. Replaces an earlier redirection.
/// `None` removes it.
pub async fn redirect_names(process: i32, to: Option<NameRedirect>) -> io::Result<()> {
    container::enter(process, async move |_, snapshot| {
        // The rules come first, because they guard what the parameter opens.
        nft::run(&rules(to)).await?;
        to.map_or(Ok(()), |to| {
            container::enable(
                container::interface(&snapshot, to.address)?,
                "route_localnet",
            )
        })
    })
    .await
}

fn rules(to: Option<NameRedirect>) -> String {
    const DNS: &str = "meta l4proto { tcp, udp } th dport 53";
    let remove = format!("add table ip {TABLE}\ndelete table ip {TABLE}\n");
    let Some(NameRedirect {
        address,
        gateway,
        resolver,
    }) = to
    else {
        return remove;
    };
    let masquerade = |ports: std::ops::RangeInclusive<u16>| {
        let (first, last) = ports.into_inner();
        format!("ip daddr {gateway} {DNS} masquerade to :{first}-{last}")
    };
    let mut relay = String::new();
    let mut intercepted = String::new();
    if let Some(ResolverPorts { udp, tcp }) = resolver {
        for (protocol, port) in [("udp", udp), ("tcp", tcp)] {
            relay += &format!(
                "ip saddr {gateway} ip daddr {address} {protocol} dport {RELAY_PORT} dnat to {RESOLVER}:{port}\n"
            );
        }
        intercepted = format!(
            "ct original ip daddr {RESOLVER} {}",
            masquerade(INTERCEPTED_PORTS)
        );
    }
    // The DNS server knows the container by its address in the network.
    let others = masquerade(OTHER_PORTS);
    format!(
        "{remove}table ip {TABLE} {{
  chain guard {{
    type filter hook prerouting priority raw;
    iif != lo ip daddr 127.0.0.0/8 drop
    iif != lo ip saddr 127.0.0.0/8 drop
  }}
  chain prerouting {{
    type nat hook prerouting priority -110;
    {relay}
  }}
  chain output {{
    type nat hook output priority -110;
    ip daddr != 127.0.0.0/8 {DNS} dnat to {gateway}
    ip daddr {RESOLVER} {DNS} dnat to {gateway}
  }}
  chain postrouting {{
    type nat hook postrouting priority 90;
    {intercepted}
    {others}
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resolver_is_the_socket_without_a_peer() {
        let own = format!("{:08X}", u32::from_ne_bytes(RESOLVER.octets()));
        let table = format!(
            "  sl  local_address rem_address   st
               0: 00000000:0035 00000000:0000 0A
               1: {own}:8001 0100007F:A000 01
               2: {own}:9C41 00000000:0000 0A"
        );
        assert_eq!(listening_port(&table), Some(40_001));
        assert_eq!(listening_port("  sl  local_address"), None);
    }
}
