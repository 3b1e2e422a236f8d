//! Ports that a host publishes for its containers.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr},
};

use muster_lab::{hosts::Hosts, namespace::NetworkNamespace, require};
use muster_network::plumbing::PublishedPort;
use muster_types::endpoint::Protocol;

use super::{
    cluster::{Cluster, at},
    container::{Container, request_udp, run, serve},
    host_bridge::{Lab, iptables},
    node::Node,
    present,
};

/// Queries the port over TCP and UDP. Returns the client as the server saw it.
fn request(client: &Container, on: Ipv4Addr, port: u16, server: &Container) -> IpAddr {
    let tcp = client.request_at(on, port).expect("TCP");
    let udp = request_udp(&client.udp_at(on, port)).expect("UDP");
    assert_eq!(tcp, udp);
    assert_eq!(tcp.server, server.address);
    tcp.client
}

fn ports(on: Option<Ipv4Addr>, published: u16, to: &Container) -> [PublishedPort; 2] {
    [Protocol::Tcp, Protocol::Udp].map(|protocol| PublishedPort {
        host_ip: on.map(Into::into),
        published,
        protocol,
        address: to.address,
        target: 80,
    })
}

#[muster_lab::test(gate)]
fn published_ports_lead_to_containers_from_everywhere() {
    require!(present());
    let hosts = Hosts::make(2);
    let lab = Lab::start(&hosts, 0);
    let [first, second] = [2, 3].map(|number| lab.container(number));
    let [host, outside] = [0, 1].map(|number| Container::host(&hosts, number));
    let loopback = Ipv4Addr::LOCALHOST;
    let all = [
        ports(None, 8080, &first),
        ports(Some(loopback), 8081, &second),
    ];
    lab.publish(&all.concat()).expect("rules");

    let client = request(&outside, host.address, 8080, &first);
    assert_eq!(client, outside.address);
    request(&host, host.address, 8080, &first);
    request(&host, loopback, 8080, &first);
    request(&host, loopback, 8081, &second);
    for filtered in ["0", "1"] {
        let mut sysctl = hosts.command(0, "sysctl");
        let set = format!("net.bridge.bridge-nf-call-iptables={filtered}");
        assert!(
            sysctl
                .args(["-qw", &set])
                .status()
                .expect("it runs")
                .success()
        );
        request(&first, host.address, 8080, &first);
        request(&second, host.address, 8080, &first);
    }
}

#[muster_lab::test(gate)]
fn udp_clients_that_keep_sending_reach_the_newest_container() {
    require!(present());
    let hosts = Hosts::make(2);
    let lab = Lab::start(&hosts, 0);
    let [first, second] = [2, 3].map(|number| lab.container(number));
    let host = hosts.address(0);
    let client = Container::host(&hosts, 1).udp_at(host, 8080);
    client.send(b"?").expect("it is sent");
    // The refused datagram shows that the kernel has a flow to the host itself.
    let refused = client.recv(&mut [0]).expect_err("nothing listens");
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    for server in [&first, &second] {
        lab.publish(&ports(None, 8080, server)).expect("rules");
        let response = request_udp(&client).expect("it responds");
        assert_eq!(response.server, server.address);
    }
}

#[muster_lab::test(gate)]
fn ports_of_containers_in_cluster_networks_are_published() {
    require!(present());
    let hosts = Hosts::make(2);
    let mut cluster = Cluster::new([hosts.address(0).to_string()]);
    for _ in 0..3 {
        cluster.network();
    }
    cluster.networks[2].internal = true;
    let addresses = [0, 1, 2].map(|network| at(network, 0, 2));
    for (network, address) in addresses.into_iter().enumerate() {
        cluster.service(network, &[(0, address)]);
    }
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster.view(0));
    let tasks = [0, 1, 2].map(|n| Container::start(&hosts, 0, n, 0, addresses[n]));
    node.follow(cluster.view(0));
    // Docker Engine does this, and knows nothing of bridges that are not its own.
    iptables(&hosts, "iptables", "-P FORWARD DROP");
    let lab = Lab::start(&hosts, 0);
    let container = lab.container(2);
    lab.publish(&ports(None, 80, &tasks[0])).expect("rules");

    let [host, outside] = [0, 1].map(|number| Container::host(&hosts, number));
    let on = host.address;
    assert_eq!(request(&outside, on, 80, &tasks[0]), outside.address);
    request(&host, Ipv4Addr::LOCALHOST, 80, &tasks[0]);
    for client in [&tasks[0], &tasks[1], &container] {
        request(client, on, 80, &tasks[0]);
    }
    assert!(tasks[2].is_dropped(on), "its network is internal");
    assert!(container.is_dropped(tasks[1].address));
    assert!(tasks[1].is_dropped(container.address));
    assert!(tasks[1].is_dropped(tasks[0].address));
}

/// Packets to 127.0.0.1 arrive from a container and from another host, which never happens by
/// accident.
#[muster_lab::test(gate)]
fn only_the_host_itself_reaches_its_loopback_address() {
    require!(present());
    let hosts = Hosts::make(2);
    let lab = Lab::start(&hosts, 0);
    let [first, second] = [2, 3].map(|number| lab.container(number));
    let [host, outside] = [0, 1].map(|number| Container::host(&hosts, number));
    let loopback = Ipv4Addr::LOCALHOST;
    let all = [
        ports(None, 8080, &first),
        ports(Some(loopback), 8081, &first),
    ];
    lab.publish(&all.concat()).expect("rules");
    serve(&host.namespace, host.address);
    for (client, via) in [(&second, lab.bridge.address), (&outside, host.address)] {
        let namespace = &client.namespace;
        let set = "net.ipv4.conf.all.route_localnet=1";
        let mut sysctl = NetworkNamespace::named(namespace).command("sysctl");
        let status = sysctl.args(["-qw", set]).status();
        assert!(status.expect("it runs").success());
        run(&format!("-n {namespace} addr del 127.0.0.1/8 dev lo"));
        run(&format!("-n {namespace} route add {loopback} via {via}"));
        for port in [80, 8081] {
            assert!(client.is_dropped_at(loopback, port), "{namespace} {port}");
        }
    }
    request(&host, loopback, 80, &host);
    request(&host, loopback, 8081, &first);
}
