//! Networks do not reach each other, and internal ones reach nothing else.

use std::io::ErrorKind;

use muster_lab::{hosts::Hosts, require};

use super::{
    cluster::{Cluster, at, gateway},
    container::{Container, Port, request_udp, run, serve},
    node::Node,
    present,
};

/// A host outside of the network sends frames with the right number to one of its tasks.
#[muster_lab::test(gate)]
fn frames_from_other_hosts_are_dropped() {
    require!(present());
    let hosts = Hosts::make(3);
    let mut cluster = Cluster::new([0, 1, 2].map(|host| hosts.address(host).to_string()));
    cluster.network();
    let [task, peer, stranger] = [0, 1, 2].map(|node| at(0, node, 2));
    cluster.service(0, &[(0, task), (1, peer), (2, stranger)]);
    let nodes = [0, 1, 2].map(|node| Node::start(&hosts, node, node));
    // Only the stranger believes that it is in the network.
    nodes[2].follow(cluster.view(2));
    cluster.networks[0].nodes.pop();
    for node in [0, 1] {
        nodes[node].follow(cluster.view(node));
    }
    let [_task, peer, stranger] =
        [(0, task), (1, peer), (2, stranger)].map(|(n, at)| Container::start(&hosts, n, 0, n, at));
    stranger.udp(task).send(b"?").expect("it is sent");
    request_udp(&peer.udp(task)).expect("the peer gets a response");
    assert_eq!(nodes[0].forget_udp(task), 1, "only the peer's");
}

#[muster_lab::test(gate)]
fn networks_are_isolated_and_internal_ones_have_no_way_out() {
    require!(present());
    let hosts = Hosts::make(2);
    let outside = hosts.address(1);
    let mut cluster = Cluster::new([hosts.address(0).to_string()]);
    cluster.network();
    cluster.network();
    cluster.network().internal = true;
    let addresses = [0, 1, 2].map(|network| at(network, 0, 2));
    let services = [0, 1, 2].map(|network| cluster.service(network, &[(0, addresses[network])]));
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster.view(0));
    let tasks = [0, 1, 2].map(|n| Container::start(&hosts, 0, n, 0, addresses[n]));
    // The containers are attached now.
    node.follow(cluster.view(0));
    serve(hosts.namespace(1), outside);

    for (task, service) in tasks.iter().zip(services) {
        assert_eq!(
            task.request(service).expect("its own network").server,
            task.address
        );
    }
    for (task, other) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        assert!(
            tasks[task].is_dropped(addresses[other]),
            "{task} to {other}"
        );
        if task == 2 {
            assert!(tasks[task].is_dropped(services[other]));
        } else {
            let error = tasks[task]
                .request(services[other])
                .expect_err("the connection is refused");
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        }
    }
    let response = tasks[0].request(outside).expect("a way out");
    assert_eq!(response.client, hosts.address(0));
    assert!(tasks[2].is_dropped(outside));
    assert!(tasks[2].is_dropped(hosts.address(0)));
    // Only the DNS server of the host responds at its address in an internal network.
    serve(hosts.namespace(0), hosts.address(0));
    tasks[0].request(gateway(0, 0)).expect("the host's port");
    assert!(tasks[2].is_dropped(gateway(2, 0)));
}

/// Docker's own rules forbid this too, but they stay away after a flush of the ruleset.
#[muster_lab::test(gate)]
fn other_containers_and_hosts_do_not_reach_tasks() {
    require!(present());
    let hosts = Hosts::make(2);
    let host = hosts.namespace(0);
    let address = at(0, 0, 2);
    let mut cluster = Cluster::new([hosts.address(0).to_string()]);
    cluster.network();
    cluster.service(0, &[(0, address)]);
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster.view(0));
    let task = Container::start(&hosts, 0, 0, 0, address);

    run(&format!("-n {host} link add docker0 up type bridge"));
    run(&format!("-n {host} addr add 172.17.0.1/16 dev docker0"));
    let port = Port {
        bridge: "docker0",
        address: [172, 17, 0, 2].into(),
        prefix: 16,
        gateway: [172, 17, 0, 1].into(),
        mtu: 1500,
    };
    let other = Container::attach(host, "other", port);
    let neighbour = Container::host(&hosts, 1);
    let via = hosts.address(0);
    let namespace = &neighbour.namespace;
    run(&format!("-n {namespace} route add {address} via {via}"));
    serve(namespace, neighbour.address);

    task.request(neighbour.address).expect("responses get in");
    assert!(other.is_dropped(address));
    assert!(neighbour.is_dropped(address));
}
