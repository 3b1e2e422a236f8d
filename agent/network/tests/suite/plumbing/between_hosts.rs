//! Tasks on two hosts.

use std::io;

use muster_lab::{hosts::Hosts, require, wait};
use muster_network::tap;
use muster_types::network::Presence;

use super::{
    cluster::{Cluster, at, gateway, network_id, node_id, virtual_address},
    container::{Container, request_udp, run},
    node::Node,
    present,
};

/// Last byte of the client's address on the first host.
pub(super) const CLIENT: u8 = 9;

pub(super) struct TwoHosts {
    hosts: Hosts,
    pub(super) cluster: Cluster,
    pub(super) nodes: [Node; 2],
}

impl TwoHosts {
    pub(super) fn new(change: impl FnOnce(&mut Cluster)) -> Self {
        let hosts = Hosts::make(2);
        let addresses = [0, 1].map(|host| hosts.address(host).to_string());
        Self::at(hosts, addresses, change)
    }

    fn at(hosts: Hosts, addresses: [String; 2], change: impl FnOnce(&mut Cluster)) -> Self {
        let mut cluster = Cluster::new(addresses);
        change(&mut cluster);
        // Other hosts only know the containers of services.
        cluster.service(0, &[(0, task(0, CLIENT))]);
        let nodes = [0, 1].map(|node| Node::start(&hosts, node, node));
        let two = Self {
            hosts,
            cluster,
            nodes,
        };
        two.apply();
        two
    }

    pub(super) fn apply(&self) {
        for (number, node) in self.nodes.iter().enumerate() {
            node.follow(self.cluster.view(number));
        }
    }

    pub(super) fn task(&self, node: usize, d: u8) -> Container {
        let address = task(node, d);
        let container = Container::start(&self.hosts, node, 0, node, address);
        self.apply();
        container
    }
}

pub(super) fn task(node: usize, d: u8) -> std::net::Ipv4Addr {
    at(0, u8::try_from(node).expect("few nodes"), d)
}

#[muster_lab::test(gate)]
fn a_service_spreads_connections_over_tasks_on_both_hosts() {
    require!(present());
    let one = task(0, 2);
    let other = task(1, 2);
    let mut service = None;
    let two = TwoHosts::new(|cluster| {
        cluster.network();
        service = Some(cluster.service(0, &[(0, one), (1, other)]));
    });
    let service = service.expect("a service");
    let client = two.task(0, CLIENT);
    let tasks = [two.task(0, 2), two.task(1, 2)];

    let direct = client
        .request(other)
        .expect("the other host's task responds");
    assert_eq!(
        (direct.server, direct.client),
        (other, client.address.into())
    );
    for server in [one, other] {
        let mut connection = client.connect_until(service, server);
        let response = connection.request().expect("it still responds");
        assert_eq!(
            response.client, client.address,
            "the client keeps its address"
        );
    }
    let datagram = request_udp(&client.udp(service)).expect("UDP works too");
    assert_eq!(datagram.client, client.address);
    for task in &tasks {
        // It sees the gateway as its client.
        task.connect_until(service, task.address);
    }
    assert_eq!(two.nodes[0].remove_all().unwrap_err().lines().count(), 1);
}

/// The kernel would send from the first address, from which the other host takes no frames.
#[muster_lab::test(gate)]
fn a_host_uses_the_address_that_its_peers_know() {
    require!(present());
    let hosts = Hosts::make(2);
    let [a, b, c, _] = hosts.address(0).octets();
    let second = std::net::Ipv4Addr::new(a, b, c, 99).to_string();
    let host = hosts.namespace(0);
    run(&format!("-n {host} addr add {second}/24 dev eth0"));
    let addresses = [second, hosts.address(1).to_string()];
    let two = TwoHosts::at(hosts, addresses, |cluster| {
        cluster.network();
        cluster.service(0, &[(1, task(1, 2))]);
    });
    let client = two.task(0, CLIENT);
    let server = two.task(1, 2);
    let response = client.request(server.address).expect("it responds");
    assert_eq!(response.client, client.address);
}

