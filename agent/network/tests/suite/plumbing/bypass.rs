//! Large transfers in an unencrypted network bypass the packet rules of the hosts.

use std::{net::Ipv4Addr, process::Command};

use muster_chaos::hosts::Hosts;
use muster_network::vxlan;

use super::{
    cluster::{Cluster, at, bridge_of, gateway, network_id},
    container::{Connection, Container, run},
    node::Node,
    present,
};

const BYTES: usize = 32 << 20;

/// Returns `None` and prints the reason if the kernel cannot have the bypass. Muster works without it.
fn supported() -> Option<()> {
    present("the bypass")?;
    let rules =
        "table netdev t { chain c { type filter hook egress device lo priority 0; fwd to lo; }; }";
    let check = Command::new("unshare")
        .args(["--net", "nft", "--check", rules])
        .output();
    let is_supported = check.expect("unshare runs").status.success();
    if !is_supported {
        eprintln!("skipped the bypass: the kernel lacks the hook egress or fwd");
    }
    is_supported.then_some(())
}

/// A client on the first host, and a service with one task on the second.
struct Pair {
    client: Container,
    server: Container,
    service: Ipv4Addr,
    nodes: [Node; 2],
    cluster: Cluster,
    hosts: Hosts,
}

impl Pair {
    fn new() -> Self {
        let hosts = Hosts::make(2);
        let mut cluster = Cluster::new([0, 1].map(|host| hosts.address(host).to_string()));
        let (client, server) = (at(0, 0, 2), at(0, 1, 2));
        cluster.network();
        cluster.service(0, &[(0, client)]);
        let service = cluster.service(0, &[(1, server)]);
        let nodes = [0, 1].map(|node| Node::start(&hosts, node, node));
        for (number, node) in nodes.iter().enumerate() {
            node.follow(cluster.view(number));
        }
        let pair = Self {
            client: Container::start(&hosts, 0, 0, 0, client),
            server: Container::start(&hosts, 1, 0, 1, server),
            service,
            nodes,
            cluster,
            hosts,
        };
        pair.apply();
        pair
    }

    fn apply(&self) {
        for (number, node) in self.nodes.iter().enumerate() {
            node.follow(self.cluster.view(number));
        }
    }

    fn nft(&self, host: usize, command: &str) -> String {
        let output = self.hosts.command(host, "nft").arg(command).output();
        let output = output.expect("nft runs");
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Makes a large transfer. Returns for each host whether most of it bypassed a firewall there.
    fn bypasses(&self, connection: &mut Connection) -> [bool; 2] {
        let firewall =
            "table ip count { chain firewall { type filter hook forward priority 0; counter; }; }";
        for host in [0, 1] {
            self.nft(host, firewall);
        }
        let answer = connection.send(BYTES).expect("the server gets all of it");
        assert_eq!(answer.client, self.client.address);
        [0, 1].map(|host| {
            let listing = self.nft(host, "list table ip count");
            self.nft(host, "delete table ip count");
            let mut words = listing.split_whitespace().skip_while(|w| *w != "bytes");
            let bytes: usize = words.nth(1).expect("a counter").parse().expect("a number");
            bytes < BYTES / 2
        })
    }

    fn connect(&self, to: Ipv4Addr) -> Connection {
        self.client.connect(to).expect("the server is there")
    }
}

#[test]
fn a_large_transfer_bypasses_the_rules_and_still_counts_for_draining() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let server = pair.server.address;
    // The client's host translates the virtual address, so it needs each packet.
    for (to, expected) in [(server, [true, true]), (pair.service, [false, true])] {
        let mut connection = pair.connect(to);
        assert_eq!(pair.bypasses(&mut connection), expected, "to {to}");
        assert_eq!(pair.nodes[1].connections_to(server), 1);
        connection.close().expect("the server closes too");
        assert_eq!(pair.nodes[1].connections_to(server), 0);
    }
}

#[test]
fn a_reset_ends_a_connection_after_any_number_of_bytes() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let server = pair.server.address;
    // After 2 GiB, sequence numbers seem to be in the past.
    for lines in [1, 72] {
        let mut connection = pair.connect(server);
        for _ in 0..lines {
            connection.send(BYTES).expect("the server gets all of it");
        }
        connection.abort().expect("a socket");
        pair.nodes[1].wait_for_no_connection_to(server);
    }
}

/// A bridge that has forgotten a container sends its packets to all ports.
#[test]
fn a_bridge_remembers_silent_containers() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let host = pair.hosts.namespace(1);
    let shown = run(&format!("-n {host} -d link show {}", bridge_of(0)));
    let mut words = shown.split_whitespace().skip_while(|w| *w != "ageing_time");
    let hundredths: u64 = words.nth(1).expect("a time").parse().expect("a number");
    assert!(hundredths > 300 * 24 * 3600 * 100, "{shown}");
}

#[test]
fn a_connection_through_the_gateway_takes_the_usual_way() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let (client, server) = (&pair.client.namespace, pair.server.address);
    // The gateway would otherwise tell the client the direct way.
    let ignore = "echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects";
    let set = pair.hosts.command(0, "sh").args(["-c", ignore]).output();
    assert!(set.is_ok_and(|output| output.status.success()));
    run(&format!(
        "-n {client} route add {server} via {}",
        gateway(0, 0)
    ));
    assert_eq!(pair.bypasses(&mut pair.connect(server)), [false, true]);
}

#[test]
fn the_bypass_returns_after_its_removal_and_ends_with_the_node() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let server = pair.server.address;
    pair.nft(0, "delete table netdev muster-bypass-00000001");
    assert_eq!(pair.bypasses(&mut pair.connect(server)), [false, true]);
    pair.apply();
    assert_eq!(pair.bypasses(&mut pair.connect(server)), [true, true]);

    let settings = || {
        let files = ["be_liberal", "ignore_invalid_rst"]
            .map(|name| format!("/proc/sys/net/netfilter/nf_conntrack_tcp_{name}"));
        pair.hosts
            .command(0, "cat")
            .args(files)
            .output()
            .expect("cat runs")
            .stdout
    };
    assert_eq!(settings(), b"1\n1\n");
    run(&format!("-n {} link del eth0", pair.client.namespace));
    let successor = Node::start(&pair.hosts, 0, 0);
    assert_eq!(successor.remove_all(), Ok(()));
    assert_eq!(pair.nft(0, "list tables"), "");
    assert_eq!(settings(), b"0\n0\n");
}

/// Newer kernels would drop the large packets.
#[test]
fn a_tunnel_without_receive_offload_has_no_bypass() {
    let Some(()) = supported() else {
        return;
    };
    let pair = Pair::new();
    let mut ethtool = pair.hosts.command(1, "ethtool");
    let set = ethtool
        .args(["-K", &vxlan(network_id(0)), "gro", "off"])
        .status();
    assert!(set.expect("ethtool is installed").success());
    pair.apply();
    assert_eq!(
        pair.bypasses(&mut pair.connect(pair.server.address)),
        [true, false]
    );
}
