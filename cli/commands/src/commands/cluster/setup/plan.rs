//! The decisions of `cluster setup`: which cluster is meant, what each host needs, and which hosts are rejected. Pure.

use std::net::IpAddr;

use muster_proto::v1;
use muster_types::{
    node::{PORT_DEFAULT, Role},
    parse::{self, Address},
    quorum,
    show::counted,
};

use crate::{
    commands::cluster::{
        facts::HostFacts,
        packages::{self, Version},
        shell::SshAddress,
    },
    error::Error,
    view::NodeView,
};

/// Three managers survive the loss of one. Two survive no loss, so smaller clusters get one.
const MANAGERS_USUAL: usize = 3;

/// A host on the command line.
#[derive(Clone, Debug)]
pub(super) struct InspectedHost {
    /// As the user has typed it.
    pub(super) name: String,
    /// The address of its daemon for `--host`.
    pub(super) url: String,
    pub(super) facts: HostFacts,
    /// The version of the daemon, if one responds.
    pub(super) daemon_version: Option<Version>,
    pub(super) member: Option<v1::Member>,
    /// From `--advertise-addr`.
    pub(super) requested_address: Option<Address>,
}

impl InspectedHost {
    /// Returns the address at which other nodes reach this host. IPv4 comes first, because all hosts need one family,
    /// and ssh may have chosen IPv6 for only some of them.
    pub(super) fn address(&self) -> Result<Address, Error> {
        let member = self.member.as_ref();
        let advertised = member.and_then(|member| parse::address(&member.advertise_addr).ok());
        let ssh_address = self.facts.ssh_address.filter(|ip| !ip.is_loopback());
        let observed = ssh_address
            .filter(IpAddr::is_ipv4)
            .or(self.facts.outward_address)
            .or(ssh_address)
            .map(|ip| Address {
                host: ip.to_string(),
                port: None,
            });
        advertised
            .or_else(|| self.requested_address.clone())
            .or_else(|| self.facts.configured_address.clone())
            .or(observed)
            .ok_or_else(|| {
                Error::Failed(format!(
                    "cannot determine the address at which other hosts reach {0}; name it with --advertise-addr \
                     {0}=ADDRESS",
                    self.name
                ))
            })
    }