#[muster_lab::test(gate)]
fn a_service_without_ready_tasks_refuses_connections_at_once() {
    require!(present());
    let mut service = None;
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        service = Some(cluster.service(0, &[(1, task(1, 2))]));
    });
    let service = service.expect("a service");
    let client = two.task(0, CLIENT);
    let server = two.task(1, 2);
    assert!(client.request(service).is_ok());
    let is_refused = || {
        let tcp = client.request(service).expect_err("nobody is ready");
        let udp = request_udp(&client.udp(service)).expect_err("nobody is ready");
        [tcp, udp].map(|error| error.kind()) == [io::ErrorKind::ConnectionRefused; 2]
    };
    two.cluster.services[0].tasks[0].is_ready = false;
    two.apply();
    assert!(is_refused());
    two.cluster.services[0].tasks[0].is_ready = true;
    two.apply();
    assert_eq!(
        client.request(service).expect("it is ready").server,
        server.address
    );
    two.cluster.services[0].tasks.clear();
    two.apply();
    assert!(is_refused());
}

/// A host without power does not respond. The client's next packet goes to another task.
#[muster_lab::test(gate)]
fn a_connection_without_a_response_moves_to_another_task() {
    require!(present());
    let dead = task(1, 3);
    let alive = task(1, 2);
    let mut service = None;
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        service = Some(cluster.service(0, &[(1, dead)]));
    });
    let service = service.expect("a service");
    let client = two.task(0, CLIENT);
    let server = two.task(1, 2);
    std::thread::scope(|scope| {
        let pending = scope.spawn(|| client.request(service));
        while two.nodes[0].forget_unreplied(dead) == 0 {
            std::thread::yield_now();
        }
        two.cluster.services[0].tasks[0].address = alive;
        two.apply();
        while !pending.is_finished() {
            two.nodes[0].forget_unreplied(dead);
            std::thread::yield_now();
        }
        let response = pending.join().expect("the client finishes");
        assert_eq!(response.expect("a response").server, server.address);
    });
}

/// The host rejects a repeated SYN that keeps its translation to a lost task, and the client ignores that reset.
#[muster_lab::test(full)]
fn a_connection_that_was_rejected_for_a_lost_task_moves_to_another_task() {
    require!(present());
    let lost = task(1, 3);
    let alive = task(0, 2);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(1, lost), (0, alive)]);
        cluster.services[0].tasks[1].is_ready = false;
    });
    let client = two.task(0, CLIENT);
    let _server = two.task(0, 2);
    let tasks = &mut two.cluster.services[0].tasks;
    tasks[0].is_ready = false;
    tasks[0].presence = Presence::Gone;
    tasks[1].is_ready = true;
    std::thread::scope(|scope| {
        let pending = scope.spawn(|| client.request(virtual_address(0, 1)));
        wait::until("a repeated SYN", || client.has_counted("RetransSegs"));
        two.nodes[0].follow(two.cluster.view(0));
        wait::until("the host's reset", || client.has_counted("InSegs"));
        assert_eq!(two.nodes[0].forget_unreplied(lost), 1);
        let response = pending.join().expect("the client finishes");
        assert_eq!(response.expect("a response").server, alive);
    });
}

/// A connection that is forgotten while it opens loses its translation, and hangs.
#[muster_lab::test(gate)]
fn a_task_that_is_not_ready_gets_time_to_accept_connections() {
    require!(present());
    let silent = task(1, 3);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(1, silent)]);
    });
    let client = two.task(0, CLIENT);
    let before = two.cluster.view(0);
    two.cluster.services[0].tasks[0].is_ready = false;
    let node = &two.nodes[0];
    let views = vec![before, two.cluster.view(0)];

    assert!(client.is_dropped(virtual_address(0, 1)));
    node.follow_flows(views.clone());
    assert_eq!(node.forget_unreplied(silent), 1, "it was still known");

    assert!(client.is_dropped(virtual_address(0, 1)));
    node.move_flows(views);
    assert_eq!(node.forget_unreplied(silent), 0);
}

