//! Allocates what a service holds in the whole cluster: the hosts' ports for its published ports, and
//! its virtual addresses ([`addresses`]).
//!
//! Called when a service is created, updated or rolled back, before anything is changed.
//!
//! Invariants:
//! - An ingress port belongs to one service, because it is open on every node. For the same reason,
//!   no other service may bind its number in host mode.
//! - Two services may bind the same host-mode port. The scheduler keeps their tasks on different
//!   nodes.
//! - The same state yields the same ports.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    id::ServiceId,
    service::{Service, ServiceSpec},
};

use super::addresses;
use crate::{rejection::Rejection, services::task_steps::Allocation, state::State};

type Key = (Protocol, u16);

/// Allocates everything for a service with this spec. The service may exist already.
pub(crate) fn service(
    state: &State,
    id: ServiceId,
    spec: &ServiceSpec,
) -> Result<Allocation, Rejection> {
    let ports = ports(state, &spec.endpoint.ports, Some(id))?;
    crate::routing::check(state, id, spec, &ports)?;
    Ok(Allocation {
        ports,
        virtual_addresses: addresses::virtual_addresses(state, id, spec)?,
    })
}

/// Returns `wanted` with every ingress port set, in the same order. `own` is the service that
/// publishes the ports, if it exists already. Its own ports cause no conflict, and a target keeps
/// the port that was allocated for it.
pub fn ports(
    state: &State,
    wanted: &[PortConfig],
    own: Option<ServiceId>,
) -> Result<Vec<PortConfig>, Rejection> {
    if wanted.is_empty() {
        // Avoids reading all services.
        return Ok(Vec::new());
    }
    let others = OccupiedPorts::of(state, own);
    let mut taken = explicit(wanted)?;
    for port in wanted.iter().filter(|port| port.published != 0) {
        others.admit(port)?;
    }
    let mut earlier = own
        .and_then(|id| state.service(id))
        .map(given)
        .unwrap_or_default();
    let mut allocated = wanted.to_vec();
    for port in allocated
        .iter_mut()
        .filter(|port| port.published == 0 && port.mode == PublishMode::Ingress)
    {
        let free = |number: &u16| {
            let key = (port.protocol, *number);
            !taken.contains(&key)
                && others.is_free(key)
                && !state.routing().settings.proxy.ports().contains(number)
        };
        let kept = earlier
            .get_mut(&(port.protocol, port.target))
            .and_then(BTreeSet::pop_first)
            .filter(free);
        port.published = kept
            .or_else(|| EndpointSpec::DYNAMIC_PORTS.into_iter().find(free))
            .ok_or_else(no_free_port)?;
        taken.insert((port.protocol, port.published));
    }
    Ok(allocated)
}

/// Returns the ports that the spec chooses itself.
fn explicit(wanted: &[PortConfig]) -> Result<BTreeSet<Key>, Rejection> {
    let mut named = BTreeSet::new();
    for (index, port) in wanted.iter().enumerate() {
        if wanted[..index]
            .iter()
            .any(|other| port.conflicts_with(other))
        {
            return Err(Rejection::PortRepeated(port.published));
        }
        if port.published != 0 {
            named.insert((port.protocol, port.published));
        }
    }
    Ok(named)
}

/// Returns the ports that were allocated to the service before, by target. Ports outside the
/// dynamic range were chosen by the user and are left out.
fn given(service: &Service) -> BTreeMap<Key, BTreeSet<u16>> {
    let mut given: BTreeMap<Key, BTreeSet<u16>> = BTreeMap::new();
    let dynamic = |port: &&PortConfig| {
        port.mode == PublishMode::Ingress && EndpointSpec::DYNAMIC_PORTS.contains(&port.published)
    };
    for port in service.ports.iter().filter(dynamic) {
        given
            .entry((port.protocol, port.target))
            .or_default()
            .insert(port.published);
    }
    given
}

fn no_free_port() -> Rejection {
    Rejection::NoFreePort {
        first: *EndpointSpec::DYNAMIC_PORTS.start(),
        last: *EndpointSpec::DYNAMIC_PORTS.end(),
    }
}

/// Ports of the other services, each with the service that holds it.
struct OccupiedPorts<'a> {
    ingress: BTreeMap<Key, &'a Service>,
    host: BTreeMap<Key, &'a Service>,
}

impl<'a> OccupiedPorts<'a> {
    fn of(state: &'a State, own: Option<ServiceId>) -> Self {
        let mut others = Self {
            ingress: BTreeMap::new(),
            host: BTreeMap::new(),
        };
        for service in state.services().filter(|service| Some(service.id) != own) {
            for port in service.ports.iter().filter(|port| port.published != 0) {
                let held = match port.mode {
                    PublishMode::Ingress => &mut others.ingress,
                    PublishMode::Host => &mut others.host,
                };
                held.entry((port.protocol, port.published))
                    .or_insert(service);
            }
        }
        others
    }

    fn is_free(&self, key: Key) -> bool {
        !self.ingress.contains_key(&key) && !self.host.contains_key(&key)
    }

