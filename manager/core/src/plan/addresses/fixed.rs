//! Virtual addresses that users choose.
//!
//! A deployment creates its services one after another, so an address is reserved before its service exists: by a label
//! of the network, and by each release that a stack runs or is about to run. Only a network with a chosen subnet can
//! have fixed addresses, so other networks cost no pass over the stacks.

use std::net::Ipv4Addr;

use muster_types::{
    id::ServiceId,
    network::{Network, NetworkAddress},
    service::ServiceSpec,
};

use crate::{
    migrate::replay,
    rejection::{AddressError, AddressUser},
    state::{
        State,
        addresses::{AddressHolder, HeldAddresses},
    },
};

/// Returns the address that the spec demands in the network.
pub(super) fn demanded(state: &State, spec: &ServiceSpec, network: &Network) -> Option<Ipv4Addr> {
    spec.fixed_address(&network.spec.name)
        .filter(|_| replay::follows_network_labels(state))
}

/// Returns the addresses of the network that the managers must not choose.
pub(super) fn unavailable(state: &State, network: &Network) -> HeldAddresses {
    let mut held = state.addresses.held(network.id);
    if network.spec.subnet.is_none() || !replay::follows_network_labels(state) {
        return held;
    }
    let mut reserved = network.spec.reserved_addresses();
    for stack in state.stacks() {
        // A failed deployment returns to the last one that worked.
        let last_deployed = stack.last_deployed().map(|revision| &revision.release);
        for release in stack.target().into_iter().chain(last_deployed) {
            let services = release.services.values();
            reserved.extend(services.filter_map(|service| demanded(state, &service.spec, network)));
        }
    }
    for address in reserved {
        held.entry(address).or_insert(AddressHolder::Reserved);
    }
    held
}

/// Checks that the service can have the address. It may be outside of the network's `ip_range`, as in Docker.
pub(super) fn check(
    state: &State,
    service: ServiceId,
    network: &Network,
    address: Ipv4Addr,
) -> Result<(), AddressError> {
    let name = network.spec.name.clone();
    let Some(subnet) = network.spec.subnet else {
        return Err(AddressError::NoChosenSubnet {
            network: name,
            address,
        });
    };
    if !subnet.has_host(address) {
        return Err(AddressError::OutsideOfSubnet {
            network: name,
            address,
            subnet,
        });
    }
    let holder = state.addresses.holder(NetworkAddress {
        network_id: network.id,
        address,
    });
    let user = match holder {
        None | Some(AddressHolder::Reserved) => return Ok(()),
        Some(AddressHolder::Service(id)) if id == service => return Ok(()),
        Some(AddressHolder::Service(id)) => AddressUser::Service(service_name(state, id)),
        Some(AddressHolder::Task(id, _)) => AddressUser::TaskOf(service_name(state, id)),
        Some(AddressHolder::Gateway | AddressHolder::Node(_)) => AddressUser::Gateway,
        Some(AddressHolder::Container(_)) => AddressUser::Container,
    };
    Err(AddressError::Taken {
        network: name,
        address,
        user,
    })
}

