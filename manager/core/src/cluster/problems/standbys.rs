//! Problems of standby copies: a stack without one, a copy that is behind, and a failover that waits.
//!
//! The reasons are the values on which the leader acts. A round that fails is no problem while the copy is young
//! enough, and neither is a first copy that has only begun.

use std::time::Duration;

use muster_types::{
    node::NodeState,
    problem::{Problem, ProblemCause, StandbyGap, StandbyObstacle, SubjectKind},
    standby::{PromotionCause, Standby, StandbyFailure},
};

use crate::{
    cluster::liveness::ClusterView,
    volumes::{
        self, node_name,
        operations::standbys::{self, Failover, FailoverObstacle, NoStandby, PromotionError},
        standbys::StandbyGroup,
    },
};

/// Time in which a node that the leader has just seen reports its copies.
const REPORT_MAX: Duration = Duration::from_secs(10);

/// Adds the problems of standbys to a list that has those of the volumes.
///
/// A volume on a lost node loses its own problem if its copy can be promoted. That problem advises a restore or a
/// reset, which would give up more data.
pub(super) fn add(view: ClusterView<'_>, problems: &mut Vec<Problem>) {
    for row in view.state.standbys().iter() {
        let is_of_lost_volume = |problem: &Problem| {
            let is_lost = matches!(
                problem.cause,
                ProblemCause::VolumeNodeDown { .. } | ProblemCause::VolumeNodeRemoved { .. }
            );
            is_lost && row.volumes.contains_key(&problem.subject.name)
        };
        let Some(of_volume) = problems.iter().find(|problem| is_of_lost_volume(problem)) else {
            continue;
        };
        let since = of_volume.since;
        let Some(cause) = of_lost_primary(view, row) else {
            continue;
        };
        if lacking_copy(view, row).is_none() {
            problems.retain(|problem| !is_of_lost_volume(problem));
        }
        problems.push(Problem {
            since,
            ..of_stack(&row.stack, cause)
        });
    }
    for group in volumes::standbys::groups(view.state) {
        let cause = of_running_primary(view, &group);
        problems.extend(cause.map(|cause| of_stack(&group.stack, cause)));
    }
}

fn of_stack(stack: &str, cause: ProblemCause) -> Problem {
    Problem {
        stack: Some(stack.to_owned()),
        ..Problem::new(SubjectKind::Stack, stack, cause)
    }
}

fn of_lost_primary(view: ClusterView<'_>, row: &Standby) -> Option<ProblemCause> {
    let remaining = match standbys::failover(view, row) {
        Failover::NotNeeded => return None,
        Failover::Blocked(_) if awaits_report(view, row) => return None,
        Failover::Blocked(obstacle) => {
            let standby = gap(view, row, failover_obstacle(view, row, obstacle));
            return Some(ProblemCause::FailoverBlocked {
                standby: Box::new(standby),
            });
        }
        Failover::After(remaining) => remaining,
        Failover::Underway => {
            let cause = row.promotion.map(|promotion| promotion.cause);
            standbys::fence_remaining(view, row)
                .filter(|_| cause != Some(PromotionCause::HostIsOff))
                .unwrap_or_default()
        }
    };
    let obstacle = if remaining.is_zero() {
        StandbyObstacle::Promoting
    } else {
        StandbyObstacle::Waiting(remaining)
    };
    let standby = gap(view, row, obstacle);
    Some(ProblemCause::FailoverPending {
        standby: Box::new(standby),
    })
}

fn of_running_primary(view: ClusterView<'_>, group: &StandbyGroup) -> Option<ProblemCause> {
    let state = view.state;
    let is_at_rest = view.liveness.of(group.primary) == NodeState::Ready
        && volumes::standbys::replacing_operation(state, &group.volumes).is_none();
    if !is_at_rest {
        return None;
    }
    let Some(row) = group.standby(state) else {
        let standby = gap_of_group(view, group, lacking_node(view, group)?);
        return Some(ProblemCause::StandbyMissing {
            standby: Box::new(standby),
        });
    };
    if view.liveness.of(row.node) == NodeState::Down {
        let standby = gap(view, row, StandbyObstacle::NodeDown);
        return Some(ProblemCause::StandbyBehind {
            standby: Box::new(standby),
        });
    }
    // The problem of a missing volume advises a restore, although the copy is probably newer than any backup.
    let volume = row.volumes.keys().next()?;
    if let Err(error @ PromotionError::PrimaryLacksData { .. }) =
        standbys::promote(view, volume, true)
    {
        let standby = gap(view, row, StandbyObstacle::Unusable(error.to_string()));
        return Some(ProblemCause::FailoverBlocked {
            standby: Box::new(standby),
        });
    }
    if let Some(standby) = lag(view, row) {
        return Some(ProblemCause::StandbyBehind {
            standby: Box::new(standby),
        });
    }
    // The copy is current, but the tasks could not start on it.
    let obstacle = match standbys::preparation_failure(view, row) {
        Some(failure) => StandbyObstacle::Rounds(failure.clone()),
        None => lacking_node(view, group)?,
    };
    let standby = gap(view, row, obstacle);
    Some(ProblemCause::FailoverBlocked {
        standby: Box::new(standby),
    })
}

/// Returns why no node qualifies for the group's standby. Nodes that may qualify in a moment leave that open.
pub(crate) fn lacking_node(view: ClusterView<'_>, group: &StandbyGroup) -> Option<StandbyObstacle> {
    let mut nodes = view.state.nodes();
    if nodes.any(|node| view.liveness.of(node.id) == NodeState::Unknown) {
        return None;
    }
    Some(match standbys::choose(view, group).err()? {
        NoStandby::NotUpgraded => StandbyObstacle::NotUpgraded,
        NoStandby::Settings(sentence) => StandbyObstacle::Unusable(sentence),
        error @ (NoStandby::Unreadable(_) | NoStandby::Nested(..)) => {
            StandbyObstacle::Unusable(error.to_string())
        }
        NoStandby::SingleNode => StandbyObstacle::SingleNode,
        NoStandby::NoNode(reasons) => StandbyObstacle::NoNode(reasons),
    })
}

