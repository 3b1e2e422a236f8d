//! Docker's names for networks and their options.

/// Name of the network that a host has without containers.
pub const HOST: &str = "host";
/// Driver of the cluster's networks.
pub const DRIVER: &str = "overlay";
/// Scope of the cluster's networks.
pub const SCOPE: &str = "swarm";
/// Option of a network whose traffic between hosts is encrypted. Its value means nothing to Docker.
pub const ENCRYPTED: &str = "encrypted";
/// Option for the size of packets.
pub const MTU: &str = "com.docker.network.driver.mtu";
