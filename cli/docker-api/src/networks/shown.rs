//! Networks of the cluster as Docker shows them.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_docker::network::{DRIVER, ENCRYPTED, MTU, SCOPE};
use muster_types::{
    id::NetworkId,
    network::{Network, NetworkAddress, NetworkSpec},
};
use serde_json::{Map, Value, json};

use crate::{as_written, value};

/// Returns what a spec alone says about its network. The differences to the written object are kept
/// relative to this.
pub(super) fn settings(spec: &NetworkSpec) -> Value {
    let mut options = BTreeMap::new();
    if spec.encrypted {
        options.insert(ENCRYPTED, String::new());
    }
    if let Some(mtu) = spec.mtu {
        options.insert(MTU, mtu.to_string());
    }
    json!({
        "Name": spec.name,
        "Scope": SCOPE,
        "Driver": DRIVER,
        "EnableIPv4": true,
        "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": {}},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": false,
        "Options": options,
        "Labels": spec.labels,
    })
}

/// Returns the network without its containers, as in a list.
pub(super) fn network(network: &Network) -> Value {
    let mut settings = settings(&network.spec);
    as_written::apply(&network.spec.as_written, &mut settings);
    settings["IPAM"]["Config"] = json!([ipam(network, "IPRange")]);
    let mut field = |name: &str| settings[name].take();
    json!({
        "Name": field("Name"),
        "Id": network.id.to_string(),
        "Created": value::time(network.created_at),
        "Scope": field("Scope"),
        "Driver": field("Driver"),
        "EnableIPv4": field("EnableIPv4"),
        "EnableIPv6": field("EnableIPv6"),
        "IPAM": field("IPAM"),
        "Internal": field("Internal"),
        "Attachable": field("Attachable"),
        "Ingress": field("Ingress"),
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": {},
        "Options": field("Options"),
        "Labels": field("Labels"),
    })
}

/// Returns the addresses of the network. Each node has a gateway of its own, and the first one is shown.
fn ipam(network: &Network, range: &str) -> Value {
    let mut shown = json!({"Subnet": network.subnet.to_string()});
    if let Some(part) = network.spec.ip_range {
        shown[range] = part.to_string().into();
    }
    let gateway = network.spec.gateway;
    if let Some(gateway) = gateway.or_else(|| network.gateways.values().min().copied()) {
        shown["Gateway"] = gateway.to_string().into();
    }
    shown
}

/// Returns the field `Network` of a task's `NetworksAttachments`. It is the same for all tasks, so a list
/// of tasks needs it only once for each network. A removed network has no more than its id.
pub(crate) fn of_task(state: &State, network: NetworkId) -> Value {
    let Some(found) = state.network(network) else {
        return json!({"ID": network.to_string()});
    };
    let mut settings = settings(&found.spec);
    as_written::apply(&found.spec.as_written, &mut settings);
    let driver = json!({"Name": DRIVER, "Options": settings["Options"].take()});
    let ipam = json!({"Driver": {"Name": "default"}, "Configs": [ipam(found, "Range")]});
    let mut spec: Map<_, _> = [
        ("Name".to_owned(), settings["Name"].take()),
        ("Labels".to_owned(), settings["Labels"].take()),
        ("DriverConfiguration".to_owned(), driver.clone()),
        ("IPAMOptions".to_owned(), ipam.clone()),
        ("Scope".to_owned(), SCOPE.into()),
    ]
    .into_iter()
    .collect();
    let flags = [
        ("EnableIPv6", "IPv6Enabled"),
        ("Internal", "Internal"),
        ("Attachable", "Attachable"),
        ("Ingress", "Ingress"),
    ];
    let flags = flags
        .into_iter()
        .filter(|(field, _)| settings[field] == true);
    spec.extend(flags.map(|(_, name)| (name.to_owned(), true.into())));
    json!({
        "ID": found.id.to_string(),
        "Version": {"Index": found.version.0},
        "CreatedAt": value::time(found.created_at),
        "UpdatedAt": value::time(found.created_at),
        "Spec": spec,
        "DriverState": driver,
        "IPAMOptions": ipam,
    })
}

/// Returns the address with the length of its network's prefix, without which clients reject it. `None`
/// for a removed network.
pub(crate) fn address(state: &State, at: &NetworkAddress) -> Option<String> {
    let network = state.network(at.network_id)?;
    Some(format!("{}/{}", at.address, network.subnet.prefix()))
}
