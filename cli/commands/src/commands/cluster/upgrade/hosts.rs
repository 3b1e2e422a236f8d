//! Finds the host of each node, and checks it. Nothing here changes a host.
//!
//! A node does not know its address for ssh. The address comes from the command line or the context, or is derived from
//! the node's own. Whichever it is, a host counts only as the node that its daemon says it is. If an earlier run has
//! left the host without a daemon, the daemon's data directory says it.

use std::{collections::BTreeMap, net::SocketAddr};

use futures_util::{StreamExt as _, stream};
use muster_proto::v1;
use muster_types::node::NodeState;

use super::{
    super::{
        facts::HostFacts,
        packages::Version,
        shell::{Shell, SshAddress, SshFlags},
    },
    baseline::Baseline,
};
use crate::{
    connect::{Daemon, Host},
    context::BatchOutcome,
    error::Error,
    out::Out,
    view::NodeView,
};

/// Maximum number of hosts that are inspected at once. A jump host's sshd drops the eleventh pending login.
const LOGINS_MAX: usize = 8;

/// A host that is a member of some cluster.
#[derive(Debug)]
pub(super) struct NodeHost {
    pub(super) shell: Shell,
    pub(super) facts: HostFacts,
    pub(super) cluster_id: String,
    node_id: String,
    /// `None` if an earlier run has left the host without a daemon.
    pub(super) info: Option<v1::InfoResponse>,
}

impl NodeHost {
    fn member(&self) -> Option<&v1::Member> {
        self.info.as_ref()?.membership.as_ref()
    }

    pub(super) fn is_locked(&self) -> bool {
        self.member().is_some_and(|member| member.locked)
    }

    fn runs(&self, version: Version) -> bool {
        self.info
            .as_ref()
            .is_some_and(|info| info.version == version.to_string())
    }

    pub(super) fn has_installed(&self, version: Version) -> bool {
        self.runs(version) && !self.facts.is_interrupted
    }

    /// Returns whether an installation has restarted the daemon, or may still do so.
    pub(super) fn has_begun(&self, version: Version) -> bool {
        self.runs(version) || self.info.is_none() || self.facts.is_interrupted
    }
}

/// Returns what a daemon reports about itself, including whether it has a leader.
pub(super) async fn info(daemon: &Daemon) -> Result<v1::InfoResponse, Error> {
    let request = v1::InfoRequest {
        state_digest: false,
        quorum: true,
    };
    Ok(daemon.local().info(request).await?.into_inner())
}

async fn inspect(address: &SshAddress, flags: SshFlags) -> Result<NodeHost, Error> {
    let (shell, facts) = Shell::open(address, flags).await?;
    if !facts.is_running {
        if Baseline::stored(&facts).is_none() || facts.node_id.is_empty() {
            return Err(Error::Failed(format!(
                "no muster daemon runs on {address}; start it there with `systemctl start muster`, or read why it \
                 fails with `journalctl -u muster`, and repeat this command"
            )));
        }
        return Ok(NodeHost {
            shell,
            cluster_id: facts.cluster_id.clone(),
            node_id: facts.node_id.clone(),
            facts,
            info: None,
        });
    }
    let info = info(&shell.daemon().await?).await?;
    let Some(member) = info.membership.clone() else {
        return Err(Error::Failed(format!(
            "{address} is in no cluster; name only hosts of the cluster"
        )));
    };
    Ok(NodeHost {
        shell,
        facts,
        cluster_id: member.cluster_id,
        node_id: member.node_id,
        info: Some(info),
    })
}

/// Reports the error of each host before it fails, so the user can repair all of them at once.
fn collect(results: Vec<Result<NodeHost, Error>>, out: &mut Out) -> Result<Vec<NodeHost>, Error> {
    let mut hosts = Vec::new();
    let mut batch = BatchOutcome::default();
    for result in results {
        batch.note(result.map(|host| hosts.push(host)), out)?;
    }
    batch.outcome()?;
    Ok(hosts)
}