    fn admit(&self, port: &PortConfig) -> Result<(), Rejection> {
        let key = (port.protocol, port.published);
        let in_the_way = match port.mode {
            PublishMode::Ingress => self.ingress.get(&key).or_else(|| self.host.get(&key)),
            PublishMode::Host => self.ingress.get(&key),
        };
        match in_the_way {
            Some(service) => Err(Rejection::PortTaken {
                port: port.published,
                by: service.spec.name.clone(),
            }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::schedule::fixture;

    fn port(mode: PublishMode, published: u16, target: u16) -> PortConfig {
        PortConfig {
            protocol: Protocol::Tcp,
            target,
            published,
            mode,
            host_ip: None,
        }
    }

    fn ingress(published: u16, target: u16) -> PortConfig {
        port(PublishMode::Ingress, published, target)
    }

    fn host(published: u16, target: u16) -> PortConfig {
        port(PublishMode::Host, published, target)
    }

    fn state(services: &[&[PortConfig]]) -> State {
        let mut state = State::default();
        for (number, ports) in (1..).zip(services) {
            let mut service = fixture::service(number);
            service.ports = ports.to_vec();
            state.services.insert(service.id, service.into());
        }
        state
    }

    fn own(number: u128) -> Option<ServiceId> {
        Some(ServiceId::from_bits(number))
    }

    fn published(ports: Result<Vec<PortConfig>, Rejection>) -> Vec<u16> {
        ports
            .expect("the ports are free")
            .iter()
            .map(|port| port.published)
            .collect()
    }

    #[test]
    fn ports_left_open_get_the_lowest_free_ones_in_order() {
        let state = state(&[&[ingress(30_000, 80)], &[host(30_002, 80)]]);
        let wanted = [
            ingress(0, 80),
            ingress(8_000, 81),
            ingress(0, 82),
            ingress(30_003, 83),
        ];
        assert_eq!(
            published(ports(&state, &wanted, None)),
            [30_001, 8_000, 30_004, 30_003]
        );
    }

    #[test]
    fn a_host_port_left_open_is_left_to_the_engine() {
        assert_eq!(
            published(ports(&state(&[]), &[host(0, 80), host(0, 81)], None)),
            [0, 0]
        );
    }

    #[test]
    fn an_update_keeps_the_port_of_the_same_target() {
        let state = state(&[&[
            ingress(30_000, 80),
            ingress(30_007, 81),
            ingress(30_005, 81),
            ingress(9_000, 82),
        ]]);
        let wanted = [
            ingress(0, 83),
            ingress(0, 81),
            ingress(0, 81),
            ingress(0, 80),
            ingress(0, 82),
        ];
        assert_eq!(
            published(ports(&state, &wanted, own(1))),
            [30_000, 30_005, 30_007, 30_001, 30_002]
        );
    }

    #[test]
    fn an_ingress_port_belongs_to_one_service() {
        let state = state(&[&[ingress(80, 80)], &[host(90, 90)]]);
        let taken = |port, by: &str| {
            Err(Rejection::PortTaken {
                port,
                by: by.into(),
            })
        };
        assert_eq!(
            ports(&state, &[ingress(80, 1)], None),
            taken(80, "service-1")
        );
        assert_eq!(ports(&state, &[host(80, 1)], None), taken(80, "service-1"));
        assert_eq!(
            ports(&state, &[ingress(90, 1)], None),
            taken(90, "service-2")
        );
        assert_eq!(published(ports(&state, &[host(90, 1)], None)), [90]);
    }

    #[test]
    fn a_services_own_ports_are_no_obstacle() {
        let state = state(&[&[ingress(80, 80), host(90, 90)]]);
        assert_eq!(
            published(ports(&state, &[host(80, 80), ingress(90, 90)], own(1))),
            [80, 90]
        );
    }

    #[test]
    fn a_spec_that_names_a_port_twice_is_rejected() {
        for twice in [
            [ingress(80, 1), ingress(80, 2)],
            [host(80, 1), host(80, 2)],
            [host(80, 1), ingress(80, 1)],
        ] {
            assert_eq!(
                ports(&state(&[]), &twice, None),
                Err(Rejection::PortRepeated(80))
            );
        }
    }

    #[test]
    fn tcp_and_udp_ports_do_not_conflict() {
        let udp = |port: PortConfig| PortConfig {
            protocol: Protocol::Udp,
            ..port
        };
        let state = state(&[&[ingress(53, 53), ingress(30_000, 80)], &[host(54, 54)]]);
        let wanted = [
            udp(ingress(53, 53)),
            udp(ingress(0, 80)),
            udp(ingress(54, 1)),
        ];
        assert_eq!(published(ports(&state, &wanted, None)), [53, 30_000, 54]);
        let both = [ingress(80, 80), udp(ingress(80, 80))];
        assert_eq!(published(ports(&state, &both, None)), [80, 80]);
    }

    #[test]
    fn one_service_may_publish_a_port_on_several_addresses() {
        let at = |last: u8| PortConfig {
            host_ip: Some([10, 0, 0, last].into()),
            ..host(53, 53)
        };
        assert_eq!(
            published(ports(&state(&[]), &[at(5), at(6)], None)),
            [53, 53]
        );
        assert_eq!(
            ports(&state(&[]), &[at(5), host(53, 53)], None),
            Err(Rejection::PortRepeated(53))
        );
    }

    #[test]
    fn an_exhausted_port_range_is_named() {
        let all: Vec<PortConfig> = EndpointSpec::DYNAMIC_PORTS
            .map(|number| ingress(number, 80))
            .collect();
        let state = state(&[&all]);
        let rejected = ports(&state, &[ingress(0, 80)], None);
        assert_eq!(
            rejected,
            Err(Rejection::NoFreePort {
                first: 30_000,
                last: 32_767
            })
        );
    }
}
