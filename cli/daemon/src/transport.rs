//! The sockets and ports of the daemon, its connections to other nodes, and the ways to a manager.

pub(crate) mod access;
pub(crate) mod advertise;
pub(crate) mod api_sockets;
pub(crate) mod dial;
pub(crate) mod manager_addresses;
pub(crate) mod managers;
pub(crate) mod port;
pub(crate) mod proxy;
pub(crate) mod relayed;
pub(crate) mod socket;
