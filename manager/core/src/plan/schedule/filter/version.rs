//! Checks that the node's version knows the task's settings. The first release rejects every
//! assignment if one has a UDP port, and ignores networks, hosts and DNS servers. Later versions
//! ignore secrets, configs and newer settings until they say otherwise.

use muster_types::{endpoint::PortConfig, node::Node, waiting::FilterFailure};

use crate::plan::schedule::offer::PlacementRequest;

pub(super) fn check(want: &PlacementRequest<'_>, node: &Node) -> Result<(), FilterFailure> {
    let mut ports = want.template.host_ports.iter();
    let container = &want.template.spec.container;
    let takes_files = |node: &Node| {
        let description = node.description.as_ref();
        description.is_none_or(|description| description.takes_files)
    };
    if !container.files.is_empty() && !takes_files(node) {
        return Err(FilterFailure::TooOld);
    }
    let settings = |node: &Node| {
        node.description
            .as_ref()
            .map(|description| description.settings)
    };
    if settings(node).is_some_and(|known| known < want.template.spec.settings()) {
        return Err(FilterFailure::TooOld);
    }
    let has_names = !container.hosts.is_empty() || !container.dns.is_empty();
    let has_news = has_names || !want.template.spec.networks.is_empty();
    if !has_news && !ports.any(PortConfig::is_of_second_release) {
        return Ok(());
    }
    // The first release does not describe its networking.
    match &node.description {
        Some(description) if description.networking.is_default() => Err(FilterFailure::TooOld),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        endpoint::Protocol,
        file::{FileKind, FileMount},
        network::Networking,
        task::Template,
    };

    use super::*;
    use crate::plan::schedule::fixture;

    #[test]
    fn only_newer_nodes_take_files() {
        let mut node = fixture::node(1);
        let mut template = fixture::template();
        let mut checked = |template: &Template, takes_files| {
            let description = node.description.as_mut();
            description
                .expect("the fixture describes its nodes")
                .takes_files = takes_files;
            check(&fixture::want(template), &node)
        };
        assert_eq!(checked(&template, false), Ok(()));
        let secret = FileMount::new(FileKind::Secret, "db");
        template.spec.container.files.push(secret);
        assert_eq!(checked(&template, false), Err(FilterFailure::TooOld));
        assert_eq!(checked(&template, true), Ok(()));
    }

    #[test]
    fn only_newer_nodes_publish_udp_ports_and_host_addresses() {
        let mut node = fixture::node(1);
        let mut describe = |networking| {
            let description = node.description.as_mut();
            description
                .expect("the fixture describes its nodes")
                .networking = networking;
            node.clone()
        };
        let old = describe(Networking::default());
        let new = describe(Networking {
            unavailable: Some("no nft".into()),
            subnets: Vec::new(),
        });
        let checked = |port: &PortConfig, node: &Node| {
            let mut template = fixture::template();
            template.host_ports = vec![port.clone()];
            check(&fixture::want(&template), node)
        };
        let tcp = fixture::host_port(53);
        let mut udp = tcp.clone();
        udp.protocol = Protocol::Udp;
        let mut at = tcp.clone();
        at.host_ip = Some([10, 0, 0, 5].into());
        assert_eq!(checked(&tcp, &old), Ok(()));
        let mut template = fixture::template();
        template.spec.container.hosts = vec!["db:10.0.0.5".into()];
        let named = check(&fixture::want(&template), &old);
        assert_eq!(named, Err(FilterFailure::TooOld));
        for port in [udp, at] {
            assert_eq!(checked(&port, &old), Err(FilterFailure::TooOld));
            assert_eq!(checked(&port, &new), Ok(()));
        }
    }
}
