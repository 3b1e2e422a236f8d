//! Several nodes on one host.

use std::{net::Ipv4Addr, thread};

use muster_lab::{hosts::Hosts, require};
use muster_network::tap;

use super::{
    cluster::{Cluster, at, bridge_of, gateway, network_id, node_id},
    container::{Container, run},
    node::Node,
    present,
};

#[muster_lab::test(gate)]
fn nodes_on_one_host_share_the_bridge() {
    require!(present());
    // The third node is on the other host.
    let hosts = Hosts::make(2);
    let far = hosts.address(1).to_string();
    let mut cluster = Cluster::new(["127.0.0.1".to_owned(), "127.0.0.2".to_owned()]);
    cluster.hosts.push(far);
    cluster.network();
    let addresses: [Ipv4Addr; 2] = [at(0, 0, 2), at(0, 1, 2)];
    let service = cluster.service(0, &[(0, addresses[0]), (1, addresses[1])]);
    let nodes = [0, 1].map(|node| Node::start(&hosts, 0, node));
    let apply = |cluster: &Cluster| {
        for _ in 0..2 {
            for (number, node) in nodes.iter().enumerate() {
                node.follow(cluster.view(number));
            }
        }
    };
    // Nothing orders the first calls. The bridge's Ethernet address may need a second one.
    thread::scope(|scope| {
        for (number, node) in nodes.iter().enumerate() {
            let view = cluster.view(number);
            scope.spawn(move || assert_eq!(node.apply(view).problems, []));
        }
    });
    for (number, node) in nodes.iter().enumerate() {
        assert_eq!(node.apply(cluster.view(number)).problems, []);
    }
    apply(&cluster);
    let tasks = [0, 1].map(|n| Container::start(&hosts, 0, 0, n, addresses[n]));
    apply(&cluster);
    for task in &tasks {
        for server in addresses {
            task.connect_until(service, server);
        }
    }

    // The rules of a node that has stopped do not concern the tasks of others.
    let mut later = cluster.clone();
    later.services[0].tasks[1].is_ready = false;
    nodes[0].follow(later.view(0));
    for _ in 0..16 {
        let response = tasks[0].request(service).expect("it responds");
        assert_eq!(response.server, addresses[0]);
    }

    // The bridge has the Ethernet address of one of the nodes, and must get the other's.
    let [first, second] = tasks;
    first.remove();
    assert_eq!(nodes[0].remove_all(), Ok(()));
    assert!(second.request(at(0, 1, 2)).is_ok());
    let shown = run(&format!(
        "-n {} addr show {}",
        hosts.namespace(0),
        bridge_of(0)
    ));
    assert!(!shown.contains(&gateway(0, 0).to_string()), "{shown}");
    assert!(shown.contains(&gateway(0, 1).to_string()), "{shown}");
    cluster.networks[0].nodes.remove(0);
    cluster.services[0].tasks.remove(0);
    nodes[1].follow(cluster.view(1));
    assert_eq!(
        second.request(service).expect("it responds").server,
        addresses[1]
    );

    second.remove();
    assert_eq!(nodes[1].remove_all(), Ok(()));
    let links = run(&format!("-n {} link", hosts.namespace(0)));
    assert!(!links.contains("mu-") && !links.contains("mx-"), "{links}");
}

/// Cables without another end take the place of the encrypted tunnels.
#[muster_lab::test(gate)]
fn nodes_on_one_host_use_each_others_tunnels() {
    require!(present());
    let hosts = Hosts::make(2);
    let host = hosts.namespace(0);
    let mut cluster = Cluster::new(["127.0.0.1", "127.0.0.2"].map(str::to_owned));
    cluster.hosts.push(hosts.address(1).to_string());
    cluster.network().encrypted = true;
    cluster.service(0, &[(2, at(0, 2, 2))]);
    let nodes = [0, 1].map(|node| Node::start(&hosts, 0, node));
    let taps = [0, 1].map(|node| tap(network_id(0), node_id(node)));
    for (number, tap) in taps.iter().enumerate() {
        run(&format!(
            "-n {host} link add {tap} type veth peer name far{number}"
        ));
    }
    let entry = || {
        let output = hosts.command(0, "bridge").arg("fdb").output();
        let output = String::from_utf8(output.expect("it runs").stdout).expect("text");
        let lines = output
            .lines()
            .filter(|l| l.starts_with("02:42:0a:3c:02:02"));
        lines.map(str::to_owned).collect::<Vec<_>>().join("\n")
    };
    for _ in 0..2 {
        for (number, node) in nodes.iter().enumerate() {
            node.follow(cluster.view(number));
            assert!(entry().contains(&taps[0]), "{}", entry());
        }
    }

    run(&format!("-n {host} link del {}", taps[0]));
    assert_eq!(entry(), "");
    assert_eq!(nodes[1].apply(cluster.view(1)).problems, []);
    assert!(entry().contains(&taps[1]), "{}", entry());
}