/// A task on a host without power keeps its address, and each datagram keeps the flow alive.
#[muster_lab::test(gate)]
fn datagrams_from_one_port_leave_a_task_that_is_not_ready() {
    require!(present());
    let first = task(1, 2);
    let second = task(0, 2);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(1, first), (0, second)]);
        cluster.services[0].tasks[1].is_ready = false;
    });
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(1, 2)];
    let socket = client.udp(virtual_address(0, 1));
    assert_eq!(request_udp(&socket).expect("it responds").server, first);
    let mut views = vec![two.cluster.view(0)];
    let mut server_with = |ready: [bool; 2]| {
        for (task, is_ready) in two.cluster.services[0].tasks.iter_mut().zip(ready) {
            task.is_ready = is_ready;
        }
        two.apply();
        views.push(two.cluster.view(0));
        two.nodes[0].move_flows(views.clone());
        request_udp(&socket).expect("it responds").server
    };
    assert_eq!(server_with([true, true]), first);
    assert_eq!(server_with([false, false]), first, "no task is better");
    assert_eq!(server_with([false, true]), second);
}

#[muster_lab::test(gate)]
fn a_leaving_task_keeps_its_connections_and_gets_no_new_ones() {
    require!(present());
    let stays = task(0, 2);
    let leaves = task(1, 2);
    let mut service = None;
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        service = Some(cluster.service(0, &[(0, stays), (1, leaves)]));
    });
    let service = service.expect("a service");
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(1, 2)];
    let mut old = client.connect_until(service, leaves);
    let datagrams = client.udp(leaves);
    assert_eq!(request_udp(&datagrams).expect("it responds").server, leaves);
    assert!(two.nodes[1].connections_to(leaves) >= 1);

    // The other node has not learned of it yet.
    two.cluster.leaving.insert(leaves);
    two.nodes[1].follow(two.cluster.view(1));
    assert_eq!(
        client.request(leaves).expect("somebody responds").server,
        stays
    );
    for _ in 0..16 {
        assert_eq!(
            client.request(service).expect("somebody responds").server,
            stays
        );
    }
    assert_eq!(old.request().expect("it is still open").server, leaves);
    assert_eq!(request_udp(&datagrams).expect("it responds").server, leaves);

    // The ingress and health checks connect from the host.
    let host = Container::host(&two.hosts, 1);
    assert_eq!(host.request(leaves).expect("it responds").server, leaves);
    assert_eq!(two.nodes[1].connections_to(stays), 0);

    // After its exit, the same socket reaches the other task.
    assert!(two.nodes[0].forget_udp(leaves) >= 1);
    assert!(two.nodes[1].forget_udp(leaves) >= 1);
    assert_eq!(request_udp(&datagrams).expect("it responds").server, stays);
    drop(old);
    two.nodes[1].wait_for_no_connection_to(leaves);
}

#[muster_lab::test(gate)]
fn a_connection_that_the_host_has_forgotten_stays_with_its_leaving_task() {
    require!(present());
    let stays = task(0, 2);
    let leaves = task(1, 2);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, stays), (1, leaves)]);
    });
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(1, 2)];
    let forget = "echo 1 > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established";
    let set = two.hosts.command(1, "sh").args(["-c", forget]).status();
    assert!(set.is_ok_and(|status| status.success()));
    let mut idle = client.connect(leaves).expect("it responds");
    two.nodes[1].wait_for_no_connection_to(leaves);

    two.cluster.leaving.insert(leaves);
    two.apply();
    assert_eq!(idle.request().expect("it is still open").server, leaves);
}

/// A cable between the hosts takes the place of the encrypted tunnel.
#[muster_lab::test(gate)]
fn an_encrypted_network_uses_the_tunnel_as_soon_as_it_exists() {
    require!(present());
    let two = TwoHosts::new(|cluster| {
        cluster.network().encrypted = true;
        cluster.service(0, &[(0, task(0, 2)), (1, task(1, 2))]);
    });
    let tasks = [two.task(0, 2), two.task(1, 2)];
    let [(one, from), (other, to)] =
        [0, 1].map(|node| (two.hosts.namespace(node), tap(network_id(0), node_id(node))));
    run(&format!(
        "-n {one} link add {from} type veth peer name {to} netns {other}"
    ));
    two.apply();
    let response = tasks[0].request(tasks[1].address).expect("it responds");
    assert_eq!(response.client, tasks[0].address);
    assert!(!run(&format!("-n {one} link")).contains("mx-"));
    assert!(run(&format!("-n {one} neigh")).contains(&gateway(0, 1).to_string()));
}
