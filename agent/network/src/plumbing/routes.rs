//! Subnets that this host uses already. Networks must not overlap them.

use std::{collections::BTreeSet, io, net::IpAddr};

use futures_util::TryStreamExt;
use muster_types::network::Subnet;
use rtnetlink::{
    RouteMessageBuilder,
    packet_route::route::{RouteAddress, RouteAttribute, RouteMessage},
};

use super::kernel::{Kernel, Link, Snapshot, io_error};

/// Table with the host's own addresses.
const LOCAL: u32 = 255;
/// Length of names of TAP devices, which begin with `t` and continue with parts of ids.
const TAP_CHARS: usize = 15;
/// Routes with shorter prefixes stand for the default route. VPN clients split it into halves so
/// that they do not have to replace it.
const PREFIX_MIN: u8 = 2;

/// Subnets that this host has routes to or addresses in, except those of Muster's own interfaces and
/// the default route, and single addresses that it needs. In order, without repetitions.
pub async fn routes_of_host() -> io::Result<Vec<Subnet>> {
    let kernel = Kernel::connect()?;
    let snapshot = kernel.snapshot().await?;
    used(&kernel, &snapshot).await
}

pub(super) async fn used(kernel: &Kernel, snapshot: &Snapshot) -> io::Result<Vec<Subnet>> {
    used_beside(kernel, snapshot, is_own).await
}

/// Returns the subnets that the host uses through other interfaces than those that `is_own` names.
pub(super) async fn used_beside(
    kernel: &Kernel,
    snapshot: &Snapshot,
    is_own: impl Fn(&Link) -> bool,
) -> io::Result<Vec<Subnet>> {
    // The kernel lists links, addresses and routes in turn. A link that is not listed may be a bridge that is just new.
    let foreign: BTreeSet<u32> = snapshot
        .links
        .iter()
        .filter(|link| !is_own(link))
        .map(|link| link.index)
        .collect();
    let routes = routes(kernel).await?;
    let routes = routes.iter().filter_map(|route| subnet(route, &foreign));
    let addresses = snapshot.addresses.iter().filter_map(|a| match a.address {
        IpAddr::V4(address) if foreign.contains(&a.link) => Some(Subnet::around(address, a.prefix)),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    });
    let mut subnets: BTreeSet<Subnet> = routes.chain(addresses).collect();
    for needed in super::needed::addresses() {
        // A server in one of Muster's own networks is reached there.
        let is_in_own = snapshot.addresses.iter().any(|a| {
            let has_it = |address| Subnet::around(address, a.prefix).contains(needed);
            matches!(a.address, IpAddr::V4(address) if has_it(address))
        });
        if !is_in_own && !subnets.iter().any(|subnet| subnet.contains(needed)) {
            subnets.insert(Subnet::around(needed, 32));
        }
    }
    Ok(subnets.into_iter().collect())
}

/// Returns the smallest MTU of the host's default routes, or `None` without such a route.
pub async fn default_mtu() -> io::Result<Option<u32>> {
    let kernel = Kernel::connect()?;
    mtu(&kernel, &kernel.snapshot().await?).await
}

/// Returns the MTU of the path to an address, as far as the kernel knows it. Sends nothing.
pub fn path_mtu(to: std::net::SocketAddr) -> io::Result<u32> {
    use rustix::net::sockopt::{ip_mtu, ipv6_mtu};
    let socket =
        socket2::Socket::new(socket2::Domain::for_address(to), socket2::Type::DGRAM, None)?;
    socket.connect(&to.into())?;
    Ok(if to.is_ipv4() {
        ip_mtu(&socket)?
    } else {
        ipv6_mtu(&socket)?
    })
}

/// Returns the largest packet that every default route of the host takes, or `None` without such a
/// route.
pub(super) async fn mtu(kernel: &Kernel, snapshot: &Snapshot) -> io::Result<Option<u32>> {
    let routes = routes(kernel).await?;
    let defaults = routes
        .iter()
        .filter(|route| route.header.destination_prefix_length == 0);
    let leaves = |index: u32| {
        let is_way = |route: &RouteMessage| route.attributes.contains(&RouteAttribute::Oif(index));
        defaults.clone().any(is_way)
    };
    let ways = snapshot.links.iter().filter(|link| leaves(link.index));
    Ok(ways.map(|link| link.mtu).min())
}

async fn routes(kernel: &Kernel) -> io::Result<Vec<RouteMessage>> {
    kernel
        .handle
        .route()
        .get(RouteMessageBuilder::<std::net::Ipv4Addr>::new().build())
        .execute()
        .try_collect()
        .await
        .map_err(io_error)
}

fn is_own(link: &Link) -> bool {
    let name = &link.name;
    let is_tap = name.len() == TAP_CHARS
        && name.starts_with('t')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    name.starts_with("mu-") || name.starts_with("mx-") || is_tap
}

fn subnet(route: &RouteMessage, foreign: &BTreeSet<u32>) -> Option<Subnet> {
    let prefix = route.header.destination_prefix_length;
    let mut table = u32::from(route.header.table);
    let mut first = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => first = Some(*address),
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Oif(link) if !foreign.contains(link) => return None,
            _ => {}
        }
    }
    (table != LOCAL && prefix >= PREFIX_MIN).then_some(Subnet::around(first?, prefix))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_route_counts_only_through_a_link_that_is_known_to_be_foreign() {
        let first = Ipv4Addr::new(10, 64, 0, 0);
        let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(first, 20);
        let route = route.output_interface(7).build();
        assert_eq!(subnet(&route, &[7].into()), Some(Subnet::around(first, 20)));
        assert_eq!(subnet(&route, &[2].into()), None);
    }
}