/// Returns the id in place of the name of a removed service, whose tasks are still stopping.
fn service_name(state: &State, id: ServiceId) -> String {
    state
        .service(id)
        .map_or_else(|| id.to_string(), |service| service.spec.name.clone())
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        sync::Arc,
    };

    use muster_types::{
        id::{NetworkId, NodeId, TaskId},
        network::{
            NetworkAttachment, NetworkSpec,
            labels::{RESERVED_ADDRESSES_LABEL, SHARES_ALIASES_LABEL, address_label},
        },
        service::STACK_LABEL,
        stack::{
            Deployment, Release, ReleaseService, RevisionCause, RevisionStatus, Stack,
            StackRevision,
        },
        version::Version,
    };

    use super::*;
    use crate::{
        assign::networks,
        formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
        plan::{
            addresses::{Allocator, virtual_addresses},
            schedule::fixture::{self, NOW},
        },
    };

    /// Returns a state with the network `app`, which has the addresses 10.9.0.1 to 10.9.0.6.
    fn state(reserved: &str) -> State {
        let subnet = "10.9.0.0/29".parse().expect("a subnet");
        let mut state = State {
            newest_entry: LOG_FORMAT,
            ..State::default()
        };
        state.put_network(Network {
            id: NetworkId::from_bits(1),
            version: Version(1),
            created_at: NOW,
            spec: NetworkSpec {
                subnet: Some(subnet),
                labels: [(RESERVED_ADDRESSES_LABEL.to_owned(), reserved.to_owned())].into(),
                ..NetworkSpec::new("app")
            },
            subnet,
            number: 1,
            gateways: BTreeMap::new(),
            containers: Vec::new(),
        });
        state
    }

    fn spec(name: &str, address: Option<&str>) -> ServiceSpec {
        let mut spec = ServiceSpec::new(name, "app:1");
        spec.task.networks.push(NetworkAttachment {
            network: "app".to_owned(),
            aliases: Vec::new(),
        });
        if let Some(address) = address {
            spec.labels.insert(address_label("app"), address.to_owned());
        }
        spec
    }

    /// Creates or updates a service. Returns its address, or the rejection.
    fn put(state: &mut State, number: u128, spec: ServiceSpec) -> String {
        let mut service = fixture::service(number);
        match virtual_addresses(state, service.id, &spec) {
            Ok(addresses) => service.virtual_addresses = addresses,
            Err(rejection) => return rejection.to_string(),
        }
        let address = service.virtual_addresses[0].address;
        service.spec = spec;
        state.put_service(service);
        address.to_string()
    }

    /// Records a deployment that has not created its service yet.
    fn begin_deployment(state: &mut State, spec: ServiceSpec) {
        let service = ReleaseService {
            spec,
            depends_on: Vec::new(),
            only_started: Vec::new(),
            keeps_scale: false,
            is_unfinished: false,
        };
        let mut release = Release::default();
        release
            .services
            .insert(service.spec.name.clone(), Arc::new(service));
        let stack = Stack {
            latest_move: None,
            was_together: false,
            name: "shop".to_owned(),
            revisions: vec![StackRevision {
                number: 1,
                version: Version(1),
                created_at: NOW,
                author: String::new(),
                cause: RevisionCause::Deploy,
                status: RevisionStatus::Deploying,
                failure: None,
                changed: Vec::new(),
                release: Arc::new(release),
            }],
            deployment: Deployment::default(),
            contents: [].into(),
            rotated: [].into(),
            rolled_back: [].into(),
        };
        state.stacks.rows.insert("shop".to_owned(), Arc::new(stack));
    }

    #[test]
    fn nodes_are_sent_which_address_is_fixed() {
        let mut state = state("");
        put(&mut state, 1, spec("dns", Some("10.9.0.2")));
        put(&mut state, 2, spec("web", None));
        let sent = networks::services(&state, NetworkId::from_bits(1), &BTreeSet::new());
        let are_fixed: Vec<bool> = sent
            .iter()
            .map(|service| service.has_fixed_address)
            .collect();
        assert_eq!(are_fixed, [true, false]);
    }

    #[test]
    fn nothing_else_gets_an_address_whose_service_comes_later() {
        let mut state = state("10.9.0.1,10.9.0.3");
        begin_deployment(&mut state, spec("dns", Some("10.9.0.2")));
        assert_eq!(put(&mut state, 6, spec("web", None)), "10.9.0.4");

        let node = fixture::node(1);
        let mut task = fixture::task(1, &fixture::service(6), 1, &node);
        task.template = spec("web", None).template().into();
        let mut allocator = Allocator::new(&state);
        let grants = allocator.grant(&task, NodeId::from_bits(1));
        let grant = &grants.expect("two addresses are free")[0];
        assert_eq!(grant.gateway, Ipv4Addr::new(10, 9, 0, 5));
        assert_eq!(grant.address, Ipv4Addr::new(10, 9, 0, 6));
        task.id = TaskId::from_bits(2);
        assert!(allocator.grant(&task, NodeId::from_bits(1)).is_err());

        assert_eq!(
            put(&mut state, 1, spec("dns", Some("10.9.0.2"))),
            "10.9.0.2"
        );
        assert_eq!(put(&mut state, 2, spec("db", Some("10.9.0.3"))), "10.9.0.3");
    }

    #[test]
    fn a_fixed_address_can_change_and_pass_to_another_service() {
        let mut state = state("");
        for address in ["10.9.0.5", "10.9.0.5", "10.9.0.6"] {
            assert_eq!(put(&mut state, 1, spec("dns", Some(address))), address);
        }
        for (address, reason) in [
            ("10.9.0.6", "service dns has the address 10.9.0.6"),
            ("10.9.0.7", "is not an address for a host in 10.9.0.0/29"),
            ("10.8.0.1", "is not an address for a host in 10.9.0.0/29"),
        ] {
            let said = put(&mut state, 2, spec("db", Some(address)));
            assert!(said.contains(reason), "{said}");
        }
        assert_eq!(put(&mut state, 1, spec("dns", None)), "10.9.0.2");
        assert_eq!(put(&mut state, 2, spec("db", Some("10.9.0.6"))), "10.9.0.6");
    }

    #[test]
    fn a_log_of_the_previous_release_ignores_the_labels() {
        let mut state = state("10.9.0.1");
        state.newest_entry = PREVIOUS_LOG_FORMAT;
        assert_eq!(
            put(&mut state, 6, spec("dns", Some("10.9.0.5"))),
            "10.9.0.1"
        );
    }

    #[test]
    fn only_services_of_one_stack_share_an_alias() {
        let with_alias = |name: &str, stack: &str, alias: &str| {
            let mut spec = spec(name, None);
            spec.task.networks[0].aliases.push(alias.to_owned());
            spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            spec.labels
                .insert(SHARES_ALIASES_LABEL.to_owned(), "true".to_owned());
            spec
        };
        let mut state = state("");
        for (number, spec, expected) in [
            (1, with_alias("shop_a", "shop", "api"), "10.9.0.2"),
            (2, with_alias("shop_b", "shop", "api"), "10.9.0.3"),
            (3, with_alias("blog_c", "blog", "api"), "belongs to service"),
            (
                4,
                with_alias("shop_d", "shop", "shop_a"),
                "belongs to service",
            ),
        ] {
            let said = put(&mut state, number, spec);
            assert!(said.contains(expected), "{said}");
        }
    }
}
