//! Bridges and gateway addresses that no node's table lists, as after a reboot of a host with Docker Engine.

use std::net::Ipv4Addr;

use muster_lab::{hosts::Hosts, require};
use muster_network::plumbing::remove_leftover_bridge;

use super::{
    cluster::{Cluster, at, bridge_of, gateway, network_id},
    container::{Container, run},
    node::{Node, block_inside},
    present,
};

fn ip(hosts: &Hosts, arguments: &str) -> String {
    run(&format!("-n {} {arguments}", hosts.namespace(0)))
}

fn add_bridge(hosts: &Hosts, name: &str, gateway: Ipv4Addr) {
    ip(hosts, &format!("link add {name} up type bridge"));
    ip(hosts, &format!("addr add {gateway}/16 dev {name}"));
}

fn bridges(hosts: &Hosts) -> Vec<String> {
    let listed = ip(hosts, "-br link show type bridge");
    let names = listed.lines().filter_map(|line| line.split(' ').next());
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}

fn cluster(hosts: &Hosts) -> Cluster {
    let mut cluster = Cluster::new([0, 1].map(|host| hosts.address(host).to_string()));
    cluster.network();
    cluster
}

#[muster_lab::test(gate)]
fn only_a_bridge_without_a_node_and_a_container_is_a_leftover() {
    require!(present());
    let hosts = Hosts::make(2);
    let with_node = 0;
    let with_container = 1;
    let leftover = 2;
    let missing = 3;
    Node::start(&hosts, 0, 0).follow(cluster(&hosts).view(0));
    for network in [with_container, leftover] {
        add_bridge(&hosts, &bridge_of(network), gateway(network, 0));
    }
    let _task = Container::start(&hosts, 0, with_container, 0, at(with_container, 0, 2));
    for network in [with_node, with_container, leftover, missing] {
        let remove = move || remove_leftover_bridge(network_id(network));
        block_inside(hosts.namespace(0), remove).expect("the kernel responds");
    }
    assert_eq!(bridges(&hosts), [with_node, with_container].map(bridge_of));
}

#[muster_lab::test(gate)]
fn a_former_gateway_address_does_not_keep_the_bridge() {
    require!(present());
    let hosts = Hosts::make(2);
    add_bridge(&hosts, &bridge_of(0), gateway(0, 7));
    let node = Node::start(&hosts, 0, 0);
    assert_eq!(node.apply(cluster(&hosts).view(0)).problems, []);
    assert_eq!(node.remove_all(), Ok(()));
    assert_eq!(bridges(&hosts), Vec::<String>::new());
}
