//! Properties of all messages: a round trip over the wire changes nothing, and damaged messages are
//! rejected without a panic.

use muster_types::{
    assignment::{Assignment, IngressService, TaskReport},
    network::{Network, NetworkService, NodeNetwork},
    node::NodeDescription,
    service::ServiceSpec,
    validate,
};
use proptest::{collection::vec, prelude::*, sample::Index};
use prost::Message;

use super::{ConvertError, any, spec_bytes};
use crate::v1;

/// Encodes a value to the bytes that are really sent, and decodes it again.
fn sent<W: Message + Default + for<'a> From<&'a D>, D: TryFrom<W, Error = ConvertError>>(
    domain: &D,
) -> D {
    let bytes = W::from(domain).encode_to_vec();
    let wire = W::decode(bytes.as_slice()).expect("what prost wrote it can read");
    D::try_from(wire).expect("what the domain holds can be carried")
}

/// One way to damage bytes.
#[derive(Clone, Debug)]
enum Corruption {
    Set(Index, u8),
    Insert(Index, u8),
    Cut(Index),
    /// Appends a copy of the last part. It repeats fields and makes lists longer.
    Repeat(Index),
}

fn damage() -> impl Strategy<Value = Corruption> {
    prop_oneof![
        any::<(Index, u8)>().prop_map(|(at, byte)| Corruption::Set(at, byte)),
        any::<(Index, u8)>().prop_map(|(at, byte)| Corruption::Insert(at, byte)),
        any::<Index>().prop_map(Corruption::Cut),
        any::<Index>().prop_map(Corruption::Repeat),
    ]
}

fn damaged(mut bytes: Vec<u8>, damages: &[Corruption]) -> Vec<u8> {
    for damage in damages {
        if bytes.is_empty() {
            break;
        }
        match damage {
            Corruption::Set(at, byte) => *at.get_mut(&mut bytes) = *byte,
            Corruption::Insert(at, byte) => bytes.insert(at.index(bytes.len()), *byte),
            Corruption::Cut(at) => bytes.truncate(at.index(bytes.len())),
            Corruption::Repeat(at) => bytes.extend_from_within(at.index(bytes.len())..),
        }
    }
    bytes
}

/// Checks arbitrary bytes. They may be no message, a rejected message, or a message whose domain
/// value survives a round trip.
fn survives<W, D>(bytes: &[u8])
where
    W: Message + Default + for<'a> From<&'a D>,
    D: TryFrom<W, Error = ConvertError> + PartialEq + std::fmt::Debug,
{
    let Ok(wire) = W::decode(bytes) else { return };
    match D::try_from(wire) {
        Ok(domain) => assert_eq!(sent::<W, D>(&domain), domain),
        Err(error) => assert!(
            !error.field.is_empty() && !error.wrong.is_empty(),
            "{error:?}"
        ),
    }
}

fn all_survive(bytes: &[u8]) {
    survives::<v1::ServiceSpec, ServiceSpec>(bytes);
    survives::<v1::Assignment, Assignment>(bytes);
    survives::<v1::IngressService, IngressService>(bytes);
    survives::<v1::TaskReport, TaskReport>(bytes);
    survives::<v1::NodeDescription, NodeDescription>(bytes);
    survives::<v1::Network, Network>(bytes);
    survives::<v1::NodeNetwork, NodeNetwork>(bytes);
    survives::<v1::NetworkService, NetworkService>(bytes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_service_spec_returns(spec in any::service_spec()) {
        prop_assert_eq!(sent::<v1::ServiceSpec, _>(&spec), spec);
    }

    #[test]
    fn an_assignment_returns(assignment in any::assignment()) {
        prop_assert_eq!(sent::<v1::Assignment, _>(&assignment), assignment);
    }

    #[test]
    fn an_ingress_service_returns(service in any::ingress_service()) {
        prop_assert_eq!(sent::<v1::IngressService, _>(&service), service);
    }

    #[test]
    fn a_network_returns(network in any::network()) {
        prop_assert_eq!(sent::<v1::Network, _>(&network), network);
    }

    #[test]
    fn the_networks_of_a_node_return(network in any::node_network(), service in any::network_service()) {
        prop_assert_eq!(sent::<v1::NodeNetwork, _>(&network), network);
        prop_assert_eq!(sent::<v1::NetworkService, _>(&service), service);
    }

    #[test]
    fn node_orders_return(orders in any::node_orders()) {
        prop_assert_eq!(sent::<v1::NodeOrders, _>(&orders), orders);
    }

    #[test]
    fn a_task_report_returns(report in any::task_report()) {
        prop_assert_eq!(sent::<v1::TaskReport, _>(&report), report);
    }

    #[test]
    fn a_node_description_returns(description in any::node_description()) {
        prop_assert_eq!(sent::<v1::NodeDescription, _>(&description), description);
    }

    #[test]
    fn a_closed_port_returns(port in any::closed_port()) {
        prop_assert_eq!(sent::<v1::ClosedPort, _>(&port), port);
    }

    /// Every spec that can arrive is accepted, or rejected with a message.
    #[test]
    fn any_spec_is_judged(spec in any::service_spec()) {
        if let Err(invalid) = validate::service_spec(&spec, spec_bytes(&spec)) {
            prop_assert!(invalid.text.contains("; ") && !invalid.text.contains(char::is_control), "{invalid}");
        }
    }

    #[test]
    fn noise_is_survived(bytes in vec(any::<u8>(), 0..256)) {
        all_survive(&bytes);
    }

    #[test]
    fn damage_is_survived(
        assignment in any::assignment(),
        spec in any::service_spec(),
        report in any::task_report(),
        damages in vec(damage(), 1..6),
    ) {
        all_survive(&damaged(v1::Assignment::from(&assignment).encode_to_vec(), &damages));
        all_survive(&damaged(v1::ServiceSpec::from(&spec).encode_to_vec(), &damages));
        all_survive(&damaged(v1::TaskReport::from(&report).encode_to_vec(), &damages));
    }
}
