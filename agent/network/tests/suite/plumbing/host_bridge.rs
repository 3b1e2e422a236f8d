//! Default bridges and their containers.

use std::{net::Ipv4Addr, thread};

use muster_lab::{hosts::Hosts, require};
use muster_network::plumbing::{
    HostBridge, PublishedPort, host_bridge, publish, remove_host_bridge,
};
use muster_types::network::Subnet;

use super::{
    cluster::node_id,
    container::{Container, Port, run, serve},
    node::block_inside,
    present,
};

/// The default bridge of a node on a test host.
pub(crate) struct Lab {
    host: String,
    node: usize,
    pub(crate) bridge: HostBridge,
}

impl Lab {
    pub(crate) fn start(hosts: &Hosts, node: usize) -> Self {
        Self::start_on(hosts.namespace(0).to_owned(), node)
    }

    fn start_on(host: String, node: usize) -> Self {
        let bridge = settle(&host, node, None).expect("a bridge");
        let lab = Self { host, node, bridge };
        lab.publish(&[]).expect("rules");
        lab
    }

    pub(crate) fn publish(&self, ports: &[PublishedPort]) -> Result<(), String> {
        let node = node_id(self.node);
        let bridge = self.bridge.clone();
        let ports = ports.iter().copied().collect();
        block_inside(&self.host, move || async move {
            publish(node, &bridge, &ports).await
        })
    }

    /// Starts the container with this number, which begins at 2.
    pub(crate) fn container(&self, number: u32) -> Container {
        let HostBridge {
            name,
            address,
            subnet,
            mtu,
        } = &self.bridge;
        let port = Port {
            bridge: name,
            address: Ipv4Addr::from(u32::from(subnet.first()) + number),
            prefix: subnet.prefix(),
            gateway: *address,
            mtu: *mtu,
        };
        Container::attach(&self.host, &format!("n{}", self.node), port)
    }

    /// Makes what is missing, as an agent does every now and then.
    fn repair(&self) {
        let bridge = settle(&self.host, self.node, Some(self.bridge.subnet));
        assert_eq!(bridge.as_ref(), Ok(&self.bridge));
        self.publish(&[]).expect("rules");
    }

    pub(crate) fn remove(&self) {
        let node = node_id(self.node);
        block_inside(&self.host, move || remove_host_bridge(node)).expect("it goes");
    }
}

fn settle(host: &str, node: usize, known: Option<Subnet>) -> Result<HostBridge, String> {
    let node = node_id(node);
    block_inside(host, move || host_bridge(node, known))
}

/// Changes the first host's firewall.
pub(crate) fn iptables(hosts: &Hosts, program: &str, arguments: &str) {
    let mut command = hosts.command(0, program);
    let status = command.args(arguments.split(' ')).status();
    assert!(status.expect("it runs").success(), "{program} {arguments}");
}

