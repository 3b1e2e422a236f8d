//! Bridges, their addresses and their ports.
//!
//! Nodes that share a host share the bridge of a network. Each adds its own gateway address. The
//! bridge has the Ethernet address that belongs to the oldest gateway address on it, because that is
//! the source address of packets that the host sends into the network.

use std::{collections::BTreeMap, fs, io, net::Ipv4Addr};

use muster_types::network::ethernet_address;
use rtnetlink::{
    LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVxlan,
    packet_route::link::{LinkAttribute, LinkMessage},
};

use super::{
    desired::{DesiredNetwork, Tunnel},
    entries,
    kernel::{Address, Kernel, Link, LinkKind, Port, Snapshot, addresses_of, io_error},
    leave::is_tunnel,
    rules::VXLAN_PORT,
};

/// Settings of a port that leads to other hosts. Nothing is learned or sent to everybody there,
/// since every receiver is known. Frames may leave through the port that they came from: a
/// connection that comes too late for a task goes on to a task on another host.
const TUNNEL: Port = Port {
    hairpin: true,
    learning: false,
    floods: false,
    proxies_arp: true,
};

/// Returns the bridge of the network, and whether it had to be made.
pub(super) async fn bridge(
    kernel: &Kernel,
    snapshot: &Snapshot,
    want: &DesiredNetwork,
) -> io::Result<(Link, bool)> {
    if let Some(link) = snapshot.link(&want.bridge) {
        return match link.kind {
            LinkKind::Bridge { .. } => Ok((link.clone(), false)),
            LinkKind::Vxlan { .. } | LinkKind::Other => Err(io::Error::other(format!(
                "the interface {} is not a bridge; remove it with \"ip link del {0}\"",
                want.bridge
            ))),
        };
    }
    let message = LinkMessageBuilder::<LinkBridge>::new(&want.bridge)
        .address(ethernet_address(want.gateway).to_vec())
        .nf_call_iptables(true)
        .build();
    let made = kernel.handle.link().add(message).execute().await;
    match made.map_err(io_error) {
        // Another node of this host was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        other => other?,
    }
    Ok((present(kernel, &want.bridge).await?, true))
}

pub(super) async fn present(kernel: &Kernel, name: &str) -> io::Result<Link> {
    let gone = || io::Error::other(format!("the interface {name} vanished again"));
    kernel.link(name).await?.ok_or_else(gone)
}

/// Corrects the bridge's own settings. Returns the names of those that were wrong.
pub(super) async fn set_up_bridge(
    kernel: &Kernel,
    bridge: &Link,
    want: &DesiredNetwork,
    is_new: bool,
) -> io::Result<Vec<&'static str>> {
    let checks = [
        (
            "nftables rules",
            bridge.kind == LinkKind::Bridge { is_filtered: true },
        ),
        ("MTU", bridge.mtu == want.mtu),
        ("state", bridge.is_up),
    ];
    let wrong: Vec<&str> = checks
        .into_iter()
        .filter(|(_, is_right)| !is_right)
        .map(|(name, _)| name)
        .collect();
    // A bridge takes the MTU of its ports until somebody sets it.
    if is_new || !wrong.is_empty() {
        let message = LinkBridge::new(&want.bridge)
            .mtu(want.mtu)
            .nf_call_iptables(true)
            .build();
        change(kernel, message).await?;
    }
    // Without this, the kernel removes the gateway addresses of all nodes with the oldest one.
    let promote = format!(
        "/proc/sys/net/ipv4/conf/{}/promote_secondaries",
        want.bridge
    );
    set_kernel_parameter(&promote)?;
    if want.internal {
        // The rules cover IPv4, and a container can give itself a link-local address.
        match set_kernel_parameter(&format!(
            "/proc/sys/net/ipv6/conf/{}/disable_ipv6",
            want.bridge
        )) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    } else {
        set_kernel_parameter("/proc/sys/net/ipv4/ip_forward")?;
    }
    Ok(wrong)
}

