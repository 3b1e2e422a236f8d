//! TCP ports that no other test can get.

use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// Returns a port on which nothing listens, and which the kernel assigns to no other socket until this process
/// exits. A server can listen there with `SO_REUSEADDR`, which Rust and Go set by default.
#[must_use]
pub fn reserve_port() -> u16 {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    socket.bind(&any.into()).expect("a free port");
    socket.set_reuse_address(true).expect("a socket option");
    let address = socket.local_addr().expect("a bound socket");
    std::mem::forget(socket);
    address.as_socket().expect("an IP address").port()
}

/// Like [`reserve_port`], at 127.0.0.1.
#[must_use]
pub fn reserve_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, reserve_port()).into()
}

#[cfg(test)]
mod tests {
    use std::{
        io::ErrorKind,
        net::{TcpListener, TcpStream},
    };

    #[test]
    fn a_reserved_port_is_closed_and_only_goes_to_a_server_that_names_it() {
        let reserved = [(); 100].map(|()| super::reserve_address());
        for _ in 0..2_000 {
            let drawn = TcpListener::bind("127.0.0.1:0").unwrap();
            assert!(!reserved.contains(&drawn.local_addr().unwrap()));
        }
        let refused = TcpStream::connect(reserved[0]).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let _server = TcpListener::bind(reserved[0]).unwrap();
        TcpStream::connect(reserved[0]).unwrap();
    }
}
