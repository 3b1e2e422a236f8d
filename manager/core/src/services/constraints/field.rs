//! Node properties that constraints and preferences refer to.

use std::{borrow::Cow, net::SocketAddr};

use muster_types::{node::Node, placement::NodeField};

/// Returns the property's value. None if the node has no such label or has not described itself
/// yet.
pub(crate) fn value<'n>(field: &NodeField, node: &'n Node) -> Option<Cow<'n, str>> {
    let description = node.description.as_ref();
    match field {
        NodeField::Id => Some(Cow::Owned(node.id.to_string())),
        NodeField::Hostname => description.map(|d| Cow::Borrowed(d.hostname.as_str())),
        NodeField::Ip => ip(node).map(|ip| Cow::Owned(ip.to_string())),
        NodeField::Role => Some(Cow::Owned(node.spec.role.to_string())),
        NodeField::PlatformOs => description.map(|d| Cow::Borrowed(d.os.as_str())),
        NodeField::PlatformArch => description.map(|d| Cow::Borrowed(arch(&d.arch))),
        NodeField::Label(key) => node
            .spec
            .labels
            .get(key)
            .map(|label| Cow::Borrowed(label.as_str())),
        NodeField::EngineLabel(key) => description
            .and_then(|d| d.engine_labels.get(key))
            .map(|label| Cow::Borrowed(label.as_str())),
    }
}

/// Returns the node's IP address, or None if its address is a host name.
pub(crate) fn ip(node: &Node) -> Option<std::net::IpAddr> {
    node.address
        .parse::<SocketAddr>()
        .ok()
        .map(|address| address.ip())
}

/// Returns one name for each architecture. Engines use the name of the kernel or of Go, and users
/// write either.
pub(crate) fn arch(name: &str) -> &str {
    match name {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    }
}
