//! Problems that nodes have measured: memory, disks and firewalls.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::NodeId,
    node::{Node, NodeState},
    observation::{DiskUser, FullDisk, MemoryShortage},
    problem::{Problem, ProblemCause, SubjectKind},
    show,
    stack::owner,
};

use super::LeaderFacts;
use crate::{assign, cluster::liveness::Liveness, services::progress::Down, state::State};

/// Returns the nodes whose first probe by one of the `probers` has no result yet.
#[must_use]
pub fn unprobed(state: &State, liveness: &Liveness, probers: &[NodeId]) -> BTreeSet<NodeId> {
    let down: Down = liveness.all_down().map(|(node, _)| node).collect();
    let is_up = |node: &NodeId| is_up(liveness, *node);
    let peers = probers.iter().copied().filter(is_up).flat_map(|node| {
        let seen = liveness.observation(node);
        let ordered = assign::monitor_orders(state, node, &down).peers.into_keys();
        ordered.filter(move |peer| !seen.is_some_and(|seen| seen.probed.contains(peer)))
    });
    peers.filter(is_up).collect()
}

pub(super) fn is_up(liveness: &Liveness, node: NodeId) -> bool {
    liveness.of(node) == NodeState::Ready && !liveness.shutting_down().contains(&node)
}

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let liveness = facts.liveness;
    let is_up = |node: &&Node| is_up(liveness, node.id);
    let unknown = unprobed(state, liveness, facts.probers).into_iter();
    let mut causes: Vec<_> = unknown
        .map(|node| (node, ProblemCause::NodeUnknown))
        .collect();
    for node in state.nodes().filter(is_up) {
        let observed = liveness.observation(node.id);
        let shortage = observed.and_then(|observed| observed.memory_shortage);
        let of_memory =
            memory(state, node, shortage).map(|detail| ProblemCause::MemoryLow { detail });
        let of_disks = observed
            .iter()
            .flat_map(|observed| &observed.full_disks)
            .map(disk);
        causes.extend(of_disks.chain(of_memory).map(|cause| (node.id, cause)));
    }
    let problem = |(node, cause)| Problem::new(SubjectKind::Node, facts.node_name(node), cause);
    let mut problems: Vec<Problem> = causes.into_iter().map(problem).collect();
    problems.extend(of_exposed_ports(state, facts));
    problems
}

fn of_exposed_ports(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let mut ports = BTreeMap::<_, (&str, Vec<String>)>::new();
    for node in state.nodes().filter(|node| is_up(facts.liveness, node.id)) {
        let observed = facts.liveness.observation(node.id);
        for exposed in observed.iter().flat_map(|observed| &observed.exposed_ports) {
            let key = (exposed.service, exposed.port, exposed.protocol);
            let (_, nodes) = ports.entry(key).or_insert((&exposed.firewall, Vec::new()));
            nodes.push(facts.node_name(node.id));
        }
    }
    let mut problems = Vec::new();
    for ((service, port, protocol), (firewall, nodes)) in ports {
        let Some(service) = state.service(service) else {
            continue;
        };
        let cause = ProblemCause::PortExposed {
            nodes,
            detail: format!("{port}/{protocol}"),
            firewall: firewall.to_owned(),
        };
        problems.push(Problem {
            stack: owner(&service.spec.labels).map(str::to_owned),
            ..Problem::new(SubjectKind::Service, &service.spec.name, cause)
        });
    }
    problems
}

fn memory(state: &State, node: &Node, shortage: Option<MemoryShortage>) -> Option<String> {
    let limit = || show::bytes(node.task_memory());
    match shortage {
        Some(MemoryShortage::Tasks) => Some(format!(
            "its tasks use nearly all of the {} that it has for them, or more",
            limit()
        )),
        Some(MemoryShortage::Pressure) => {
            Some("its host is short of memory, and processes stall".to_owned())
        }
        None => {
            let reserved = state.reserved_memory(node.id);
            // A node whose engine has never responded has no size.
            (1..reserved).contains(&node.task_memory()).then(|| {
                format!(
                    "its tasks reserve {}, and it has {} for them",
                    show::bytes(reserved),
                    limit()
                )
            })
        }
    }
}

fn disk(disk: &FullDisk) -> ProblemCause {
    let what = if disk.is_of_inodes { "inodes" } else { "space" };
    let users = disk.users.iter().map(|(user, bytes)| match user {
        DiskUser::Service(name) => format!("service {name} ({})", show::bytes(*bytes)),
        DiskUser::Volume(name) => format!("volume {name} ({})", show::bytes(*bytes)),
    });
    let former = disk.former_data.iter();
    let users = users
        .chain(former.map(|(name, bytes)| {
            format!("former data of volume {name} ({})", show::bytes(*bytes))
        }));
    ProblemCause::DiskLow {
        detail: format!(
            "the disk of {} has used {} % of its {what}",
            disk.path, disk.used_percent
        ),
        users: users.collect(),
    }
}