pub(super) fn set_kernel_parameter(path: &str) -> io::Result<()> {
    if fs::read_to_string(path)?.trim() == "0" {
        fs::write(path, "1").map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot write 1 to {path} ({error}); write it on the host"),
            )
        })?;
    }
    Ok(())
}

/// Gives the bridge its gateway address and virtual addresses, and takes away those that `is_stale`
/// names. Returns the addresses that were missing.
pub(super) async fn set_addresses(
    kernel: &Kernel,
    bridge: &Link,
    present: &[Address],
    want: &DesiredNetwork,
    is_stale: impl Fn(Ipv4Addr) -> bool,
) -> io::Result<Vec<Ipv4Addr>> {
    let virtual_addresses = want.virtual_addresses.iter().map(|address| (*address, 32));
    let mut missing: BTreeMap<Ipv4Addr, u8> = virtual_addresses.collect();
    missing.insert(want.gateway, want.subnet.prefix());
    // Docker takes the first address for the bridge's own, so the gateway address comes before all
    // virtual addresses.
    let has_gateway = addresses_of(present, bridge.index).any(|(_, found)| found.prefix < 32);
    for (address, found) in addresses_of(present, bridge.index) {
        if !has_gateway && want.subnet.contains(address) {
            remove_address(kernel, found).await?;
        } else if missing.get(&address) == Some(&found.prefix) {
            missing.remove(&address);
        } else if want.subnet.contains(address) && is_stale(address) {
            remove_address(kernel, found).await?;
        }
    }
    let gateway = missing.get_key_value(&want.gateway);
    let others = missing
        .iter()
        .filter(|(address, _)| **address != want.gateway);
    for (address, prefix) in gateway.into_iter().chain(others) {
        add_address(kernel, bridge.index, *address, *prefix).await?;
    }
    Ok(missing.into_keys().collect())
}

pub(super) async fn add_address(
    kernel: &Kernel,
    link: u32,
    address: Ipv4Addr,
    prefix: u8,
) -> io::Result<()> {
    let request = kernel.handle.address().add(link, address.into(), prefix);
    match request.execute().await.map_err(io_error) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

pub(super) async fn remove_address(kernel: &Kernel, address: &Address) -> io::Result<()> {
    let request = kernel.handle.address().del(address.message.clone());
    match request.execute().await.map_err(io_error) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
        other => other,
    }
}

/// Gives the bridge the Ethernet address that belongs to its oldest gateway address. Returns true if
/// it had another one.
pub(super) async fn set_mac(
    kernel: &Kernel,
    bridge: &Link,
    addresses: &[Address],
) -> io::Result<bool> {
    let oldest = addresses_of(addresses, bridge.index)
        .find(|(_, address)| !address.is_secondary && address.prefix < 32);
    let Some((oldest, _)) = oldest else {
        return Ok(false);
    };
    let mac = ethernet_address(oldest).to_vec();
    if bridge.mac == mac {
        return Ok(false);
    }
    let message = LinkUnspec::new_with_name(&bridge.name).address(mac).build();
    // The kernel forgets the neighbours of an interface that gets another Ethernet address.
    let neighbours = entries::neighbours(kernel, bridge.index).await?;
    change(kernel, message).await?;
    entries::restore(kernel, neighbours).await?;
    Ok(true)
}

/// Returns the port to other hosts, and whether it had to be made. It is `None` for an encrypted
/// network whose tunnels do not run.
pub(super) async fn tunnel(
    kernel: &Kernel,
    snapshot: &Snapshot,
    want: &DesiredNetwork,
) -> io::Result<(Option<Link>, bool)> {
    let found = snapshot.link(want.tunnel.name());
    let (name, number, source) = match &want.tunnel {
        Tunnel::Tap { .. } => return Ok((found.cloned(), false)),
        // All nodes of the network are on this host.
        Tunnel::Vxlan { .. } if want.remote.is_empty() => return Ok((found.cloned(), false)),
        Tunnel::Vxlan {
            name,
            number,
            source,
        } => (name, *number, *source),
    };
    let kind = LinkKind::Vxlan {
        number,
        source,
        port: VXLAN_PORT,
        learns: false,
    };
    match found {
        Some(link) if link.kind == kind => return Ok((Some(link.clone()), false)),
        Some(other) => remove_link(kernel, other.index).await?,
        None => {}
    }
    let mut message = LinkVxlan::new(name, number)
        .port(VXLAN_PORT)
        .learning(false);
    if let Some(source) = source {
        message = message.local(source);
    }
    let message = message.build();
    let made = kernel.handle.link().add(message).execute().await;
    match made.map_err(io_error) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        other => other?,
    }
    Ok((Some(present(kernel, name).await?), true))
}