/// Returns the gap of a copy that is too old, or that should exist by now.
fn lag(view: ClusterView<'_>, row: &Standby) -> Option<StandbyGap> {
    if awaits_report(view, row) {
        return None;
    }
    let failure = failure(view, row);
    let age = peak_age(view, row);
    let is_behind = match age {
        Some(age) => age > row.settings.age_max(),
        None => row.since + row.settings.age_max() < view.now || failure.is_some_and(is_lasting),
    };
    let obstacle = failure
        .cloned()
        .map_or(StandbyObstacle::Slow, StandbyObstacle::Rounds);
    is_behind.then(|| StandbyGap {
        age,
        ..gap(view, row, obstacle)
    })
}

/// Returns the greatest age of the copy since the round before the latest. The present age alone would hide rounds that
/// are too slow for a part of the time.
pub(crate) fn peak_age(view: ClusterView<'_>, row: &Standby) -> Option<Duration> {
    let age = standbys::copy(view, row)?.age;
    let sender = view.liveness.sender_report(row);
    Some(sender.map_or(age, |(report, _)| report.age_peak.max(age)))
}

/// The failure of the node with the copy comes first, because the primary then only sees a closed connection.
fn failure<'a>(view: ClusterView<'a>, row: &Standby) -> Option<&'a StandbyFailure> {
    let copy = view.liveness.copy_report(row);
    let sender = view.liveness.sender_report(row);
    copy.and_then(|(report, _)| report.failure.as_ref())
        .or_else(|| sender.and_then(|(report, _)| report.failure.as_ref()))
}

/// Returns whether the next attempt fails too, unless somebody acts.
fn is_lasting(failure: &StandbyFailure) -> bool {
    match failure {
        StandbyFailure::DiskFull
        | StandbyFailure::DiskMissing
        | StandbyFailure::SourceMissing(_) => true,
        StandbyFailure::Unreachable
        | StandbyFailure::PauseTooLong
        | StandbyFailure::Image(_)
        | StandbyFailure::Other(_) => false,
    }
}

/// Returns whether the leader is too new to know the row's copy.
fn awaits_report(view: ClusterView<'_>, row: &Standby) -> bool {
    let is_new = match view.liveness.of(row.node) {
        NodeState::Unknown => true,
        NodeState::Down => false,
        NodeState::Ready => {
            let since = view.liveness.ready_since(row.node);
            since.is_some_and(|since| view.now < since + REPORT_MAX)
        }
    };
    is_new && view.liveness.copy_report(row).is_none()
}

/// Returns why not even a user can promote the row's copy.
pub(crate) fn lacking_copy(view: ClusterView<'_>, row: &Standby) -> Option<StandbyObstacle> {
    if view.liveness.of(row.node) == NodeState::Down {
        return Some(StandbyObstacle::NodeDown);
    }
    standbys::copy(view, row)
        .is_none()
        .then_some(StandbyObstacle::NoCopy)
}

/// Returns the obstacle for users. The lack of a copy comes first, because the other next steps promote it.
pub(crate) fn failover_obstacle(
    view: ClusterView<'_>,
    row: &Standby,
    obstacle: FailoverObstacle,
) -> StandbyObstacle {
    lacking_copy(view, row).unwrap_or(match obstacle {
        FailoverObstacle::NoConsent => StandbyObstacle::NoConsent,
        FailoverObstacle::NoFence => StandbyObstacle::NoFence,
        FailoverObstacle::KeepsVolumes => StandbyObstacle::KeepsVolumes,
        FailoverObstacle::StandbyDown => StandbyObstacle::NodeDown,
        FailoverObstacle::NoCopy => StandbyObstacle::NoCopy,
        FailoverObstacle::AgeUnknown => StandbyObstacle::AgeUnknown,
        FailoverObstacle::TooOld(loss) => StandbyObstacle::TooOld(loss),
        FailoverObstacle::StillServing => StandbyObstacle::StillServing,
        FailoverObstacle::LacksVolume(name) => StandbyObstacle::LacksVolume(name),
        FailoverObstacle::Unusable(sentence) => StandbyObstacle::Unusable(sentence),
    })
}

pub(crate) fn gap(view: ClusterView<'_>, row: &Standby, obstacle: StandbyObstacle) -> StandbyGap {
    let state = view.state;
    let volume = volumes::standbys::current_volumes(state, row).next();
    // A volume remembers the name of a node that has left.
    let former_name = volume.and_then(|volume| volume.node_hostname.clone());
    StandbyGap {
        primary: former_name.unwrap_or_else(|| node_name(state, row.primary)),
        node: node_name(state, row.node),
        volume: volume.map(|volume| volume.name.clone()).unwrap_or_default(),
        age: standbys::copy(view, row).map(|copy| copy.loss_min),
        age_max: row.settings.age_max(),
        obstacle,
    }
}

/// Returns the gap of a group that has no standby.
pub(crate) fn gap_of_group(
    view: ClusterView<'_>,
    group: &StandbyGroup,
    obstacle: StandbyObstacle,
) -> StandbyGap {
    StandbyGap {
        primary: node_name(view.state, group.primary),
        node: String::new(),
        volume: group.volumes.keys().next().cloned().unwrap_or_default(),
        age: None,
        age_max: group.settings.age_max(),
        obstacle,
    }
}
