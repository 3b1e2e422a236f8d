//! Ports of the host that the shim keeps for its container. nftables rules lead to the container, so
//! nobody ever connects to these sockets. They make a second process with the same port fail.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::{AsRawFd, OwnedFd},
};

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, getsockname, listen,
    setsockopt, socket, sockopt,
};

use crate::{Error, PortReservation, Protocol, Result};

/// Reserves the ports. Returns the sockets, and the reservations with their final ports.
pub(crate) fn reserve(wanted: &[PortReservation]) -> Result<(Vec<OwnedFd>, Vec<PortReservation>)> {
    let mut sockets = Vec::new();
    let mut reserved = Vec::new();
    for port in wanted {
        let ip = port.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let address = SocketAddr::new(ip, port.published);
        let (socket, published) = match port.protocol {
            Protocol::Tcp => tcp(address),
            Protocol::Udp => udp(address),
        }
        .map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Error::Failed(format!(
                "port {address} of this host is in use by another process; stop it, or publish \
                 another port"
            )),
            _ => Error::failed(
                format_args!("cannot reserve port {address} of this host"),
                error,
            ),
        })?;
        sockets.push(socket);
        reserved.push(PortReservation {
            published,
            ..port.clone()
        });
    }
    Ok((sockets, reserved))
}

/// Without `listen`, so the host refuses connections that no nftables rule leads on.
fn tcp(address: SocketAddr) -> io::Result<(OwnedFd, u16)> {
    match bound(address, false) {
        // Connections of a process that has exited block the port for a minute. Only a socket that
        // listens can have it then, and keep it from others.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let (socket, port) = bound(address, true)?;
            listen(&socket, Backlog::new(0)?)?;
            Ok((socket, port))
        }
        other => other,
    }
}

fn bound(address: SocketAddr, is_shared: bool) -> io::Result<(OwnedFd, u16)> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let socket = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, sockopt::ReuseAddr, &is_shared)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    let bound: SockaddrStorage = getsockname(socket.as_raw_fd())?;
    let v4 = bound.as_sockaddr_in().map(|bound| bound.port());
    let v6 = || bound.as_sockaddr_in6().map(|bound| bound.port());
    Ok((socket, v4.or_else(v6).unwrap_or(address.port())))
}

fn udp(address: SocketAddr) -> io::Result<(OwnedFd, u16)> {
    let socket = UdpSocket::bind(address)?;
    let port = socket.local_addr()?.port();
    Ok((socket.into(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connections_do_not_block_a_port() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(address).unwrap();
        // The side that closes first keeps the connection for a minute.
        drop(listener.accept().unwrap());
        drop(client);
        // Unlike a drop, this also closes the copy in a process that another test is starting.
        let fd = std::os::fd::AsRawFd::as_raw_fd(&listener);
        nix::sys::socket::shutdown(fd, nix::sys::socket::Shutdown::Both).unwrap();
        drop(listener);
        let port = PortReservation {
            host_ip: Some(address.ip()),
            published: address.port(),
            target: 80,
            protocol: Protocol::Tcp,
        };
        let _reserved = reserve(std::slice::from_ref(&port)).unwrap();
        reserve(&[port]).unwrap_err();
    }

    #[test]
    fn a_port_belongs_to_one_container() {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let port = PortReservation {
                host_ip: Some(Ipv4Addr::LOCALHOST.into()),
                published: 0,
                target: 80,
                protocol,
            };
            let (_sockets, reserved) = reserve(&[port]).unwrap();
            assert_ne!(reserved[0].published, 0);
            let Err(Error::Failed(why)) = reserve(&reserved) else {
                panic!("the port was reserved twice");
            };
            assert!(why.contains("in use by another process"), "{why}");
        }
    }
}
