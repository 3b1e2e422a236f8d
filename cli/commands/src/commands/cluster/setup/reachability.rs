//! Checks that the hosts reach each other's ports for nodes before anything is installed, and prints the commands for
//! their firewalls.
//!
//! A firewall that rejects a connection can look exactly like a closed port. Each new host therefore listens at its
//! port during the check. It greets with its name, because a wrong address may lead to another of the hosts.

use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};
use muster_types::{
    node::{NodeState, PORT_DEFAULT},
    parse::{self, Address},
};

use super::{PARALLEL_MAX, Target, firewall, plan::InspectedHost, wait::with_progress};
use crate::{
    commands::cluster::{facts::Firewall, shell::RunningScript},
    context::BatchOutcome,
    error::Error,
    out::Out,
    view::NodeView,
};

const LISTEN_SCRIPT: &str = include_str!("listen.sh");
const PROBE_SCRIPT: &str = include_str!("probe.sh");

/// A node of the planned cluster.
#[derive(Debug)]
struct Peer {
    name: String,
    address: Address,
    is_new: bool,
    /// Whether a daemon or the listener of this check accepts connections there.
    is_listening: bool,
    /// Only known for a host on the command line.
    firewall: Option<Firewall>,
}

impl Peer {
    fn port(&self) -> u16 {
        self.address.port.unwrap_or(PORT_DEFAULT)
    }

    /// Returns the line that a client receives first. Only the listener of this check sends one.
    fn greeting(&self) -> &str {
        if self.is_new && self.is_listening {
            &self.name
        } else {
            ""
        }
    }
}

/// `nodes` are those that the cluster has already.
pub(super) async fn check(
    targets: &[Target],
    hosts: &[InspectedHost],
    nodes: &[NodeView],
    out: &mut Out,
) -> Result<(), Error> {
    if !targets.iter().any(|target| target.step.is_new()) {
        return Ok(());
    }
    let mut peers = peers(targets, hosts, nodes)?;
    let probing = probe_all(targets, &mut peers);
    let blocked = with_progress("the check of the network", out, probing).await?;

    let mut batch = BatchOutcome::default();
    for (index, peer) in peers.iter().enumerate() {
        let source = blocked.iter().position(|paths| paths.contains(&index));
        if let Some(kind) = &peer.firewall
            && (peer.is_new || source.is_some())
        {
            let others = peers.iter().filter(|other| other.address != peer.address);
            let others: Vec<_> = others.map(|other| other.address.ip()).collect();
            out.note(firewall::instructions(
                &peer.name,
                kind,
                peer.port(),
                &others,
            ));
        }
        if let Some(source) = source {
            batch.note(Err(unreachable(&peers[source], peer)), out)?;
        }
    }
    batch.outcome()
}

/// Returns the named hosts in their order, and then the other nodes that are up.
fn peers(
    targets: &[Target],
    hosts: &[InspectedHost],
    nodes: &[NodeView],
) -> Result<Vec<Peer>, Error> {
    let mut peers = Vec::new();
    for (target, host) in targets.iter().zip(hosts) {
        peers.push(Peer {
            name: host.name.clone(),
            address: host.address()?,
            is_new: target.step.is_new(),
            is_listening: !target.step.is_new(),
            firewall: host.facts.firewall.clone(),
        });
    }
    for node in nodes {
        let mut members = hosts.iter().filter_map(|host| host.member.as_ref());
        let is_named = members.any(|member| member.node_id == node.id);
        if !is_named
            && node.state == NodeState::Ready
            && let Ok(address) = parse::address(&node.address)
        {
            peers.push(Peer {
                name: format!("node {}", node.hostname()),
                address,
                is_new: false,
                is_listening: true,
                firewall: None,
            });
        }
    }
    Ok(peers)
}

