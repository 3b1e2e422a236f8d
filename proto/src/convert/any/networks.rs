//! Test strategies for networks.

use std::net::{IpAddr, Ipv4Addr};

use muster_types::{
    as_written::AsWritten,
    id::NetworkId,
    network::{
        AssignedNetwork, AttachedContainer, EndpointMode, ForeignContainer, Network,
        NetworkAttachment, NetworkPeer, NetworkService, NetworkSpec, NetworkTask, NodeNetwork,
        Presence, Subnet,
    },
    version::Version,
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{labels, node_id, service_id, strings, task_id, text, timestamp};

pub(super) fn attachment() -> impl Strategy<Value = NetworkAttachment> {
    (text(), strings()).prop_map(|(network, aliases)| NetworkAttachment { network, aliases })
}

fn network_id() -> impl Strategy<Value = NetworkId> {
    any::<u128>().prop_map(NetworkId::from_bits)
}

pub(super) fn subnet() -> impl Strategy<Value = Subnet> {
    (any::<Ipv4Addr>(), 0..=32_u8).prop_map(|(address, prefix)| Subnet::around(address, prefix))
}

pub(super) fn assigned_network() -> impl Strategy<Value = AssignedNetwork> {
    let addresses = (any::<Ipv4Addr>(), any::<Ipv4Addr>());
    (
        network_id(),
        text(),
        subnet(),
        addresses,
        any::<bool>(),
        any::<u16>(),
    )
        .prop_map(
            |(id, name, subnet, (address, gateway), internal, mtu)| AssignedNetwork {
                id,
                name,
                subnet,
                address,
                gateway,
                internal,
                mtu,
            },
        )
}

fn container() -> impl Strategy<Value = AttachedContainer> {
    let container = (text(), text(), strings(), vec(any::<IpAddr>(), 0..3));
    (task_id(), node_id(), any::<Ipv4Addr>(), container).prop_map(
        |(task_id, node_id, address, (id, name, aliases, name_servers))| AttachedContainer {
            task_id,
            node_id,
            address,
            container: ForeignContainer {
                id,
                name,
                aliases,
                name_servers,
            },
        },
    )
}

pub(crate) fn network() -> impl Strategy<Value = Network> {
    let spec = (
        text(),
        labels(),
        option::of(subnet()),
        any::<Option<Ipv4Addr>>(),
    );
    let spec = (
        spec,
        option::of(subnet()),
        any::<(bool, bool, bool)>(),
        any::<Option<u16>>(),
        text(),
    );
    let spec = spec.prop_map(
        |((name, labels, subnet, gateway), ip_range, flags, mtu, written)| {
            let (internal, attachable, encrypted) = flags;
            NetworkSpec {
                name,
                labels,
                subnet,
                gateway,
                ip_range,
                internal,
                attachable,
                encrypted,
                mtu,
                as_written: AsWritten(written),
            }
        },
    );
    let gateways = proptest::collection::btree_map(node_id(), any::<Ipv4Addr>(), 0..3);
    (
        network_id(),
        any::<u64>(),
        timestamp(),
        spec,
        subnet(),
        any::<u32>(),
        (gateways, vec(container(), 0..3)),
    )
        .prop_map(
            |(id, version, created_at, spec, subnet, number, (gateways, containers))| Network {
                id,
                version: Version(version),
                created_at,
                spec,
                subnet,
                number,
                gateways,
                containers,
            },
        )
}

pub(crate) fn node_network() -> impl Strategy<Value = NodeNetwork> {
    let peer =
        (node_id(), text(), any::<Ipv4Addr>()).prop_map(|(node_id, node_address, gateway)| {
            NetworkPeer {
                node_id,
                node_address,
                gateway,
            }
        });
    let flags = any::<(bool, bool, u16, u32)>();
    (
        network_id(),
        (text(), text()),
        subnet(),
        any::<Ipv4Addr>(),
        flags,
        (vec(peer, 0..3), vec(container(), 0..3)),
    )
        .prop_map(
            |(
                id,
                (name, node_address),
                subnet,
                gateway,
                (internal, encrypted, mtu, number),
                (peers, containers),
            )| NodeNetwork {
                id,
                name,
                number,
                subnet,
                gateway,
                node_address,
                internal,
                encrypted,
                mtu,
                peers,
                containers,
            },
        )
}

pub(crate) fn network_service() -> impl Strategy<Value = NetworkService> {
    let presence = prop_oneof![
        Just(Presence::default()),
        Just(Presence::Stopping),
        Just(Presence::NodeDown)
    ];
    let task = (
        task_id(),
        node_id(),
        any::<(Ipv4Addr, bool)>(),
        strings(),
        presence,
    );
    let task =
        task.prop_map(
            |(task_id, node_id, (address, is_ready), names, presence)| NetworkTask {
                task_id,
                node_id,
                address,
                is_ready,
                names,
                presence,
                keep_for: std::time::Duration::from_millis(address.to_bits().into()),
                is_member: false,
                role: None,
            },
        );
    let virtual_address = any::<Option<Ipv4Addr>>();
    (
        network_id(),
        service_id(),
        strings(),
        virtual_address,
        vec(task, 0..3),
    )
        .prop_map(
            |(network_id, service_id, names, virtual_address, tasks)| NetworkService {
                network_id,
                service_id,
                names,
                virtual_address,
                tasks,
                stack: "shop".to_owned(),
                member_names: Vec::new(),
                has_fixed_address: virtual_address.is_some(),
                awaits_successor: virtual_address.is_none(),
            },
        )
}

pub(super) fn endpoint_mode() -> impl Strategy<Value = EndpointMode> {
    select(vec![EndpointMode::VirtualAddress, EndpointMode::RoundRobin])
}
