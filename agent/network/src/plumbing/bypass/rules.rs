//! Packet rules of the bypass, as text for `nft -f -`. Pure functions.
//!
//! 1. A table of the family `ip` marks a TCP connection within one network when it carries a large
//!    packet, unless this host translates its addresses or ports.
//! 2. When a packet of a marked connection leaves the bridge, every firewall has accepted it. A table
//!    of the family `netdev` then notes the port of the bridge for one second.
//! 3. During that second, the same table sends packets with the same addresses and ports straight
//!    there. Then a packet takes the usual way again, which keeps the connection table and the
//!    firewalls informed.
//!
//! The first and last packets of a connection always take the usual way, because draining counts
//! connections. Each network has a map of its own, so no packet gets into another network.
//!
//! The kernel's flow tables do the same job, but small kernels are built without them.

use std::slice;

use muster_types::id::NodeId;

pub(super) const FAMILIES: [&str; 2] = ["ip", "netdev"];
pub(super) const TABLE_PREFIX: &str = "muster-bypass-";

/// Mark of the connections and of their packets. No other program should use it.
const MARK: u32 = 0x4d03;
/// Mark of such a connection whose last packet was a reset. The connection table cannot check the
/// reset, and calls the connection established for five more minutes.
pub(crate) const RESET_MARK: u32 = 0x4d04;
/// The largest MTU of a network. Only a sender with many bytes to send makes larger packets, which
/// the kernel splits later.
const LARGE_BYTES: u32 = 9_000;
/// The kernel takes at most 255 interfaces for one chain.
const CHAIN_PORTS: usize = 250;
/// Maximum number of directions of connections in one network. Others take the usual way.
const FLOWS_MAX: usize = 65_536;

const FLOW: &str = "ip saddr . tcp sport . ip daddr . tcp dport";
const REVERSED: &str = "ip daddr . tcp dport . ip saddr . tcp sport";
const CONTROL_FLAGS: &str = "tcp flags & (syn | fin | rst)";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bridge {
    pub(super) name: String,
    pub(super) mac: Vec<u8>,
    pub(super) tunnel: Port,
    pub(super) containers: Vec<Port>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Port {
    /// An interface that was made again has another index, and needs its rules again.
    pub(super) index: u32,
    pub(super) name: String,
}

pub(super) fn table(node: NodeId) -> String {
    crate::plumbing::rules::table(node).replacen("muster-", TABLE_PREFIX, 1)
}

pub(super) fn removal(family: &str, table: &str) -> String {
    format!("add table {family} {table}\ndelete table {family} {table}\n")
}

/// Returns the text that replaces both tables.
pub(super) fn whole(table: &str, bridges: &[Bridge]) -> String {
    let removals = FAMILIES.map(|family| removal(family, table)).concat();
    let marking = marking(bridges);
    let forwarding: String = bridges.iter().map(forwarding).collect();
    format!("{removals}table ip {table} {{\n{marking}}}\ntable netdev {table} {{\n{forwarding}}}\n")
}

fn marking(bridges: &[Bridge]) -> String {
    let pairs = bridges.iter().map(|b| format!("{0:?} . {0:?}", b.name));
    let pairs = pairs.collect::<Vec<_>>().join(", ");
    format!(
        "  chain marked {{
    tcp flags & rst != 0 ct mark set {RESET_MARK:#x} accept
    {CONTROL_FLAGS} != 0 ct mark set 0 accept
    ct mark set {MARK:#x}
    meta mark 0 meta mark set {MARK:#x}
  }}
  chain forward {{
    type filter hook forward priority filter + 10;
    meta length > {LARGE_BYTES} ct mark 0 ct status & (snat | dnat) == 0 ct state established \
meta l4proto tcp iifname . oifname {{ {pairs} }} ct mark set {MARK:#x}
    ct mark {MARK:#x} goto marked
    ct mark {RESET_MARK:#x} goto marked
  }}
"
    )
}

fn forwarding(bridge: &Bridge) -> String {
    let name = &bridge.name;
    let mut text = format!(
        "  map {name} {{
    type ipv4_addr . inet_service . ipv4_addr . inet_service : iface_index
    flags dynamic, timeout; timeout 1s; size {FLOWS_MAX};
  }}
"
    );
    // Small packets from other hosts can carry a checksum from the network card, which `fwd` does not
    // adjust. GRO prepares large ones for `fwd`, unless they have IP options.
    let from_tunnel = format!("meta length > {LARGE_BYTES} ip hdrlength 5");
    let tunnel = slice::from_ref(&bridge.tunnel);
    text.push_str(&chains(bridge, "tunnel", tunnel, &from_tunnel));
    // The host puts fragments together, so it must get all of them.
    let is_whole = "ip frag-off & 0x3fff == 0";
    for (number, ports) in bridge.containers.chunks(CHAIN_PORTS).enumerate() {
        text.push_str(&chains(bridge, &number.to_string(), ports, is_whole));
    }
    text
}

/// Returns the chains for packets that come from these ports and that leave through them. Only packets
/// that meet the condition take the bypass.
fn chains(bridge: &Bridge, group: &str, ports: &[Port], condition: &str) -> String {
    let name = &bridge.name;
    let ports: Vec<String> = ports
        .iter()
        .map(|port| format!("{:?}", port.name))
        .collect();
    let ports = ports.join(", ");
    // Frames from the bridge's own Ethernet address were routed. The bypass would not change their
    // Ethernet addresses.
    let own: Vec<String> = bridge
        .mac
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let own = own.join(":");
    format!(
        "  chain {name}-from-{group} {{
    type filter hook ingress devices = {{ {ports} }} priority filter;
    {condition} {CONTROL_FLAGS} == 0 fwd to {FLOW} map @{name}
    {CONTROL_FLAGS} != 0 delete @{name} {{ {FLOW} : iif }} delete @{name} {{ {REVERSED} : iif }}
  }}
  chain {name}-to-{group} {{
    type filter hook egress devices = {{ {ports} }} priority filter;
    meta mark {MARK:#x} meta mark set 0 ether saddr != {own} add @{name} {{ {FLOW} : oif }}
  }}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bridge(name: &str, containers: u32) -> Bridge {
        let port = |index| Port {
            index,
            name: format!("{name}-{index}"),
        };
        Bridge {
            name: name.to_owned(),
            mac: vec![2, 0x42, 10, 1, 255, 1],
            tunnel: port(0),
            containers: (1..=containers).map(port).collect(),
        }
    }

    #[test]
    fn both_tables() {
        let bridges = [bridge("mu-a", 1), bridge("mu-b", 2)];
        let text = whole(&table(NodeId::from_bits(1)), &bridges);
        expect_test::expect_file!["rules.nft"].assert_eq(&text);
    }

    #[test]
    fn many_ports_get_several_chains() {
        let text = forwarding(&bridge("mu-a", 600));
        let hooks = text.lines().filter(|line| line.contains("hook ingress"));
        let ports: Vec<usize> = hooks.map(|line| line.split(',').count()).collect();
        assert_eq!(ports, [1, 250, 250, 100]);
    }
}
