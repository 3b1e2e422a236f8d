//! The decisions of an upgrade: whether it may begin, which node is next, and when a node has returned.
//!
//! Each is a function of what the cluster and the hosts report now. A repeated command therefore continues an
//! upgrade, also from another machine.

use std::fmt;

use muster_proto::v1;
use muster_types::node::{NodeState, Role};

use super::super::packages::Version;
use crate::{
    error::Error,
    view::{NodeView, node::ManagerStatus},
};

/// Returns the version with which the node has last opened a session.
pub(super) fn version_of(node: &NodeView) -> Option<Version> {
    node.description.as_ref()?.muster_version.parse().ok()
}

/// Returns the version without its last number, such as `0.4`.
fn series(version: &str) -> &str {
    version
        .rsplit_once('.')
        .map_or(version, |(series, _)| series)
}

/// Checks that all nodes can go to `target`, and that a command line of the version `client` knows the way.
pub(super) fn check_versions(
    nodes: &[NodeView],
    target: Version,
    client: &str,
) -> Result<(), Error> {
    for node in nodes {
        if let Some(version) = version_of(node).filter(|version| *version > target) {
            return Err(Error::Failed(format!(
                "the package has version {target}, which is older than {version} on {}; name a newer package, or \
                 follow \"Go back\" in docs/upgrades.md",
                node.hostname()
            )));
        }
    }
    if series(&target.to_string()) != series(client) {
        return Err(Error::Failed(format!(
            "the package has version {target}, and this command line knows only the upgrade to {}; use the command \
             line and the package of one release",
            series(client)
        )));
    }
    for description in nodes.iter().filter_map(|node| node.description.as_ref()) {
        if series(&description.muster_version) != series(client)
            && !description.is_previous_release()
        {
            return Err(Error::Failed(format!(
                "{} runs version {}, which cannot run beside {target}; follow \"Upgrade from an older version\" in \
                 docs/releases.md first",
                description.hostname, description.muster_version
            )));
        }
    }
    Ok(())
}

/// The reason why a node does not count as working.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Removed,
    Down,
    NoSession,
    Unreachable,
    ChangingRole,
    Locked,
    Leaderless,
    /// The managers give it no session, for this reason.
    Rejected(String),
    /// Its daemon has this version.
    NotRestarted(String),
    NoEngine(String),
    NoNetworks(String),
    /// Has the warning about the port, with its next step.
    PortClosed(String),
    /// A task that served before the upgrade has no successor that serves.
    TaskMissing {
        task: String,
        service: String,
        reason: String,
    },
    /// A request has failed with this message.
    NoResponse(String),
}

impl fmt::Display for Absence {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Removed => out.write_str("it is no longer in the cluster"),
            Self::Down => out.write_str("it is down"),
            Self::NoSession => out.write_str("it has no session with the leader"),
            Self::Unreachable => out.write_str("the leader does not reach its manager"),
            Self::ChangingRole => out.write_str("its role is changing"),
            Self::Locked => out.write_str("its manager is locked"),
            Self::Leaderless => out.write_str("its manager has no leader"),
            Self::Rejected(reason) | Self::NoResponse(reason) | Self::PortClosed(reason) => {
                out.write_str(reason)
            }
            Self::NotRestarted(version) => write!(out, "its daemon still runs version {version}"),
            Self::NoEngine(reason) => write!(out, "its container engine does not work: {reason}"),
            Self::NoNetworks(reason) => write!(out, "its networks do not work: {reason}"),
            Self::TaskMissing { task, reason, .. } => {
                write!(out, "{task} no longer serves: {reason}")
            }
        }
    }
}

/// Returns why the leader does not count on the node.
pub(super) fn absence(node: &NodeView) -> Option<Absence> {
    match (node.state, node.manager_status()) {
        (NodeState::Down, _) => Some(Absence::Down),
        (_, ManagerStatus::Unreachable) => Some(Absence::Unreachable),
        (NodeState::Unknown, _) => Some(Absence::NoSession),
        (NodeState::Ready, ManagerStatus::Learner | ManagerStatus::Leaving) => {
            Some(Absence::ChangingRole)
        }
        (
            NodeState::Ready,
            ManagerStatus::None | ManagerStatus::Leader | ManagerStatus::Reachable,
        ) => None,
    }
}

