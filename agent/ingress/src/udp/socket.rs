//! The socket of a published UDP port. Replies leave from the address that the client sent to,
//! which matters on hosts with several addresses.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    cmsg_space, libc,
    sys::socket::{
        AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType,
        SockaddrIn, SockaddrStorage, bind, recvmsg, sendmsg, setsockopt, socket, sockopt,
    },
};
use tokio::{io::Interest, net::UdpSocket};

/// A client, and the address of this host that it sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub(super) client: SocketAddr,
    /// `None` for IPv6, where the kernel chooses the address.
    own: Option<Ipv4Addr>,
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
        crate::ports::allow_any_address(&socket)?;
        let address = SockaddrStorage::from(SocketAddr::new(ip, port));
        bind(socket.as_raw_fd(), &address)?;
        if ip.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        }
        Ok(socket)
    }

    /// Takes a socket of [`Published::bind`].
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        UdpSocket::from_std(socket.into()).map(Self)
    }

    fn is_ipv4(&self) -> bool {
        self.0.local_addr().is_ok_and(|address| address.is_ipv4())
    }

    /// Returns the length of the datagram and its sender.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
        if !self.is_ipv4() {
            let (length, client) = self.0.recv_from(buffer).await?;
            return Ok((length, Peer { client, own: None }));
        }
        let receive = || receive(&self.0, buffer);
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub(super) async fn send(&self, bytes: &[u8], peer: Peer) -> io::Result<()> {
        match (peer.client, peer.own) {
            (SocketAddr::V4(client), Some(own)) => {
                let send = || send(&self.0, bytes, client, own);
                self.0.async_io(Interest::WRITABLE, send).await
            }
            (client, _) => self.0.send_to(bytes, client).await.map(drop),
        }
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
    let mut parts = [IoSliceMut::new(buffer)];
    let mut control = cmsg_space!(libc::in_pktinfo);
    let message = recvmsg::<SockaddrIn>(
        socket.as_raw_fd(),
        &mut parts,
        Some(&mut control),
        MsgFlags::empty(),
    )?;
    let own = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        _ => None,
    });
    let client = message
        .address
        .ok_or_else(|| io::Error::other("a datagram without a sender"))?;
    let client = SocketAddrV4::from(client).into();
    Ok((message.bytes, Peer { client, own }))
}

fn send(socket: &UdpSocket, bytes: &[u8], to: SocketAddrV4, own: Ipv4Addr) -> io::Result<()> {
    let address = libc::in_addr {
        s_addr: u32::from_ne_bytes(own.octets()),
    };
    let info = libc::in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: address,
        ipi_addr: address,
    };
    sendmsg(
        socket.as_raw_fd(),
        &[IoSlice::new(bytes)],
        &[ControlMessage::Ipv4PacketInfo(&info)],
        MsgFlags::empty(),
        Some(&SockaddrIn::from(to)),
    )?;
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
