//! The address at which other nodes reach this one, and the check that it leads to this host. A
//! manager must reach itself at its own address, because its own agent dials it, too.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use muster_manager::membership::{self, reachability};
use muster_raft::platform::network::HostNetwork;
use tokio::{
    net::TcpListener,
    time::{Instant, sleep},
};

use crate::{identity::record::hex, transport::port::probe};

/// Maximum time to retry the check at startup. The host's network may come up after its daemon.
const NETWORK_MAX: Duration = Duration::from_secs(6);
/// Delay between attempts.
const NETWORK_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns the first of these that is set: the address in the command, the address that the daemon
/// was started with, the listen address if it is a single address, the address of the interface
/// that leads to other networks, by IPv4 or else by IPv6.
pub(crate) fn choose(
    requested: &str,
    configured: Option<&str>,
    listen: SocketAddr,
) -> anyhow::Result<String> {
    let said = if requested.is_empty() {
        configured
    } else {
        Some(requested)
    };
    if let Some(text) = said {
        return match muster_types::parse::address(text) {
            Ok(address) => {
                let address = address.or_port(listen.port()).to_string();
                // A host may advertise its own loopback address, because a cluster may consist of
                // this host alone.
                membership::address(&address, &address)
                    .map_err(|status| anyhow!("{}", status.message()))
            }
            Err(error) => bail!("{error}"),
        };
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    match outward_ipv4().or_else(outward_ipv6) {
        Some(ip) => Ok(SocketAddr::new(ip, listen.port()).to_string()),
        None => bail!(
            "cannot determine which address of this host other nodes reach; name it with \
             --advertise-addr, or use --advertise-addr 127.0.0.1 for a cluster of this host alone"
        ),
    }
}

/// Returns the new address of a node that was at `before`.
pub(crate) fn moved(before: &str, configured: &str, listen: SocketAddr) -> anyhow::Result<String> {
    let address = choose("", Some(configured), listen)?;
    // Other nodes know this node, and a loopback address would lead each of them to itself.
    membership::address(&address, before).map_err(|status| anyhow!("{}", status.message()))
}

/// Rejects an address that does not lead to `listener`. The listener serves nothing else during
/// the check.
pub(crate) async fn check(address: &str, listener: &TcpListener) -> anyhow::Result<()> {
    let word = hex(&rand::random::<[u8; 16]>());
    let reached = tokio::select! {
        reached = reachability::check(&HostNetwork, address, &word) => reached,
        Err(error) = probe::respond(listener, &word) => {
            return Err(error).context("cannot listen for this host's own check of its address");
        }
    };
    let Err(why) = reached else { return Ok(()) };
    check_family(address, listener.local_addr()?)?;
    Err(elsewhere(address, &why.to_string()))
}

pub(crate) fn check_family(address: &str, listen: SocketAddr) -> anyhow::Result<()> {
    if listen.is_ipv4()
        && address
            .parse()
            .is_ok_and(|at: SocketAddr| at.ip().to_canonical().is_ipv6())
    {
        bail!(
            "{address} is an IPv6 address, but the daemon listens on {listen}; start it with --listen-addr '[::]:{}'",
            listen.port()
        );
    }
    Ok(())
}

/// Same as [`check`], with retries for a host that may have just started.
pub(crate) async fn check_patiently(address: &str, listener: &TcpListener) -> anyhow::Result<()> {
    let deadline = Instant::now() + NETWORK_MAX;
    loop {
        match check(address, listener).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(error) => tracing::warn!("{error:#}; trying again for a while"),
        }
        sleep(NETWORK_RETRY_DELAY).await;
    }
}

/// Returns the error for an address that leads to another host or to none.
pub(crate) fn elsewhere(address: &str, why: &str) -> anyhow::Error {
    anyhow!(
        "{address} does not lead to this host ({why}), so no node would reach it there; name an \
         address of this host with --advertise-addr, or see \"Behind NAT\" in docs/daemon.md"
    )
}

pub(crate) fn outward_ipv4() -> Option<IpAddr> {
    outward(Ipv4Addr::UNSPECIFIED.into(), [192, 0, 2, 1].into())
}

pub(crate) fn outward_ipv6() -> Option<IpAddr> {
    outward(
        Ipv6Addr::UNSPECIFIED.into(),
        [0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into(),
    )
    .filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local() || ip.is_loopback()))
}

/// Returns the local address from which this host reaches `target`.
pub(crate) fn towards(target: IpAddr) -> Option<IpAddr> {
    match target {
        IpAddr::V4(_) => outward(Ipv4Addr::UNSPECIFIED.into(), target),
        IpAddr::V6(_) => outward(Ipv6Addr::UNSPECIFIED.into(), target),
    }
}

/// Returns the local address that a packet to another network would carry. Connecting a UDP socket
/// only looks up the route and sends nothing. The target is from a block reserved for documentation.
fn outward(any: IpAddr, target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_address_wins_and_gets_the_listen_port() {
        let listen = "0.0.0.0:7377".parse().unwrap();
        assert_eq!(
            choose("10.0.0.9", Some("10.0.0.1"), listen).unwrap(),
            "10.0.0.9:7377"
        );
        assert_eq!(
            choose("", Some("10.0.0.1:9"), listen).unwrap(),
            "10.0.0.1:9"
        );
        assert_eq!(
            choose("", None, "127.0.0.2:7400".parse().unwrap()).unwrap(),
            "127.0.0.2:7400"
        );
        assert!(choose("not an address", None, listen).is_err());
    }

    #[tokio::test]
    async fn an_address_leads_here_if_this_host_responds_at_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own = listener.local_addr().unwrap().to_string();
        check(&own, &listener).await.unwrap();
        check_patiently(&own, &listener).await.unwrap();
        let other = muster_lab::reserve_address().to_string();
        let said = check(&other, &listener).await.unwrap_err().to_string();
        assert!(
            said.starts_with(&format!("{other} does not lead to this host")),
            "{said}"
        );
    }

    #[test]
    fn an_address_that_leads_nobody_here_is_rejected() {
        let listen = "0.0.0.0:7377".parse().unwrap();
        for (text, why) in [
            ("0.0.0.0", "stands for every address"),
            ("[::]:7377", "stands for every address"),
            ("224.0.0.1", "address of many hosts"),
            ("10.0.0.1:0", "has no port"),
        ] {
            for said in [
                choose(text, None, listen),
                choose("", Some(text), listen),
                moved("10.0.0.1:7377", text, listen),
            ] {
                let said = said.unwrap_err().to_string();
                assert!(said.contains(why), "{text}: {said}");
            }
        }
        assert_eq!(choose("127.0.0.1", None, listen).unwrap(), "127.0.0.1:7377");
        assert_eq!(
            moved("127.0.0.1:7377", "127.0.0.2", listen).unwrap(),
            "127.0.0.2:7377"
        );
        let said = moved("10.0.0.1:7377", "127.0.0.1", listen)
            .unwrap_err()
            .to_string();
        assert!(said.contains("leads every host to itself"), "{said}");
    }
}