    /// Returns the version of a complete installation whose daemon runs.
    fn working_version(&self) -> Option<Version> {
        self.daemon_version
            .filter(|version| self.facts.version == Some(*version) && !self.facts.is_interrupted)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterSize {
    pub(super) nodes: usize,
    pub(super) managers: usize,
}

impl ClusterSize {
    pub(super) fn of(nodes: &[NodeView]) -> Self {
        let managers = nodes.iter().filter(|node| node.role == Role::Manager);
        Self {
            nodes: nodes.len(),
            managers: managers.count(),
        }
    }
}

/// The change of a host's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Keep { node_id: String, role: Role },
    Promote { node_id: String },
    Init { address: Address },
    Join { role: Role, address: Address },
}

impl Step {
    /// Returns whether the host is not in the cluster yet.
    pub(super) fn is_new(&self) -> bool {
        match self {
            Step::Init { .. } | Step::Join { .. } => true,
            Step::Keep { .. } | Step::Promote { .. } => false,
        }
    }
}

#[derive(Debug)]
pub(super) struct HostPlan {
    pub(super) needs_package: bool,
    pub(super) step: Step,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// In the order of the command line.
    pub(super) hosts: Vec<HostPlan>,
    pub(super) warning: Option<String>,
}

/// Returns the `--advertise-addr` of each host. The flag may name a host without its user and port.
pub(super) fn requested_addresses(
    hosts: &[SshAddress],
    flags: &[(SshAddress, Address)],
) -> Result<Vec<Option<Address>>, Error> {
    let mut addresses = vec![None; hosts.len()];
    for (named, address) in flags {
        let matching: Vec<usize> = (0..hosts.len())
            .filter(|&index| hosts[index] == *named || hosts[index].name() == named.to_string())
            .collect();
        let [index] = matching[..] else {
            return Err(Error::Usage(format!(
                "--advertise-addr names {named}, which is not exactly one of the hosts; write the host as in the \
                 list, such as {}={address}",
                hosts[0]
            )));
        };
        if addresses[index].replace(address.clone()).is_some() {
            return Err(Error::Usage(format!(
                "--advertise-addr names {named} twice; leave one out"
            )));
        }
    }
    Ok(addresses)
}

/// Returns the index of a working manager, or `None` if the cluster does not exist yet. The first host decides which
/// cluster is meant, so a host that is in a cluster by mistake does not draw the others into it.
pub(super) fn find_manager(hosts: &[InspectedHost]) -> Result<Option<usize>, Error> {
    check_distinct(hosts)?;
    for host in hosts {
        check_membership(host, &hosts[0])?;
    }
    if hosts[0].member.is_none() {
        return Ok(None);
    }
    let working = hosts.iter().position(|host| {
        let member = host.member.as_ref();
        member.is_some_and(|member| member.manager && !member.leaderless)
    });
    if working.is_none() {
        check_leader(hosts)?;
    }
    working.map(Some).ok_or_else(|| {
        Error::Failed(format!(
            "{} is a worker of a cluster, and none of the hosts is a manager; name one of its managers first",
            hosts[0].name
        ))
    })
}

fn check_distinct(hosts: &[InspectedHost]) -> Result<(), Error> {
    for (index, host) in hosts.iter().enumerate() {
        let identity = &host.facts.identity;
        let twin = hosts[..index].iter().find(|other| {
            other.name == host.name || (!identity.is_empty() && other.facts.identity == *identity)
        });
        if let Some(twin) = twin {
            return Err(Error::Usage(format!(
                "{} and {} are the same host; name each host once",
                twin.name, host.name
            )));
        }
    }
    Ok(())
}

fn check_membership(host: &InspectedHost, first: &InspectedHost) -> Result<(), Error> {
    let name = &host.name;
    let url = &host.url;
    let Some(member) = &host.member else {
        if host.facts.has_node_data && !host.facts.is_running {
            return Err(Error::Failed(format!(
                "{name} is in a cluster, but its daemon does not respond; run `systemctl restart muster` there"
            )));
        }
        return Ok(());
    };
    let cluster_id = &member.cluster_id;
    let Some(first_member) = &first.member else {
        return Err(Error::Failed(format!(
            "{name} is in a cluster already, and {} is not; to add hosts to that cluster, name one of its managers \
             first; for a new cluster, leave {name} out",
            first.name
        )));
    };
    if first_member.cluster_id != *cluster_id {
        return Err(Error::Failed(format!(
            "{name} is in another cluster ({cluster_id}) than {}; leave it out, or take it out of that cluster \
             with `muster -H {url} leave`",
            first.name
        )));
    }
    if member.locked {
        return Err(Error::Failed(format!(
            "the manager {name} is locked; run `muster -H {url} unlock`, and then this command again"
        )));
    }
    Ok(())
}

/// `node_ids` are those that a working manager lists. A host that was removed while it was down may not know it yet.
pub(super) fn check_members(hosts: &[InspectedHost], node_ids: &[&str]) -> Result<(), Error> {
    for host in hosts {
        if let Some(member) = &host.member
            && !node_ids.contains(&member.node_id.as_str())
        {
            return Err(Error::Failed(format!(
                "{} was removed from the cluster; to add it again, first run `muster -H {} leave --force`",
                host.name, host.url
            )));
        }
    }
    check_leader(hosts)
}

fn check_leader(hosts: &[InspectedHost]) -> Result<(), Error> {
    for host in hosts {
        if host.member.as_ref().is_some_and(|member| member.leaderless) {
            return Err(Error::Failed(format!(
                "{} reaches no leader; see which managers are missing with `muster -H {} status`",
                host.name, host.url
            )));
        }
    }
    Ok(())
}

/// `manager` is the result of [`find_manager`], and `package` the version of the offered packages.
pub(super) fn make(
    hosts: &[InspectedHost],
    manager: Option<usize>,
    size: ClusterSize,
    package: Option<Version>,
    requested_managers: Option<usize>,
) -> Result<Plan, Error> {
    check_addresses(hosts)?;
    let new_count = hosts.iter().filter(|host| host.member.is_none()).count();
    let members = hosts.iter().filter_map(|host| host.member.as_ref());
    let worker_count = members.filter(|member| !member.manager).count();
    let managers = count_managers(size, new_count, worker_count, requested_managers)?;
    let mut new_managers = (managers - size.managers).min(new_count);
    let mut promotions = managers - size.managers - new_managers;

    let mut planned = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        let step = match &host.member {
            Some(member) if !member.manager && promotions > 0 => {
                promotions -= 1;
                Step::Promote {
                    node_id: member.node_id.clone(),
                }
            }
            Some(member) => Step::Keep {
                node_id: member.node_id.clone(),
                role: role(member.manager),
            },
            None => {
                let address = host.address()?;
                let role = role(new_managers > 0);
                new_managers = new_managers.saturating_sub(1);
                if index == 0 {
                    Step::Init { address }
                } else {
                    Step::Join { role, address }
                }
            }
        };
        let needs_package =
            step.is_new() && needs_package(host, &hosts[manager.unwrap_or(0)], package)?;
        planned.push(HostPlan {
            needs_package,
            step,
        });
    }
    let is_short = size.nodes + new_count >= MANAGERS_USUAL && managers == 1;
    let warning = if is_short && new_count > 0 && requested_managers.is_none() {
        Some("the cluster stops when its only manager fails; add two with `muster node promote NODE NODE`".to_owned())
    } else {
        quorum::advice(managers)
    };
    Ok(Plan {
        hosts: planned,
        warning,
    })
}

