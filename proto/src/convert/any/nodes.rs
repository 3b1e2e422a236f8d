//! Test strategies for nodes.

use muster_types::{
    network::Networking,
    node::{EngineHealth, NodeDescription, NodeOrders, Role},
    trust::Digest,
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{labels, networks::subnet, node_id, resources, strings, text};
use muster_types::migrate::SettingsLevel;

pub(crate) fn node_orders() -> impl Strategy<Value = NodeOrders> {
    let role = select(vec![Role::Worker, Role::Manager]);
    let ids = || prop::collection::vec(node_id(), 0..3);
    let keys = vec(any::<[u8; 32]>().prop_map(Digest), 0..3);
    (role, text(), strings(), any::<bool>(), ids(), ids(), keys).prop_map(
        |(role, roots_digest, managers, show_certificate, removed, manager_ids, manager_keys)| {
            NodeOrders {
                role,
                roots_digest,
                managers,
                show_certificate,
                removed,
                manager_ids,
                manager_keys,
            }
        },
    )
}

pub(crate) fn node_description() -> impl Strategy<Value = NodeDescription> {
    let health = prop_oneof![
        Just(EngineHealth::Ok),
        text().prop_map(EngineHealth::Unavailable)
    ];
    let host = (text(), text(), text(), resources());
    let engine = (text(), text(), labels(), health);
    let networking = (option::of(text()), vec(subnet(), 0..3));
    let networking = networking.prop_map(|(unavailable, subnets)| Networking {
        unavailable,
        subnets,
    });
    (host, engine, strings(), text(), (networking, any::<bool>())).prop_map(
        |(host, engine, problems, version, (networking, takes_files))| NodeDescription {
            missing_paths: problems.iter().cloned().collect(),
            devices: Default::default(),
            networking,
            takes_files,
            settings: SettingsLevel::NEWEST,
            hostname: host.0,
            os: host.1,
            arch: host.2,
            resources: host.3,
            engine: engine.0,
            engine_version: engine.1,
            engine_labels: engine.2,
            engine_health: engine.3,
            problems,
            muster_version: version,
        },
    )
}