/// Returns why a daemon, by its own report, does not work with the version `target`.
pub(super) fn absence_on_host(host: &v1::InfoResponse, target: Version) -> Option<Absence> {
    let Some(member) = &host.membership else {
        return Some(Absence::Removed);
    };
    if host.version != target.to_string() {
        Some(Absence::NotRestarted(host.version.clone()))
    } else if member.locked {
        Some(Absence::Locked)
    } else if member.leaderless {
        Some(Absence::Leaderless)
    } else {
        member.trouble.clone().map(Absence::Rejected)
    }
}

/// Returns why the leader does not count on an upgraded node. Its lease outlasts a restart, so only the new version
/// proves a new session.
pub(super) fn absence_after_upgrade(node: &NodeView, target: Version) -> Option<Absence> {
    if version_of(node) != Some(target) {
        return Some(Absence::NoSession);
    }
    absence(node)
}

/// Rejects a node that has failed before its upgrade has begun.
pub(super) fn check_node(node: &NodeView, is_locked: bool) -> Result<(), Error> {
    let name = node.hostname();
    if is_locked {
        return Err(Error::Failed(format!(
            "the manager on {name} is locked; run `muster unlock` there with the key that `muster unlock-key` prints, \
             and repeat this command"
        )));
    }
    if let Some(absence @ (Absence::Down | Absence::Unreachable)) = absence(node) {
        return Err(Error::Failed(format!(
            "{name} cannot be upgraded, because {absence}; repair it as `muster status` says, and repeat this command"
        )));
    }
    Ok(())
}

/// Returns the nodes with these ids in the order of their upgrade: those that do not work, workers, followers, and the
/// leader. The first have already been restarted, and no other node may go before they are back.
pub(super) fn order<'a>(nodes: &'a [NodeView], pending: &[&str]) -> Vec<&'a NodeView> {
    let mut ordered: Vec<&NodeView> = nodes
        .iter()
        .filter(|node| pending.contains(&node.id.as_str()))
        .collect();
    ordered.sort_by_key(|node| {
        (
            absence(node).is_none(),
            node.leader,
            node.role == Role::Manager,
            node.hostname(),
            &node.id,
        )
    });
    ordered
}

