//! The flow that a frame belongs to. All frames of one direction of a connection have the same flow, so they stay in
//! order.

use std::hash::{DefaultHasher, Hasher};

use super::frames::Frame;

/// Number of flows. Connections with the same hash share one, which limits the work and the memory for their queues.
const FLOWS: u64 = 1024;

const IPV4: [u8; 2] = [0x08, 0x00];
const IPV6: [u8; 2] = [0x86, 0xdd];
const TCP: u8 = 6;
const UDP: u8 = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId(pub(super) u64);

impl FlowId {
    pub(super) fn of(network: u32, frame: Frame<'_>) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write_u32(network);
        hasher.write(&frame.source());
        hasher.write(&frame.destination());
        let packet = match frame.ether_type() {
            IPV4 => ipv4(frame.payload()),
            IPV6 => ipv6(frame.payload()),
            _ => None,
        };
        if let Some(packet) = packet {
            hasher.write(packet.addresses);
            hasher.write_u8(packet.protocol);
            if matches!(packet.protocol, TCP | UDP) {
                hasher.write(packet.transport.get(..4).unwrap_or_default());
            }
        }
        Self(hasher.finish() % FLOWS)
    }
}

struct IpPacket<'a> {
    /// The source and the destination.
    addresses: &'a [u8],
    protocol: u8,
    /// Begins with the ports. It is empty for a fragment, because only the first one has them.
    transport: &'a [u8],
}

fn ipv4(bytes: &[u8]) -> Option<IpPacket<'_>> {
    let header = bytes.get(..20)?;
    let is_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
    let header_bytes = usize::from(header[0] & 0x0f) * 4;
    let transport = bytes.get(header_bytes..).filter(|_| !is_fragment);
    Some(IpPacket {
        addresses: &header[12..],
        protocol: header[9],
        transport: transport.unwrap_or_default(),
    })
}

/// An extension header, such as that of a fragment, counts as a protocol without ports.
fn ipv6(bytes: &[u8]) -> Option<IpPacket<'_>> {
    let (header, transport) = bytes.split_at_checked(40)?;
    Some(IpPacket {
        addresses: &header[8..],
        protocol: header[6],
        transport,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Returns the flows of packets that differ in one byte.
    fn flows(ether_type: [u8; 2], packet: &[u8], varied: usize) -> BTreeSet<FlowId> {
        let mut packet = packet.to_vec();
        let mut flows = BTreeSet::new();
        for value in 0..=u8::MAX {
            packet[varied] = value;
            flows.insert(flow(ether_type, &packet));
        }
        flows
    }

    fn flow(ether_type: [u8; 2], packet: &[u8]) -> FlowId {
        let mut bytes = vec![0; 22];
        bytes.extend(ether_type);
        bytes.extend(packet);
        FlowId::of(1, Frame::new(&bytes).expect("long enough"))
    }

    fn tcp_in_ipv4() -> [u8; 60] {
        let mut packet = [0; 60];
        packet[0] = 0x45;
        // "Don't fragment".
        packet[6] = 0x40;
        packet[9] = TCP;
        packet
    }

    #[test]
    fn addresses_and_ports_select_the_flow_and_nothing_else_does() {
        let mut tcp_in_ipv6 = [0; 60];
        tcp_in_ipv6[6] = TCP;
        let cases = [
            (IPV4, tcp_in_ipv4(), 12..24, [3, 5, 8, 10]),
            (IPV6, tcp_in_ipv6, 8..44, [1, 4, 5, 7]),
        ];
        for (ether_type, packet, key, other_fields) in cases {
            for byte in other_fields.into_iter().chain(key.end..packet.len()) {
                assert_eq!(flows(ether_type, &packet, byte).len(), 1, "byte {byte}");
            }
            for byte in key {
                assert!(flows(ether_type, &packet, byte).len() > 128, "byte {byte}");
            }
        }
    }

    #[test]
    fn all_fragments_of_a_packet_have_one_flow() {
        let mut first = tcp_in_ipv4();
        first[6] = 0x20;
        let mut last = tcp_in_ipv4();
        last[6] = 0;
        last[7] = 5;
        assert_eq!(flows(IPV4, &first, 20), flows(IPV4, &last, 21));
    }

    proptest! {
        #[test]
        fn arbitrary_packets_have_a_flow(packet in proptest::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(flow(IPV4, &packet).0 < FLOWS);
            prop_assert!(flow(IPV6, &packet).0 < FLOWS);
        }
    }
}
