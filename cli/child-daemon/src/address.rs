//! Addresses for daemons that run on one machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

/// Default port of nodes.
pub const PORT: u16 = 7377;

/// Addresses of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonAddress {
    /// Command that starts the daemon in another network namespace, such as `nsenter --net=FILE`.
    /// Empty for the machine's own namespace.
    pub prefix: Vec<String>,
    pub listen: SocketAddr,
    /// Address at which other nodes reach the daemon.
    pub address: SocketAddr,
}

impl From<SocketAddr> for DaemonAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            prefix: Vec::new(),
            listen: address,
            address,
        }
    }
}

/// A network of loopback addresses, `127.A.B.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loopback([u8; 2]);

impl Loopback {
    /// Draws a network at random so that two clusters are unlikely to collide. The nodes' port is
    /// free there, unless this machine has no such network.
    #[must_use]
    pub fn random() -> Self {
        const TRIES: usize = 20;
        let draw = || {
            let [a, b] = rand::random::<u16>().to_be_bytes();
            // The odd second octet excludes the machine's own 127.0.0.1.
            Self([a | 1, b])
        };
        let mut drawn = std::iter::repeat_with(draw).take(TRIES);
        drawn
            .find(|network| network.is_free(PORT))
            .unwrap_or_else(draw)
    }

    #[must_use]
    pub fn address(self, number: usize) -> Ipv4Addr {
        let [a, b] = self.0;
        Ipv4Addr::new(127, a, b, 11 + number as u8)
    }

    #[must_use]
    pub fn place(self, number: usize) -> DaemonAddress {
        SocketAddr::from((self.address(number), PORT)).into()
    }

    /// Returns whether a port is free at the addresses of the first three nodes.
    #[must_use]
    pub fn is_free(self, port: u16) -> bool {
        (0..3).all(|number| TcpListener::bind((self.address(number), port)).is_ok())
    }
}