/// Puts the interfaces of containers back into their bridge, from which the kernel releases them when
/// somebody removes the bridge. Their aliases identify them, also after a restart of this
/// process. Returns their number.
pub(super) async fn attach_released(
    kernel: &Kernel,
    snapshot: &Snapshot,
    bridge: &Link,
) -> io::Result<usize> {
    let released = |port: &&Link| port.bridge.is_none() && port.alias == bridge.name;
    let mut count = 0;
    for port in snapshot.links.iter().filter(released) {
        let message = LinkUnspec::new_with_index(port.index)
            .controller(bridge.index)
            .up()
            .build();
        change_port(kernel, message).await?;
        count += 1;
    }
    Ok(count)
}

/// Puts the port to other hosts into the bridge. Returns true if something was wrong with it.
pub(super) async fn set_up_tunnel(
    kernel: &Kernel,
    bridge: &Link,
    tunnel: &Link,
    want: &DesiredNetwork,
) -> io::Result<bool> {
    let is_attached = tunnel.bridge == Some(bridge.index);
    if !is_attached || tunnel.mtu != want.mtu || !tunnel.is_up {
        let message = LinkUnspec::new_with_name(&tunnel.name)
            .controller(bridge.index)
            .mtu(want.mtu)
            .up()
            .build();
        change(kernel, message).await?;
    } else if tunnel.port == TUNNEL {
        return Ok(false);
    }
    let message = LinkBridgePort::new(tunnel.index)
        .learning(TUNNEL.learning)
        .flood(TUNNEL.floods)
        .mcast_flood(TUNNEL.floods)
        .bcast_flood(TUNNEL.floods)
        .neigh_suppress(TUNNEL.proxies_arp)
        .hairpin(TUNNEL.hairpin)
        .build();
    change(kernel, message).await?;
    Ok(true)
}

/// Marks the interfaces of containers for [`attach_released`], and lets frames leave through the port
/// that they came from. A container that calls its own service or published port needs that.
pub(super) async fn settle_ports(
    kernel: &Kernel,
    snapshot: &Snapshot,
    bridge: &Link,
) -> io::Result<()> {
    for port in snapshot.ports(bridge.index) {
        if port.alias != bridge.name && !is_tunnel(&port.name, &bridge.name) {
            let alias = LinkAttribute::IfAlias(bridge.name.clone());
            let message = LinkUnspec::new_with_index(port.index)
                .append_extra_attribute(alias)
                .build();
            change_port(kernel, message).await?;
        }
        if !port.port.hairpin {
            let message = LinkBridgePort::new(port.index).hairpin(true).build();
            change_port(kernel, message).await?;
        }
    }
    Ok(())
}

/// Changes the interface of a container, which may have exited in the meantime.
async fn change_port(kernel: &Kernel, message: LinkMessage) -> io::Result<()> {
    match change(kernel, message).await {
        Err(error) if is_gone(&error) => Ok(()),
        other => other,
    }
}

pub(super) async fn remove_link(kernel: &Kernel, index: u32) -> io::Result<()> {
    match kernel
        .handle
        .link()
        .del(index)
        .execute()
        .await
        .map_err(io_error)
    {
        Err(error) if is_gone(&error) => Ok(()),
        other => other,
    }
}

pub(super) fn is_gone(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::ENODEV)
}

pub(super) async fn change(kernel: &Kernel, message: LinkMessage) -> io::Result<()> {
    let request = kernel.handle.link().change(message);
    request.execute().await.map_err(io_error)
}
