//! Connections to a container from the addresses of clients that are elsewhere.

use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use muster_lab::{hosts::Hosts, require};
use muster_network::plumbing::clients;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpSocket,
};

use super::{
    cluster::{Cluster, at, node_id},
    container::{Container, run},
    host_bridge::{Lab, iptables},
    node::{Node, block_inside},
    present,
};

const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 77);
const CLIENT_PORT: u16 = 5_353;
const PORT: u16 = 80;

async fn request(socket: TcpSocket, server: Ipv4Addr) -> io::Result<String> {
    let mut stream = BufReader::new(socket.connect((server, PORT).into()).await?);
    stream.write_all(b"?\n").await?;
    let mut response = String::new();
    stream.read_line(&mut response).await?;
    Ok(response)
}

async fn request_udp(server: Ipv4Addr) -> io::Result<String> {
    let socket = clients::udp_socket(SocketAddrV4::new(CLIENT, CLIENT_PORT))?;
    assert_eq!(socket.local_addr()?.port(), CLIENT_PORT);
    let second = clients::udp_socket(SocketAddrV4::new(CLIENT, CLIENT_PORT))?;
    assert_ne!(second.local_addr()?.port(), CLIENT_PORT, "it is taken");
    socket.connect((server, PORT)).await?;
    socket.send(b"?").await?;
    let mut response = [0; 100];
    let length = socket.recv(&mut response).await?;
    Ok(String::from_utf8_lossy(&response[..length]).into_owned())
}

#[muster_lab::test(gate)]
fn a_container_sees_the_clients_address_until_the_last_node_has_left() {
    require!(present());
    let hosts = Hosts::make(1);
    let mut cluster = Cluster::new([hosts.address(0).to_string()]);
    cluster.network();
    Node::start(&hosts, 0, 0).follow(cluster.view(0));
    let server = at(0, 0, 2);
    let _container = Container::start(&hosts, 0, 0, 0, server);
    let host = hosts.namespace(0).to_owned();
    let expected = format!("{server} {CLIENT}\n");

    let own = hosts.address(0);
    let responses = block_inside(&host, move || async move {
        let addresses = clients::set_up(node_id(0)).await.expect("root may do it");
        assert!(addresses.iter().any(|at| at.address == own));
        clients::set_up(node_id(1)).await.expect("another node");
        clients::set_up(node_id(0)).await.expect("nothing changes");
        let socket = clients::tcp_socket(CLIENT).expect("a socket");
        [request(socket, server).await, request_udp(server).await]
    });
    for response in responses {
        assert_eq!(response.expect("the container responds"), expected);
    }
    let rules = || run(&format!("-n {host} rule"));
    assert_eq!(rules().matches("0x4d02").count(), 1);

    // Somebody removes the rule, and the next call brings it back.
    run(&format!("-n {host} rule del fwmark 0x4d02"));
    let response = block_inside(&host, move || async move {
        clients::set_up(node_id(0)).await.expect("root may do it");
        clients::remove(node_id(0)).await.expect("it goes");
        request(clients::tcp_socket(CLIENT).expect("a socket"), server).await
    });
    assert_eq!(response.expect("the other node keeps the route"), expected);

    block_inside(&host, || clients::remove(node_id(1))).expect("it goes");
    block_inside(&host, || clients::remove(node_id(1))).expect("nothing is left");
    assert!(!rules().contains("0x4d02"));
    let tables = hosts.command(0, "nft").args(["list", "tables"]).output();
    let tables = String::from_utf8_lossy(&tables.expect("nft runs").stdout).into_owned();
    assert!(!tables.contains("clients"), "{tables}");
}

#[muster_lab::test(gate)]
fn a_container_of_the_default_bridge_sees_the_clients_address() {
    require!(present());
    let hosts = Hosts::make(1);
    iptables(&hosts, "iptables", "-P FORWARD DROP");
    let lab = Lab::start(&hosts, 0);
    let server = lab.container(2).address;
    let responses = block_inside(hosts.namespace(0), move || async move {
        clients::set_up(node_id(0)).await.expect("root may do it");
        let socket = clients::tcp_socket(CLIENT).expect("a socket");
        [request(socket, server).await, request_udp(server).await]
    });
    for response in responses {
        assert_eq!(
            response.expect("it responds"),
            format!("{server} {CLIENT}\n")
        );
    }
}