/// Inspects the hosts that the user has named.
pub(super) async fn named(
    addresses: &[SshAddress],
    flags: SshFlags,
    out: &mut Out,
) -> Result<Vec<NodeHost>, Error> {
    let inspections = stream::iter(addresses).map(|address| inspect(address, flags));
    collect(inspections.buffered(LOGINS_MAX).collect().await, out)
}

/// Inspects the hosts that respond, and returns each node once.
pub(super) async fn responding(addresses: &[SshAddress]) -> Vec<NodeHost> {
    let inspections = stream::iter(addresses).map(|address| inspect(address, SshFlags::default()));
    let results: Vec<_> = inspections.buffered(LOGINS_MAX).collect().await;
    let mut hosts: Vec<NodeHost> = Vec::new();
    for host in results.into_iter().flatten() {
        if hosts.iter().all(|other| other.node_id != host.node_id) {
            hosts.push(host);
        }
    }
    hosts
}

/// Returns the way to the cluster of the named hosts, through those that may be managers.
pub(super) fn managers_among(named: &[NodeHost]) -> Result<Host, Error> {
    let managers = named
        .iter()
        .filter(|host| host.member().is_none_or(|member| member.manager));
    let urls: Vec<String> = managers.map(|host| host.shell.url()).collect();
    if urls.is_empty() {
        return Err(Error::Usage(
            "none of these hosts is a manager; name one of the managers too".to_owned(),
        ));
    }
    let mut host: Host = urls.join(",").parse().map_err(Error::Usage)?;
    host.is_batch = true;
    Ok(host)
}

/// Returns the host of each node by the node's id. `managers` has the addresses of the nodes that are not `named`.
pub(super) async fn of_nodes(
    cluster_id: &str,
    nodes: &[NodeView],
    named: Vec<NodeHost>,
    managers: &Host,
    out: &mut Out,
) -> Result<BTreeMap<String, NodeHost>, Error> {
    let mut hosts: BTreeMap<String, NodeHost> = BTreeMap::new();
    for host in named {
        let shell = &host.shell;
        if host.cluster_id != cluster_id {
            return Err(Error::Failed(format!(
                "{shell} is in another cluster than {managers}; leave it out, or choose its cluster with --context"
            )));
        }
        if !nodes.iter().any(|node| node.id == host.node_id) {
            return Err(Error::Failed(format!(
                "{shell} was removed from the cluster; leave it out"
            )));
        }
        if let Some(first) = hosts.get(&host.node_id) {
            return Err(Error::Usage(format!(
                "{} and {shell} are the same host; name it once",
                first.shell
            )));
        }
        hosts.insert(host.node_id.clone(), host);
    }
    let others = nodes.iter().filter(|node| !hosts.contains_key(&node.id));
    let searches = stream::iter(others).map(|node| find(node, managers));
    let results: Vec<_> = searches.buffered(LOGINS_MAX).collect().await;
    for host in collect(results, out)? {
        hosts.insert(host.node_id.clone(), host);
    }
    Ok(hosts)
}

/// Inspects a node that the user has not named. It accepts no new ssh key, because a private address may lead to a
/// stranger from the user's network.
async fn find(node: &NodeView, managers: &Host) -> Result<NodeHost, Error> {
    let name = node.hostname();
    let advertised = node
        .address
        .parse::<SocketAddr>()
        .ok()
        .map(|address| address.ip());
    let address = managers.ssh_address(&node.id, advertised);
    let Some(address) = address.and_then(|url| url.parse::<SshAddress>().ok()) else {
        return Err(Error::Usage(format!(
            "the ssh address of {name} is unknown; add it to this command as USER@HOST"
        )));
    };
    match inspect(&address, SshFlags::default()).await {
        Ok(host) if host.node_id == node.id => Ok(host),
        Ok(_) => Err(Error::Failed(format!(
            "{address} is another host than {name}; add the address of {name} to this command as USER@HOST"
        ))),
        Err(error) if node.state == NodeState::Down => Err(Error::Failed(format!(
            "{name} is down: {error}\nif the host is gone for good, remove it with `muster node rm --force {}`",
            node.id
        ))),
        Err(error) => Err(Error::Failed(format!(
            "{name}: {error}\nif it has another address or a new ssh key, add it to this command as USER@HOST"
        ))),
    }
}
