//! The name, role, state and usage of each node, as several pages show them.

use muster_proto::v1::{self, Availability, NodeState};
use muster_types::problem::SubjectKind;

use crate::{
    parts::{Tone, is_about},
    view::View,
};

pub(super) fn all<'a>(view: &View<'a>) -> impl Iterator<Item = (&'a str, &'a v1::Node)> + use<'a> {
    view.cluster
        .nodes
        .iter()
        .filter_map(|one| Some((one.name.as_str(), one.node.as_ref()?)))
}

pub(super) fn role(node: &v1::Node) -> &'static str {
    match (node.leader, node.manager.is_some()) {
        (true, _) => "leader",
        (false, true) => "manager",
        (false, false) => "worker",
    }
}

pub(super) fn state(view: &View<'_>, name: &str, node: &v1::Node) -> (Tone, &'static str) {
    match (node.state(), node.availability()) {
        (NodeState::Down, _) => (Tone::Bad, "down"),
        _ if view.problems.iter().any(is_about(SubjectKind::Node, name)) => (Tone::Bad, "problem"),
        (NodeState::Unknown | NodeState::Unspecified, _) => (Tone::Busy, "connecting"),
        (NodeState::Ready, Availability::Drain) => (Tone::Idle, "drain"),
        (NodeState::Ready, Availability::Pause) => (Tone::Idle, "paused"),
        (NodeState::Ready, Availability::Active | Availability::Unspecified) => {
            (Tone::Good, "ready")
        }
    }
}

/// Returns the used shares of CPU, memory and disk.
pub(super) fn shares(node: &v1::Node, usage: Option<&v1::UsageHistory>) -> [Option<f32>; 3] {
    let used = usage
        .and_then(|usage| usage.nodes.get(&node.id))
        .filter(|_| node.state() != NodeState::Down);
    used.zip(node.description.as_ref().and_then(|it| it.resources))
        .map_or([None; 3], |(used, all)| {
            [
                used.cpus * 1e9 / all.nano_cpus.max(1) as f32,
                used.memory_bytes / all.memory_bytes.max(1) as f32,
                used.disk_share,
            ]
            .map(Some)
        })
}
