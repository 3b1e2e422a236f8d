//! Checks that the node can have the networks of the task.

use muster_types::{node::Node, waiting::FilterFailure};

use crate::plan::schedule::offer::PlacementRequest;

pub(super) fn check(want: &PlacementRequest<'_>, node: &Node) -> Result<(), FilterFailure> {
    let spec = &want.template.spec;
    let Some(description) = node
        .description
        .as_ref()
        .filter(|_| !spec.networks.is_empty())
    else {
        return Ok(());
    };
    let host = &description.networking;
    // The host may have got the route after the network was created, or may have joined later.
    let overlap = |name: &str| {
        let subnet = want.state.network_named(name)?.subnet;
        let route = host.subnets.iter().find(|route| route.overlaps(subnet))?;
        Some(format!(
            "the subnet {subnet} of network {name} {}",
            route.describe_conflict()
        ))
    };
    let why = host.unavailable.clone();
    match why.or_else(|| spec.network_names().find_map(overlap)) {
        Some(why) => Err(FilterFailure::NetworksUnavailable(why)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::NetworkId,
        network::{Network, NetworkAttachment, NetworkSpec, Networking},
        task::Template,
        version::Version,
    };

    use super::*;
    use crate::{plan::schedule::fixture, state::State};

    #[test]
    fn only_tasks_in_networks_need_a_node_with_networks() {
        let mut template = fixture::template();
        let mut node = fixture::node(1);
        let description = node
            .description
            .as_mut()
            .expect("the fixture describes its nodes");
        description.networking = Networking {
            unavailable: Some("no nft".into()),
            subnets: Vec::new(),
        };
        let checked = |template: &Template| check(&fixture::want(template), &node);
        assert_eq!(checked(&template), Ok(()));
        template.spec.networks.push(NetworkAttachment {
            network: "app".into(),
            aliases: Vec::new(),
        });
        let rejected = Err(FilterFailure::NetworksUnavailable("no nft".into()));
        assert_eq!(checked(&template), rejected);
    }

    #[test]
    fn a_route_of_the_host_keeps_only_tasks_of_the_overlapping_network_away() {
        let mut template = fixture::template();
        let mut node = fixture::node(1);
        let description = node.description.as_mut().expect("a description");
        description.networking.subnets = vec!["10.9.0.0/16".parse().expect("a subnet")];
        template.spec.networks.push(NetworkAttachment {
            network: "app".into(),
            aliases: Vec::new(),
        });
        let checked = |networks: [(&str, &str); 2]| {
            let mut state = State::default();
            for ((name, subnet), number) in networks.into_iter().zip(1..) {
                state.put_network(Network {
                    id: NetworkId::from_bits(number.into()),
                    version: Version(1),
                    created_at: fixture::NOW,
                    spec: NetworkSpec::new(name),
                    subnet: subnet.parse().expect("a subnet"),
                    number,
                    gateways: [].into(),
                    containers: Vec::new(),
                });
            }
            let template = &template;
            let state = &state;
            check(&PlacementRequest { template, state }, &node)
        };
        let rejected = checked([("app", "10.9.1.0/24"), ("other", "10.8.1.0/24")]);
        let Err(FilterFailure::NetworksUnavailable(why)) = rejected else {
            panic!("{rejected:?}");
        };
        assert!(why.contains("route to 10.9.0.0/16"), "{why}");
        let swapped = [("app", "10.8.1.0/24"), ("other", "10.9.1.0/24")];
        assert_eq!(checked(swapped), Ok(()));
    }
}
