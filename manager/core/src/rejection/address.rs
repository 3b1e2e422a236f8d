//! Reasons why a service cannot have its fixed address.

use std::{fmt, net::Ipv4Addr};

use muster_types::network::Subnet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AddressError {
    #[error(
        "network {network} was created without a subnet of your choice, so no service can have the fixed address \
         {address} there; remove the network, as `muster down` does, and create it with a subnet"
    )]
    NoChosenSubnet { network: String, address: Ipv4Addr },
    #[error(
        "{address} is not an address for a host in {subnet}, the subnet of network {network}; choose one that is, or \
         remove the network, as `muster down` does, and create it with another subnet"
    )]
    OutsideOfSubnet {
        network: String,
        address: Ipv4Addr,
        subnet: Subnet,
    },
    #[error(
        "{user} has the address {address} in network {network} already; choose another address, or free all of them \
         with `muster down`, which keeps the data, and deploy again"
    )]
    Taken {
        network: String,
        address: Ipv4Addr,
        user: AddressUser,
    },
}

/// What has an address that a service demands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressUser {
    Gateway,
    Service(String),
    TaskOf(String),
    Container,
}

impl fmt::Display for AddressUser {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gateway => out.write_str("the gateway of a node"),
            Self::Service(name) => write!(out, "service {name}"),
            Self::TaskOf(name) => write!(out, "a task of service {name}"),
            Self::Container => out.write_str("a connected container"),
        }
    }
}