fn role(is_manager: bool) -> Role {
    if is_manager {
        Role::Manager
    } else {
        Role::Worker
    }
}

fn check_addresses(hosts: &[InspectedHost]) -> Result<(), Error> {
    let mut taken: Vec<(Address, &str)> = Vec::new();
    for host in hosts {
        let name = host.name.as_str();
        let address = host.address()?.or_port(PORT_DEFAULT);
        if let Some(requested) = &host.requested_address
            && (requested.host != address.host
                || requested
                    .port
                    .is_some_and(|port| Some(port) != address.port))
        {
            return Err(Error::Failed(format!(
                "{name} is in the cluster at {address} already; leave its --advertise-addr out"
            )));
        }
        // The probes would miss this for a member, which sends no greeting.
        if hosts.len() > 1 && address.ip().is_some_and(|ip| ip.is_loopback()) {
            let next_step = if host.member.is_some() {
                "set another --advertise-addr in its /etc/muster/daemon.env, and restart its daemon"
                    .to_owned()
            } else {
                format!("name one that the others reach with --advertise-addr {name}=ADDRESS")
            };
            return Err(Error::Failed(format!(
                "{name} has the address {address}, which leads every host to itself; {next_step}"
            )));
        }
        if let Some((_, other)) = taken.iter().find(|(other, _)| *other == address) {
            return Err(Error::Failed(format!(
                "{other} and {name} both have the address {address}; name addresses at which they reach each other \
                 with --advertise-addr {name}=ADDRESS"
            )));
        }
        taken.push((address, name));
    }
    Ok(())
}

/// Returns the number of managers after the command. It is never below the present one.
fn count_managers(
    size: ClusterSize,
    new_count: usize,
    worker_count: usize,
    requested: Option<usize>,
) -> Result<usize, Error> {
    let possible = size.managers + new_count + worker_count;
    match requested {
        Some(count) if count < size.managers => Err(Error::Failed(format!(
            "the cluster has {} already; leave --managers out, or demote some with `muster node demote NODE`",
            counted(size.managers, "manager")
        ))),
        Some(count) if count > possible => Err(Error::Usage(format!(
            "these hosts allow at most {}; name more hosts, or lower --managers",
            counted(possible, "manager")
        ))),
        Some(count) => Ok(count),
        None if new_count > 0 && possible >= MANAGERS_USUAL => {
            Ok(size.managers.max(MANAGERS_USUAL))
        }
        None => Ok(size.managers.max(1)),
    }
}

/// All new hosts get one version. `first` is the cluster's manager, or the host that starts the cluster.
fn needs_package(
    host: &InspectedHost,
    first: &InspectedHost,
    package: Option<Version>,
) -> Result<bool, Error> {
    let cluster_version = first.daemon_version.filter(|_| first.member.is_some());
    match (package, cluster_version) {
        (Some(package), Some(cluster)) if package < cluster => Err(Error::Failed(format!(
            "the package has version {package}, which is older than the cluster's {cluster}; name a package of \
             {cluster}"
        ))),
        (Some(package), Some(cluster)) if package > cluster => Err(Error::Failed(format!(
            "the package has version {package}, and the cluster runs {cluster}; name a package of {cluster}, or let \
             `muster cluster upgrade` upgrade the cluster first"
        ))),
        (Some(package), _) => Ok(host.working_version() != Some(package)),
        (None, _) => match host.working_version() {
            Some(version) if Some(version) == first.daemon_version => Ok(false),
            Some(_) | None => Err(packages::missing()),
        },
    }
}

#[cfg(test)]
mod tests;
