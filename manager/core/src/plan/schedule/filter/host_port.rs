//! Checks that the host ports of the new task are free. Every task that has not terminated holds its
//! ports. A predecessor in the same slot is in the way only if the new task starts immediately.
//! Engines bind a port when a container starts, so the successor can be prepared beside its
//! predecessor. An image that cannot be pulled therefore costs no working task.

use muster_types::waiting::FilterFailure;

use crate::plan::schedule::offer::{NodeOffer, PlacementRequest};

pub(super) fn check(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    let held = offer.in_use.host_ports.keys();
    let mut requested = want.template.host_ports.iter();
    let taken = requested.find(|port| held.clone().any(|held| port.conflicts_with(held)));
    taken.map_or(Ok(()), |port| Err(FilterFailure::HostPort(port.published)))
}

#[cfg(test)]
mod tests {
    use muster_types::{endpoint::PortConfig, parse};

    use super::*;
    use crate::{plan::schedule::fixture, state::counts::NodeUse};

    fn checked(requested: &[u16], held: &[u16]) -> Result<(), FilterFailure> {
        let ports = |numbers: &[u16]| {
            numbers
                .iter()
                .map(|port| fixture::host_port(*port))
                .collect()
        };
        checked_ports(ports(requested), ports(held))
    }

    fn checked_ports(
        requested: Vec<PortConfig>,
        held: Vec<PortConfig>,
    ) -> Result<(), FilterFailure> {
        let mut template = fixture::template();
        template.host_ports = requested;
        let in_use = NodeUse {
            host_ports: held.into_iter().map(|port| (port, 1)).collect(),
            ..NodeUse::default()
        };
        check(
            &fixture::want(&template),
            &fixture::offer(&fixture::node(1), &in_use, 0),
        )
    }

    #[test]
    fn a_held_port_is_rejected_by_number() {
        assert_eq!(
            checked(&[80, 443], &[443]),
            Err(FilterFailure::HostPort(443))
        );
        assert_eq!(checked(&[80], &[443]), Ok(()));
        assert_eq!(checked(&[], &[80]), Ok(()));
    }

    #[test]
    fn ports_conflict_only_in_one_protocol_and_on_one_address() {
        let checked = |requested: &str, held: &str| {
            let port =
                |text: &str| parse::port(&format!("published=53,target=53,mode=host,{text}"));
            let requested = port(requested).expect(requested);
            let held = port(held).expect(held);
            checked_ports(requested, held).is_ok()
        };
        assert!(checked("protocol=udp", "protocol=tcp"));
        assert!(!checked("protocol=udp", "protocol=udp"));
        assert!(checked("host_ip=10.0.0.5", "host_ip=10.0.0.6"));
        assert!(!checked("host_ip=10.0.0.5", "host_ip=10.0.0.5"));
        assert!(!checked("host_ip=10.0.0.5", "host_ip=0.0.0.0"));
        assert!(!checked("host_ip=10.0.0.5", "protocol=tcp"));
        assert!(checked("host_ip=::", "host_ip=0.0.0.0"));
    }

    #[test]
    fn a_port_left_to_the_engine_is_never_in_use() {
        assert_eq!(checked(&[0], &[80]), Ok(()));
    }
}