/// Returns the result of [`probe`] for each target.
async fn probe_all(targets: &[Target], peers: &mut [Peer]) -> Result<Vec<Vec<usize>>, Error> {
    let listeners: Vec<Option<RunningScript>> = stream::iter(targets.iter().zip(peers.iter()))
        .map(|(target, peer)| listen(target, peer))
        .buffered(PARALLEL_MAX)
        .try_collect()
        .await?;
    for (peer, listener) in peers.iter_mut().zip(&listeners) {
        if let Some(listener) = listener {
            peer.is_listening = listener.first_line == "listening";
        }
    }
    let peers: &[Peer] = peers;
    let blocked: Result<Vec<Vec<usize>>, Error> = stream::iter(targets.iter().enumerate())
        .map(|(index, target)| probe(target, index, peers))
        .buffered(PARALLEL_MAX)
        .try_collect()
        .await;
    // The daemons need the ports.
    join_all(listeners.into_iter().flatten().map(RunningScript::stop)).await;
    blocked
}

async fn listen(target: &Target, peer: &Peer) -> Result<Option<RunningScript>, Error> {
    if !peer.is_new {
        return Ok(None);
    }
    // A router may forward another advertised port to the usual one.
    let mut ports = vec![PORT_DEFAULT.to_string(), peer.port().to_string()];
    ports.dedup();
    let mut args = vec![peer.name.as_str()];
    args.extend(ports.iter().map(String::as_str));
    target.shell.start(LISTEN_SCRIPT, &args).await.map(Some)
}

/// Returns the indexes of the peers that `peers[source]` cannot reach. Paths between members are not probed.
async fn probe(target: &Target, source: usize, peers: &[Peer]) -> Result<Vec<usize>, Error> {
    let destinations: Vec<usize> = (0..peers.len())
        .filter(|&index| index != source && (peers[source].is_new || peers[index].is_new))
        .collect();
    if destinations.is_empty() {
        return Ok(Vec::new());
    }
    let words = |index: usize| {
        [
            peers[index].address.host.clone(),
            peers[index].port().to_string(),
            peers[index].greeting().to_owned(),
        ]
    };
    let args: Vec<String> = destinations.iter().copied().flat_map(words).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let output = target.shell.run(PROBE_SCRIPT, &args).await?;
    Ok(destinations
        .into_iter()
        .filter(|&index| is_blocked(&peers[index], &output))
        .collect())
}

/// `output` is that of the probe's script.
fn is_blocked(peer: &Peer, output: &str) -> bool {
    let prefix = format!("{} {} ", peer.address.host, peer.port());
    let mut failures = output.lines().filter_map(|line| line.strip_prefix(&prefix));
    failures.any(|failure| failure != "refused" || peer.is_listening)
}

fn unreachable(source: &Peer, destination: &Peer) -> Error {
    let port = destination.port();
    let next_step = if destination.firewall.is_some() {
        "open its firewall with the commands above, and run this command again".to_owned()
    } else if destination.is_new {
        format!(
            "open TCP port {port} between the hosts, or name an address that the others reach with \
             --advertise-addr {}=ADDRESS",
            destination.name
        )
    } else {
        format!("open TCP port {port} between the hosts, and run this command again")
    };
    Error::Failed(format!(
        "{} cannot reach {} at {}, so no host was changed; {next_step}",
        source.name,
        destination.name,
        destination.address.clone().or_port(port)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_connection_shows_a_firewall_only_if_the_port_is_open() {
        let mut peer = Peer {
            name: "b".to_owned(),
            address: parse::address("10.0.0.2").unwrap(),
            is_new: true,
            is_listening: true,
            firewall: None,
        };
        assert!(is_blocked(&peer, "10.0.0.2 7377 refused\n"));
        assert!(!is_blocked(&peer, "10.0.0.22 7377 refused\n"));
        peer.is_listening = false;
        assert!(!is_blocked(&peer, "10.0.0.2 7377 refused\n"));
        assert!(is_blocked(&peer, "10.0.0.2 7377 unreachable\n"));
    }
}
