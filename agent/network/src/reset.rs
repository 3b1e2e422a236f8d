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
    time::Duration,
};

use socket2::{Domain, Protocol, Socket, Type};

use crate::{
    activity::{self, Activity},
    conntrack::{self, Endpoint, Translation},
};

/// The protocol of a socket that takes packets with their IP header.
const RAW: i32 = 255;
const TCP: u8 = 6;
/// Data that arrives this long after its request may be part of a download or a stream.
const STREAM_MIN: Duration = Duration::from_millis(500);
/// A stream whose last data came this long before that of other connections was over when its host fell silent.
const STREAM_GAP_MAX: Duration = Duration::from_secs(5);

/// Must follow the change of the rules. `local` are the addresses of this node's containers.
pub(crate) async fn connections_of(
    gone: &BTreeSet<Ipv4Addr>,
    local: &BTreeSet<Ipv4Addr>,
) -> io::Result<()> {
    let mut endpoints = conntrack::forget_gone(gone).await?;
    endpoints.retain(|endpoint| {
        local.contains(endpoint.local.ip()) && !gone.contains(endpoint.local.ip())
    });
    provoke(endpoints)
}

/// Resets the connections on which a container waits for one of these tasks, and those that cannot be inspected. Must
/// follow the change of the rules.
pub(crate) async fn requests_to(
    silent: &BTreeSet<Ipv4Addr>,
    local: &BTreeSet<Ipv4Addr>,
) -> io::Result<()> {
    let mut clients: BTreeSet<_> = conntrack::clients_of(silent).await?.into_iter().collect();
    clients.retain(|client| local.contains(client.local.ip()));
    if clients.is_empty() {
        return Ok(());
    }
    let activity =
        activity::of_addresses(clients.iter().map(|client| *client.local.ip()).collect()).await;
    let silences = clients
        .iter()
        .filter_map(|client| Some(activity.get(client)?.since_received));
    let silence = silences.min().unwrap_or_default();
    clients.retain(|client| {
        !activity
            .get(client)
            .is_some_and(|one| is_idle(one, silence))
    });
    conntrack::forget_clients(silent, &clients).await?;
    provoke(clients.into_iter().collect::<Vec<_>>())
}

/// Returns whether the client has the response to its last request. No client has received data for `silence`.
fn is_idle(client: &Activity, silence: Duration) -> bool {
    let is_streaming = client.since_received < silence + STREAM_GAP_MAX
        && client.since_sent > client.since_received + STREAM_MIN;
    !client.has_sent_last && !is_streaming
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_idle_unless_it_waits_or_downloads() {
        let is_idle = |sent_ms, received_ms| {
            is_idle(
                &Activity {
                    since_received: Duration::from_millis(received_ms),
                    since_sent: Duration::from_millis(sent_ms),
                    awaits_response: received_ms < sent_ms,
                    has_sent_last: sent_ms < received_ms,
                    has_queued_data: false,
                },
                Duration::from_secs(5),
            )
        };
        assert!(is_idle(5_020, 5_000));
        assert!(is_idle(90_000, 60_000), "a slow query that is over");
        assert!(!is_idle(60_000, 90_000), "a slow query");
        assert!(!is_idle(60_000, 5_000), "a download");
    }
}