/// The next step of an upgrade.
#[derive(Debug)]
pub(super) enum Step<'a> {
    Upgrade(&'a NodeView),
    /// No daemon may restart while this node is absent, because the cluster could lose its quorum.
    WaitFor(&'a NodeView, Absence),
    Done,
}

/// `begun` has the ids of the pending nodes whose upgrade an earlier run has begun.
pub(super) fn next_step<'a>(nodes: &'a [NodeView], pending: &[&str], begun: &[&str]) -> Step<'a> {
    let resumed = order(nodes, begun).first().copied();
    if let Some(node) = resumed.filter(|node| absence(node).is_some()) {
        return Step::Upgrade(node);
    }
    if let Some((node, absence)) = nodes.iter().find_map(|node| Some((node, absence(node)?))) {
        return Step::WaitFor(node, absence);
    }
    let next = resumed.or_else(|| order(nodes, pending).first().copied());
    next.map_or(Step::Done, Step::Upgrade)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::objects;

    fn target() -> Version {
        Version::new(0, 4, 0)
    }

    fn node(name: &str, status: ManagerStatus, version: &str) -> NodeView {
        let mut node = NodeView::try_from(objects::node("d1", name)).unwrap();
        node.id = name.to_owned();
        node.description.as_mut().unwrap().muster_version = version.to_owned();
        node.leader = status == ManagerStatus::Leader;
        if status == ManagerStatus::None {
            node.role = Role::Worker;
        } else {
            node.manager = Some(v1::ManagerStatus {
                voter: true,
                reachable: status != ManagerStatus::Unreachable,
                ..v1::ManagerStatus::default()
            });
        }
        node
    }

    fn cluster() -> Vec<NodeView> {
        vec![
            node("a", ManagerStatus::Leader, "0.3.0"),
            node("b", ManagerStatus::Reachable, "0.3.0"),
            node("c", ManagerStatus::Reachable, "0.3.0"),
            node("d", ManagerStatus::None, "0.3.0"),
        ]
    }

    fn host(version: &str, locked: bool) -> v1::InfoResponse {
        v1::InfoResponse {
            version: version.to_owned(),
            membership: Some(v1::Member {
                locked,
                ..v1::Member::default()
            }),
            ..v1::InfoResponse::default()
        }
    }

    fn step(nodes: &[NodeView], pending: &[&str], begun: &[&str]) -> String {
        match next_step(nodes, pending, begun) {
            Step::Upgrade(node) => format!("upgrade {}", node.id),
            Step::WaitFor(node, absence) => format!("wait for {}: {absence}", node.id),
            Step::Done => "done".to_owned(),
        }
    }

    #[test]
    fn workers_go_first_and_the_present_leader_last() {
        let mut nodes = cluster();
        let ordered = order(&nodes, &["a", "b", "c", "d"]);
        let names: Vec<&str> = ordered.into_iter().map(NodeView::hostname).collect();
        assert_eq!(names, ["d", "b", "c", "a"]);

        nodes[0] = node("a", ManagerStatus::Reachable, "0.3.0");
        nodes[1] = node("b", ManagerStatus::Leader, "0.3.0");
        assert_eq!(step(&nodes, &["a", "b"], &[]), "upgrade a");
        assert_eq!(step(&nodes, &[], &[]), "done");
    }

    #[test]
    fn no_daemon_restarts_while_a_node_is_absent() {
        let mut nodes = cluster();
        nodes[2] = node("c", ManagerStatus::Unreachable, "0.4.0");
        let waiting = "wait for c: the leader does not reach its manager";
        assert_eq!(step(&nodes, &["a", "b"], &[]), waiting);
        assert_eq!(step(&nodes, &["a", "b"], &["b"]), waiting);
        assert_eq!(step(&nodes, &[], &[]), waiting);
    }

    #[test]
    fn a_repeated_upgrade_begins_with_the_node_that_it_has_restarted() {
        let mut nodes = cluster();
        assert_eq!(step(&nodes, &["a", "b", "c"], &["c"]), "upgrade c");
        nodes[2] = node("c", ManagerStatus::Unreachable, "0.3.0");
        assert_eq!(step(&nodes, &["a", "b", "c"], &["c"]), "upgrade c");
    }

    #[test]
    fn a_node_that_has_failed_before_is_rejected() {
        let error = |node: &NodeView, locked| check_node(node, locked).unwrap_err().to_string();
        let mut nodes = cluster();
        assert!(check_node(&nodes[1], false).is_ok());
        assert!(error(&nodes[1], true).starts_with("the manager on b is locked"));
        nodes[3].state = NodeState::Down;
        assert!(error(&nodes[3], false).contains("it is down"));
    }

    #[test]
    fn a_node_has_returned_once_it_works_with_the_new_version() {
        let before = node("b", ManagerStatus::Reachable, "0.3.0");
        let after = |node: &NodeView| absence_after_upgrade(node, target());
        assert_eq!(after(&before), Some(Absence::NoSession));
        assert_eq!(
            after(&node("b", ManagerStatus::Unreachable, "0.4.0")),
            Some(Absence::Unreachable)
        );
        assert_eq!(after(&node("b", ManagerStatus::Reachable, "0.4.0")), None);

        assert_eq!(absence_on_host(&host("0.4.0", false), target()), None);
        assert_eq!(
            absence_on_host(&host("0.4.0", true), target()),
            Some(Absence::Locked)
        );
        assert_eq!(
            absence_on_host(&host("0.3.0", false), target()),
            Some(Absence::NotRestarted("0.3.0".to_owned()))
        );
    }

    #[test]
    fn only_the_step_to_the_version_of_the_command_line_is_allowed() {
        for (running, package, expected) in [
            ("0.3.0", "0.4.0", "allowed"),
            ("0.4.0", "0.4.1", "allowed"),
            ("0.4.0", "0.4.0", "allowed"),
            ("0.4.0", "0.3.0", "is older than 0.4.0 on a"),
            ("0.4.0", "0.5.0", "knows only the upgrade to 0.4"),
            ("0.2.0", "0.4.0", "a runs version 0.2.0"),
        ] {
            let nodes = [node("a", ManagerStatus::Leader, running)];
            let result = check_versions(&nodes, package.parse().unwrap(), "0.4.0");
            let text = result.map_or_else(|error| error.to_string(), |()| "allowed".to_owned());
            assert!(text.contains(expected), "{running} to {package}: {text}");
        }
    }
}
