//! Finds out whether this host can have networks.

use std::{collections::BTreeMap, io, path::Path};

use muster_types::id::NodeId;
use rtnetlink::{LinkBridge, LinkMessageBuilder, LinkVxlan, packet_route::link::LinkMessage};
use tokio::process::Command;

use super::{
    kernel::{Kernel, io_error},
    links, nft,
    rules::{FIRST_VXLAN, Rules, table},
};
use crate::view::View;

/// Switches with which all bridges of a host pass their packets to the nftables rules.
const GLOBAL_SWITCHES: [&str; 3] = [
    "/proc/sys/net/bridge/bridge-nf-call-iptables",
    "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
    "/proc/sys/net/bridge/bridge-nf-call-arptables",
];
const TUN: &str = "/dev/net/tun";
/// Port of the VXLAN device that is made for a moment. Nothing sends there.
const TRIAL_PORT: u16 = 7378;

/// Returns the reason why this host cannot have networks, as a sentence with the remedy.
///
/// It makes a bridge and a VXLAN device and removes them again, because only this shows the rights
/// of the process and loads the kernel's modules. With `has_links` this has worked before, and is left
/// out. Other processes on the host watch interfaces.
pub async fn probe(has_links: bool) -> Result<(), String> {
    probe_modules(has_links).await?;
    probe_nft().await
}

/// The part of [`probe`] that concerns the kernel's modules.
pub async fn probe_modules(has_links: bool) -> Result<(), String> {
    if !has_links {
        try_links().await?;
    }
    load_bridge_filter().await
}

/// Checks the device that encrypted networks need.
pub fn probe_tap() -> Result<(), String> {
    let device = std::fs::File::options().read(true).write(true).open(TUN);
    device.map(drop).map_err(|error| {
        format!(
            "encrypted networks need {TUN}, which cannot be opened ({error}); run `modprobe tun`"
        )
    })
}

/// The part of [`probe`] that concerns the `nft` command and the kernel's nftables.
pub async fn probe_nft() -> Result<(), String> {
    let node = NodeId::from_bits(0);
    let example = Rules::new(&View::empty(node), &BTreeMap::new(), &BTreeMap::new());
    let balance = format!(
        "add chain ip {table} trial\nadd rule ip {table} trial numgen random mod 2 0 dnat to \
         192.0.2.1\n",
        table = table(node)
    );
    let text = example.whole() + &balance;
    nft::check(&text).await.map_err(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            error.to_string()
        } else {
            format!(
                "this host does not accept nftables rules ({error}); use nftables 1.0 or newer \
                 and a kernel with nf_tables"
            )
        }
    })
}

async fn try_links() -> Result<(), String> {
    let kernel = Kernel::connect().map_err(|error| {
        format!("this process cannot query the kernel for interfaces ({error}); run it as root")
    })?;
    let bridge = LinkMessageBuilder::<LinkBridge>::new("mu-probe").build();
    try_link(&kernel, "mu-probe", "bridge", bridge).await?;
    let vxlan = LinkVxlan::new("mx-probe", FIRST_VXLAN - 1)
        .port(TRIAL_PORT)
        .build();
    try_link(&kernel, "mx-probe", "vxlan", vxlan).await
}

async fn try_link(
    kernel: &Kernel,
    name: &str,
    module: &str,
    message: LinkMessage,
) -> Result<(), String> {
    let made = kernel.handle.link().add(message).execute().await;
    match made.map_err(io_error) {
        Ok(()) => {}
        // Another node of this host tries the same.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(
                "this process has no right to change network interfaces; run it as root or with \
                 the capability CAP_NET_ADMIN"
                    .to_owned(),
            );
        }
        Err(error) => {
            return Err(format!(
                "the kernel makes no {module} interface ({error}); load its module with \
                 \"modprobe {module}\" or use a kernel that has it"
            ));
        }
    }
    let remove = async {
        if let Some(link) = kernel.link(name).await? {
            links::remove_link(kernel, link.index).await?;
        }
        io::Result::Ok(())
    };
    remove
        .await
        .map_err(|error| format!("cannot remove {name} ({error}); run \"ip link del {name}\""))
}

/// Loads `br_netfilter`, without which packets between containers pass no nftables rules. The module
/// begins to filter all bridges of the host, so this switches it off again. Muster's bridges have it
/// on one by one.
async fn load_bridge_filter() -> Result<(), String> {
    let is_loaded = || Path::new(GLOBAL_SWITCHES[0]).exists();
    if is_loaded() {
        return Ok(());
    }
    let loaded = Command::new("modprobe").arg("br_netfilter").output().await;
    if !is_loaded() {
        let reason = match loaded {
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(missing_bridge_filter(&reason));
    }
    for switch in GLOBAL_SWITCHES {
        std::fs::write(switch, "0")
            .map_err(|error| format!("cannot write 0 to {switch}: {error}; write it as root"))?;
    }
    Ok(())
}

/// The daemon's unit hides the kernel's modules, so `reason` does not say whether the host has this one.
fn missing_bridge_filter(reason: &str) -> String {
    format!(
        "the kernel module br_netfilter is not loaded and could not be loaded ({reason}); run \
         \"modprobe br_netfilter\" on the host, and if it is not found, first install the kernel's extra modules \
         (on Rocky, Alma and RHEL: \"dnf install kernel-modules-extra-$(uname -r)\")"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_missing_module_names_its_package() {
        let advice = missing_bridge_filter("Module br_netfilter not found");
        assert!(advice.contains("(Module br_netfilter not found)"));
        assert!(advice.contains("dnf install kernel-modules-extra-$(uname -r)"));
    }
}