/// Everything on the host that the module could leave behind.
fn traces(hosts: &Hosts) -> String {
    let commands = [
        ("ip", "-br link"),
        ("nft", "list tables"),
        ("iptables", "-S"),
        ("iptables-legacy", "-S"),
    ];
    let outputs = commands.map(|(program, arguments)| {
        let mut command = hosts.command(0, program);
        let output = command
            .args(arguments.split(' '))
            .output()
            .expect("it runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    });
    outputs.join("\n")
}

#[muster_lab::test(gate)]
fn containers_and_hosts_reach_each_other() {
    require!(present());
    let hosts = Hosts::make(2);
    let before = traces(&hosts);
    let lab = Lab::start(&hosts, 0);
    let [first, second] = [2, 3].map(|number| lab.container(number));
    let [host, outside] = [0, 1].map(|number| Container::host(&hosts, number));
    serve(hosts.namespace(1), outside.address);

    let response = host.request(first.address).expect("the host reaches it");
    assert_eq!(response.client, lab.bridge.address);
    let response = first.request(outside.address).expect("it reaches the host");
    assert_eq!(response.client, host.address, "with the host's address");
    let response = first.request(second.address).expect("they are neighbours");
    assert_eq!(response.client, first.address);

    let HostBridge { subnet, .. } = lab.bridge;
    let via = host.address;
    run(&format!(
        "-n {} route add {subnet} via {via}",
        hosts.namespace(1)
    ));
    assert!(outside.is_dropped(first.address), "no port is published");

    first.remove();
    second.remove();
    lab.remove();
    lab.remove();
    assert_eq!(traces(&hosts), before);
}

#[muster_lab::test(gate)]
fn nodes_that_start_at_once_have_separate_bridges() {
    require!(present());
    let hosts = Hosts::make(1);
    iptables(&hosts, "iptables", "-P FORWARD DROP");
    let before = traces(&hosts);
    // All nodes try the same subnets first.
    let start = |node: usize| {
        let host = hosts.namespace(0).to_owned();
        thread::spawn(move || Lab::start_on(host, node << 11))
    };
    let labs = [0, 1, 2, 3]
        .map(start)
        .map(|lab| lab.join().expect("it starts"));
    let [one, other] = [0, 1].map(|lab| &labs[lab].bridge);
    assert!(!one.subnet.overlaps(other.subnet), "{one:?} {other:?}");
    let tasks = [0, 1].map(|lab| labs[lab].container(2));
    assert!(tasks[0].is_dropped(tasks[1].address));
    assert!(tasks[1].is_dropped(tasks[0].address));

    labs[1].remove();
    labs[0].repair();
    assert!(Container::host(&hosts, 0).request(tasks[0].address).is_ok());
    tasks.into_iter().for_each(Container::remove);
    let leave = labs.map(|lab| thread::spawn(move || lab.remove()));
    for left in leave {
        left.join().expect("it leaves");
    }
    assert_eq!(traces(&hosts), before);
}

#[muster_lab::test(gate)]
fn damage_is_repaired_and_containers_return() {
    require!(present());
    let hosts = Hosts::make(2);
    let lab = Lab::start(&hosts, 0);
    let container = lab.container(2);
    lab.repair();
    let outside = Container::host(&hosts, 1);
    serve(hosts.namespace(1), outside.address);
    let seen_client = || {
        container
            .request(outside.address)
            .expect("a way out")
            .client
    };
    assert_eq!(seen_client(), hosts.address(0));

    let flush = hosts.command(0, "nft").args(["flush", "ruleset"]).status();
    assert!(flush.expect("nft runs").success());
    lab.repair();
    assert_eq!(seen_client(), hosts.address(0));

    run(&format!(
        "-n {} link del {}",
        hosts.namespace(0),
        lab.bridge.name
    ));
    lab.repair();
    assert_eq!(seen_client(), hosts.address(0));
}

#[muster_lab::test(gate)]
fn the_bridge_fits_the_routes_of_the_host() {
    require!(present());
    let hosts = Hosts::make(1);
    let host = hosts.namespace(0);
    run(&format!("-n {host} link set eth0 mtu 1400"));
    let bridge = settle(host, 0, None).expect("a bridge");
    assert_eq!(bridge.mtu, 1400);
    let route = format!("-n {host} route add {} dev eth0 metric 9", bridge.subnet);
    run(&route);
    let known = Some(bridge.subnet);
    assert_eq!(settle(host, 0, known).as_ref(), Ok(&bridge), "it is in use");
    run(&format!("-n {host} link del {}", bridge.name));
    let other = settle(host, 0, known).expect("a bridge");
    assert!(!other.subnet.overlaps(bridge.subnet), "{other:?}");

    run(&format!("-n {host} link del {}", bridge.name));
    run(&format!("-n {host} route add 10.0.0.0/8 dev eth0"));
    let other = settle(host, 0, known).expect("a bridge");
    assert_eq!(other.subnet.first().octets()[..2], [172, 16]);
    run(&format!("-n {host} link del {}", bridge.name));
    run(&format!("-n {host} route add 172.16.0.0/12 dev eth0"));
    let problem = settle(host, 0, known).expect_err("no address is free");
    assert!(
        problem.contains("10.192.0.0/12 and 172.16.0.0/16"),
        "{problem}"
    );
}

/// Docker Engine, for example, sets this policy.
#[muster_lab::test(gate)]
fn a_firewall_that_drops_forwarded_packets_lets_containers_pass() {
    require!(present());
    let hosts = Hosts::make(2);
    let outside = Container::host(&hosts, 1);
    serve(hosts.namespace(1), outside.address);
    let variants = ["iptables-nft", "iptables-legacy"];
    for program in variants {
        iptables(&hosts, program, "-P FORWARD DROP");
    }
    let before = traces(&hosts);
    let lab = Lab::start(&hosts, 0);
    let [container, neighbour] = [2, 3].map(|number| lab.container(number));
    container.request(outside.address).expect("a way out");
    container.request(neighbour.address).expect("a neighbour");
    iptables(&hosts, variants[0], "-I FORWARD -i muster+ -j DROP");
    assert!(container.is_dropped(outside.address), "the host's own rule");
    iptables(&hosts, variants[0], "-D FORWARD -i muster+ -j DROP");
    lab.remove();
    container.remove();
    neighbour.remove();
    assert_eq!(traces(&hosts), before);

    for rule in [
        "add table inet own",
        "add chain inet own forward { type filter hook forward priority 0; policy drop; }",
    ] {
        let status = hosts.command(0, "nft").arg(rule).status();
        assert!(status.expect("it runs").success());
    }
    let bridge = settle(hosts.namespace(0), 0, None).expect("a bridge");
    let lab = Lab { bridge, ..lab };
    let problem = lab.publish(&[]).expect_err("the containers are cut off");
    assert!(problem.contains("table \"inet own\""), "{problem}");
}
