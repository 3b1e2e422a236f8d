//! Resets the TCP connections that containers of this host have with an address that is gone, or with a former
//! primary.
//!
//! A client that waits for a response sends nothing, so no rule could reset its connection. A reset must also
//! have the exact sequence number, which only the container knows. The container therefore gets a SYN in the
//! name of its peer. It replies with an ACK (RFC 5961), and the rules of this host reply to that with a reset.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use socket2::{Domain, Protocol, Socket, Type};

use crate::conntrack::{self, Endpoint, Translation};

/// The protocol of a socket that takes packets with their IP header.
const RAW: i32 = 255;
const TCP: u8 = 6;

/// Must follow the change of the rules. `local` are the addresses of this node's containers.
pub(crate) async fn connections_of(gone: Ipv4Addr, local: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    let mut endpoints = conntrack::forget_established(gone).await?;
    endpoints
        .retain(|endpoint| local.contains(endpoint.local.ip()) && *endpoint.local.ip() != gone);
    provoke(endpoints)
}

/// Resets the connections to a service that do not lead to its primary. Must follow the change of the rules.
pub(crate) async fn former_primaries(primary: Translation) -> io::Result<()> {
    provoke(conntrack::forget_other_than(primary).await?)
}

fn provoke(endpoints: Vec<Endpoint>) -> io::Result<()> {
    if endpoints.is_empty() {
        return Ok(());
    }
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(RAW)))?;
    for endpoint in endpoints {
        socket.send_to(
            &syn(endpoint),
            &SocketAddrV4::new(*endpoint.local.ip(), 0).into(),
        )?;
    }
    Ok(())
}

/// The kernel fills in the length and the checksum of the IP header.
fn syn(Endpoint { local, peer }: Endpoint) -> Vec<u8> {
    let addresses = [peer.ip().octets(), local.ip().octets()].concat();
    let ports = [peer.port().to_be_bytes(), local.port().to_be_bytes()].concat();
    // Sequence numbers, the length of the header with the flag SYN, window, checksum and urgent pointer.
    let mut tcp = [&ports[..], &[0; 8], &[0x50, 0x02], &[0; 6]].concat();
    let summed = [&addresses[..], &[0, TCP, 0, 20], &tcp].concat();
    let words = summed
        .chunks(2)
        .map(|word| u16::from_be_bytes([word[0], word[1]]));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    tcp[16..18].copy_from_slice(&(!sum).to_be_bytes());
    [
        &[0x45, 0, 0, 0, 0, 0, 0, 0, 64, TCP, 0, 0][..],
        &addresses,
        &tcp,
    ]
    .concat()
}
