//! Changes in the network namespace of a container that Docker Engine has attached. They disappear with it.
//!
//! Other hosts derive a container's Ethernet address from its IP address. Engines 28.0 to 29.2 ignore the requested
//! one when they connect a container that exists, so it is corrected here.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use muster_types::network::ethernet_address;
use rtnetlink::LinkUnspec;
use tokio::runtime::Builder;

use super::{
    kernel::{Kernel, Link, Snapshot},
    links,
};

/// Runs `work` in the network namespace of a container's first process.
pub(super) async fn enter(
    process: i32,
    work: impl AsyncFnOnce(Kernel, Snapshot) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    crate::namespace::run_in(process, move || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let kernel = Kernel::connect()?;
            let snapshot = kernel.snapshot().await?;
            work(kernel, snapshot).await
        })
    })
    .await
}

/// Returns the interface with this address.
pub(super) fn interface(snapshot: &Snapshot, address: Ipv4Addr) -> io::Result<&Link> {
    let mut addresses = snapshot.addresses.iter();
    let found = addresses.find(|found| found.address == IpAddr::V4(address));
    found
        .and_then(|found| snapshot.links.iter().find(|link| link.index == found.link))
        .ok_or_else(|| io::Error::other(format!("the container lacks its address {address}")))
}

/// Turns on an IPv4 parameter of an interface.
pub(super) fn enable(link: &Link, parameter: &str) -> io::Result<()> {
    let name = &link.name;
    links::set_kernel_parameter(&format!("/proc/sys/net/ipv4/conf/{name}/{parameter}"))
}

/// Gives the container's interfaces with these IP addresses the Ethernet addresses that other hosts expect.
pub async fn set_ethernet_addresses(process: i32, addresses: Vec<Ipv4Addr>) -> io::Result<()> {
    enter(process, async move |kernel, snapshot| {
        for address in addresses {
            let link = interface(&snapshot, address)?;
            let mac = ethernet_address(address).to_vec();
            if link.mac != mac {
                // Containers of this host may know the old address. The kernel announces the new one.
                enable(link, "arp_notify")?;
                let message = LinkUnspec::new_with_name(&link.name).address(mac).build();
                links::change(&kernel, message).await?;
            }
        }
        Ok(())
    })
    .await
}
