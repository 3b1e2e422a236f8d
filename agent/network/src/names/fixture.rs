//! Parts of views, and queries, for tests.

use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RData, RecordType},
};
use muster_types::{
    id::{NetworkId, NodeId, ServiceId, TaskId},
    network::{
        NetworkAddress, NetworkPeer, NetworkService, NetworkTask, NodeNetwork, Presence, Subnet,
    },
};

use crate::{LocalTask, View};

pub(super) fn ip(text: &str) -> Ipv4Addr {
    text.parse().expect(text)
}

pub(super) fn at(network: u128, address: &str) -> NetworkAddress {
    NetworkAddress {
        network_id: NetworkId::from_bits(network),
        address: ip(address),
    }
}

/// Returns a network with 256 addresses, and another node at the last one before the broadcast.
pub(crate) fn network(id: u128, gateway: &str) -> NodeNetwork {
    let subnet = Subnet::around(ip(gateway), 24);
    let peer = u32::from(subnet.last()) - 1;
    NodeNetwork {
        id: NetworkId::from_bits(id),
        name: format!("net{id}"),
        number: 1,
        subnet,
        gateway: ip(gateway),
        node_address: String::new(),
        internal: false,
        encrypted: false,
        mtu: 1450,
        containers: Vec::new(),
        peers: vec![NetworkPeer {
            node_id: NodeId::from_bits(2),
            node_address: "192.0.2.2:7377".to_owned(),
            gateway: peer.into(),
        }],
    }
}

/// Returns a service whose tasks are all ready. The last byte of a task's address is its id.
pub(crate) fn service(
    network: u128,
    names: &[&str],
    virtual_address: Option<&str>,
    tasks: &[&str],
) -> NetworkService {
    let task = |address: &&str| NetworkTask {
        task_id: TaskId::from_bits(ip(address).octets()[3].into()),
        node_id: NodeId::from_bits(1),
        address: ip(address),
        is_ready: true,
        names: Vec::new(),
        presence: Presence::default(),
        keep_for: Default::default(),
        is_member: false,
        role: None,
    };
    NetworkService {
        network_id: NetworkId::from_bits(network),
        service_id: ServiceId::from_bits(1),
        names: names.iter().map(ToString::to_string).collect(),
        virtual_address: virtual_address.map(ip),
        tasks: tasks.iter().map(task).collect(),
        stack: String::new(),
        member_names: Vec::new(),
        has_fixed_address: false,
        awaits_successor: false,
    }
}

pub(super) fn local(id: u128, addresses: &[NetworkAddress], name_servers: &[&str]) -> LocalTask {
    let server = |text: &&str| text.parse::<IpAddr>().expect(text);
    LocalTask {
        task_id: TaskId::from_bits(id),
        addresses: addresses.to_vec(),
        name_servers: name_servers.iter().map(server).collect(),
        is_leaving: false,
        checks_own_name: false,
    }
}

pub(crate) fn view() -> View {
    View::empty(NodeId::from_bits(1))
}

pub(super) fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).expect(name), kind));
    query
}

pub(super) fn bytes(message: &Message) -> Vec<u8> {
    message.to_vec().expect("a message")
}

pub(super) fn message(bytes: &[u8]) -> Message {
    Message::from_vec(bytes).expect("a message")
}

/// Returns the addresses and names of a response, in its order.
pub(super) fn data(response: &Message) -> Vec<String> {
    let text = |data: &RData| match data {
        RData::A(address) => address.to_string(),
        RData::PTR(name) => name.to_string(),
        other => panic!("a response has {other:?}"),
    };
    response
        .answers
        .iter()
        .map(|record| text(&record.data))
        .collect()
}
