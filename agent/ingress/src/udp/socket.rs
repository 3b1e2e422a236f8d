//! The socket of a published UDP port. Replies leave from the address that the client sent to,
//! which matters on hosts with several addresses.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    cmsg_space, libc,
    sys::socket::{
        AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType,
        SockaddrStorage, bind, recvmsg, sendmsg, setsockopt, socket, sockopt,
    },
};
use tokio::{io::Interest, net::UdpSocket};

/// A client, and the address of this host that it sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub(super) client: SocketAddr,
    /// `None` lets the kernel choose.
    own: Option<IpAddr>,
}

#[derive(Debug)]
pub(crate) struct Published(UdpSocket);

/// Maximum size of a datagram in bytes. IP allows no larger ones.
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_535;

impl Published {
    pub(crate) fn bind(ip: IpAddr, port: u16) -> io::Result<OwnedFd> {
        let family = if ip.is_ipv4() {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket(family, SockType::Datagram, flags, None)?;
        crate::ports::allow_any_address(&socket, ip)?;
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        if ip.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        let address = SockaddrStorage::from(SocketAddr::new(ip, port));
        bind(socket.as_raw_fd(), &address)?;
        Ok(socket)
    }

    /// Takes a socket of [`Published::bind`].
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        UdpSocket::from_std(socket.into()).map(Self)
    }

    /// Returns the length of the datagram and its sender.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
        let receive = || receive(&self.0, buffer);
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub(super) async fn send(&self, bytes: &[u8], peer: Peer) -> io::Result<()> {
        self.0
            .async_io(Interest::WRITABLE, || send(&self.0, bytes, peer))
            .await
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
    let mut parts = [IoSliceMut::new(buffer)];
    let mut control = cmsg_space!(libc::in_pktinfo, libc::in6_pktinfo);
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut parts,
        Some(&mut control),
        MsgFlags::empty(),
    )?;
    // An IPv4 datagram at an IPv6 socket has both. After a broadcast, only the first kind has an address of the host.
    let own = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr))
            .filter(|ip| ip.to_canonical().is_ipv6() && !ip.is_multicast()),
        _ => None,
    });
    let client = message.address.and_then(|from| {
        let ipv4 = from
            .as_sockaddr_in()
            .map(|from| SocketAddr::V4((*from).into()));
        ipv4.or_else(|| Some(SocketAddr::V6((*from.as_sockaddr_in6()?).into())))
    });
    let client = client.ok_or_else(|| io::Error::other("a datagram without a sender"))?;
    Ok((message.bytes, Peer { client, own }))
}

fn send(socket: &UdpSocket, bytes: &[u8], peer: Peer) -> io::Result<()> {
    let to = SockaddrStorage::from(peer.client);
    let with = |control: &[ControlMessage<'_>]| {
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(bytes)],
            control,
            MsgFlags::empty(),
            Some(&to),
        )
    };
    match peer.own {
        Some(IpAddr::V4(own)) => {
            let address = libc::in_addr {
                s_addr: u32::from_ne_bytes(own.octets()),
            };
            with(&[ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: address,
                ipi_addr: address,
            })])
        }
        Some(IpAddr::V6(own)) => with(&[ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
            ipi6_addr: libc::in6_addr {
                s6_addr: own.octets(),
            },
            ipi6_ifindex: 0,
        })]),
        None => with(&[]),
    }?;
    Ok(())
}

/// Receives a datagram from the task that the socket is connected to. Waiting needs no buffer.
pub(super) async fn receive_from_task(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        socket.readable().await?;
        let mut bytes = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        match socket.try_recv_buf(&mut bytes) {
            Ok(_) => return Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_socket_replies_in_both_families_from_the_address_of_the_request() {
        let any: IpAddr = "::".parse().unwrap();
        let published = Published::new(Published::bind(any, 0).unwrap()).unwrap();
        let port = published.0.local_addr().unwrap().port();
        for (from, to) in [("127.0.0.1", "127.0.0.2"), ("::1", "::1")] {
            let client = UdpSocket::bind((from, 0)).await.unwrap();
            client.send_to(b"a", (to, port)).await.unwrap();
            let (_, peer) = published.receive(&mut [0]).await.unwrap();
            assert_eq!(peer.own, to.parse().ok());
            published.send(b"b", peer).await.unwrap();
            assert_eq!(
                client.recv_from(&mut [0]).await.unwrap().1.ip().to_string(),
                to
            );
        }
    }
}
