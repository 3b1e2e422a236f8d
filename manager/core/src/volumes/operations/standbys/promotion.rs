//! Decides when a standby copy takes the place of a lost primary, and what that loses.
//!
//! A promotion has two steps. After the first, neither the leader nor the standby's node grants the primary a lease.
//! The second follows when both have been silent for the time of the fence, so the primary has frozen its tasks. Only a
//! user's word that the host is off replaces that wait.
//!
//! The managers cannot tell a power cut from a cut cable. A host without power takes no writes, and one without a
//! cable takes them until it freezes. A failover therefore compares the larger of the two losses with `max_loss`.

use std::time::Duration;

use muster_types::{
    node::NodeState,
    show,
    standby::{LostPeriod, Promotion, PromotionCause, Standby, StandbyFailure, lease_span},
    time::Timestamp,
};

use crate::{
    cluster::liveness::ClusterView,
    command::{Command, StandbyCommand},
    rejection::OperationError,
    state::State,
    volumes::{self, node_name, operations::moves::VolumeGroup, standbys},
};

/// A standby's node that has granted a lease within this time still hears the primary.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// The age of a copy, and what its promotion would lose now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyAge {
    pub age: Duration,
    /// The loss if the primary has taken no writes since it fell silent, as after a power cut.
    pub loss_min: Duration,
    /// The loss if the primary has served for as long as it could, as after a cut cable.
    pub loss_max: Duration,
}

/// What the managers do by themselves about the primary of a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failover {
    /// The primary is not lost.
    NotNeeded,
    /// The promotion begins after this time, unless the primary returns. It is zero if the promotion is due.
    After(Duration),
    /// A promotion has begun.
    Underway,
    Blocked(FailoverObstacle),
}

/// Why a copy is not promoted without a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverObstacle {
    /// The stack has no `max_loss`, or had none when this copy began.
    NoConsent,
    /// The cluster was recovered or restored, or the primary was removed. So the primary may not freeze its tasks.
    NoFence,
    /// The primary is drained with `--keep-volumes`.
    KeepsVolumes,
    /// The node with the copy is down, or has not reported to this leader yet.
    StandbyDown,
    NoCopy,
    /// The host with the copy has rebooted since its last round.
    AgeUnknown,
    /// A failover could lose the writes of this time, which is more than `max_loss`.
    TooOld(Duration),
    /// Only the managers have lost the primary. It reaches the standby's node, and so keeps serving.
    StillServing,
    /// The volume with this name has got its data after the copy began.
    LacksVolume(String),
    /// Has the sentence that says why the tasks could not start on the copy, with the next step.
    Unusable(String),
}

/// Why `muster volume promote` is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PromotionError {
    #[error(
        "volume {0} has no standby copy; bring back its node, or restore a backup with \
         `muster volume restore {0}`"
    )]
    NoStandby(String),
    #[error(
        "node {primary} is up, and a promotion would lose its latest writes; continue without a loss with \
         `muster stack move {stack} --to {node}`"
    )]
    PrimaryIsUp {
        primary: String,
        stack: String,
        node: String,
    },
    #[error(
        "node {primary} has lost the data of volume {name}, and node {node} has a standby copy; to continue on that, \
         switch off host {primary}, and then run `muster volume promote {name}`"
    )]
    PrimaryLacksData {
        name: String,
        primary: String,
        node: String,
    },
    #[error("the managers have yet to learn the state of node {0}; try again in a few seconds")]
    Unknown(String),
    #[error("node {0} has the standby copy, and is down; start that host, and try again")]
    StandbyDown(String),
    #[error(
        "node {node} has no complete copy of volume {name}; bring back node {primary}, or restore a backup with \
         `muster volume restore {name}`"
    )]
    NoCopy {
        name: String,
        node: String,
        primary: String,
    },
    #[error(
        "node {0} may still take writes, because nothing makes it stop; switch that host off, and add --host-is-off"
    )]
    NoFence(String),
    #[error(
        "node {node} has just heard from node {primary}, so that host is not off; switch it off, and try again"
    )]
    StillHeard { primary: String, node: String },
    /// Has the sentence that says why the tasks could not start on the copy, with the next step.
    #[error("{0}")]
    Unusable(String),
    #[error(
        "node {node} has a standby copy of volume {name} that is {age} old, and this would discard it; continue on \
         it first with `muster volume promote {name}`"
    )]
    DiscardsCopy {
        name: String,
        node: String,
        age: String,
    },
}

/// Returns for how long neither the leader nor the standby's node had granted a lease at the time of that node's
/// latest report. A value that is too small is safe.
fn silence(view: ClusterView<'_>, row: &Standby) -> Duration {
    let Some((report, reported_at)) = view.liveness.copy_report(row) else {
        return Duration::ZERO;
    };
    let down_since = view.liveness.down_since(row.primary);
    let of_leader = down_since.map_or(Duration::ZERO, |since| reported_at.since(since));
    if row.fence.is_none() {
        return of_leader;
    }
    of_leader.min(report.silence)
}

/// Returns the row's fence, if the primary is known to enforce it once a round is committed.
fn reliable_fence(state: &State, row: &Standby) -> Option<Duration> {
    row.fence
        .filter(|_| !row.is_recovered && state.node(row.primary).is_some())
}

/// Returns the age of the row's copy, or `None` if its node has reported none to this leader.
#[must_use]
pub fn copy(view: ClusterView<'_>, row: &Standby) -> Option<CopyAge> {
    let (report, reported_at) = view.liveness.copy_report(row)?;
    let reported_age = report.age?;
    let age = reported_age.saturating_add(view.now.since(reported_at));
    let silence = silence(view, row);
    let frozen_for =
        reliable_fence(view.state, row).and_then(|fence| silence.checked_sub(lease_span(fence)));
    let loss_min = if silence.is_zero() {
        age
    } else {
        reported_age.saturating_sub(silence)
    };
    Some(CopyAge {
        age,
        loss_min,
        loss_max: frozen_for.map_or(age, |frozen_for| reported_age.saturating_sub(frozen_for)),
    })
}

/// Returns the time until the primary has certainly frozen its tasks, if it gets no further lease. Returns `None` if
/// nothing makes it freeze them.
#[must_use]
pub fn fence_remaining(view: ClusterView<'_>, row: &Standby) -> Option<Duration> {
    let fence = reliable_fence(view.state, row)?;
    Some(fence.saturating_sub(silence(view, row)))
}

/// Returns whether a user has drained the primary, and wants its volumes to stay there.
pub(super) fn keeps_volumes(state: &State, row: &Standby) -> bool {
    let drain = state.operations().drains.get(&row.primary);
    drain.is_some_and(|drain| drain.keeps_volumes)
}

fn is_lost(view: ClusterView<'_>, row: &Standby) -> bool {
    view.state.node(row.primary).is_none() || view.liveness.of(row.primary) == NodeState::Down
}

/// Returns whether the standby's node has granted the primary a lease just before its latest report.
fn is_heard(view: ClusterView<'_>, row: &Standby) -> bool {
    let report = view.liveness.copy_report(row);
    row.fence.is_some() && report.is_some_and(|(report, _)| report.silence < HEARD_WITHIN)
}

/// Checks that the copy may become the data of its volumes.
fn check_volumes(state: &State, row: &Standby) -> Result<(), String> {
    if let Some(operation) = standbys::replacing_operation(state, &row.volumes) {
        let name = operation.spec.volumes.first().cloned().unwrap_or_default();
        let operation = operation.spec.noun().to_owned();
        return Err(OperationError::Busy { name, operation }.to_string());
    }
    if state.volumes().is_unconfirmed() {
        return Err(
            "the recovered cluster gives its nodes 20 seconds to report their volumes; try again then".to_owned(),
        );
    }
    for volume in standbys::current_volumes(state, row) {
        if let Some(obstacle) = volumes::unknown_generation(state, volume) {
            return Err(obstacle.describe(&volume.name));
        }
    }
    Ok(())
}

/// Checks that the standby's node takes the tasks. Otherwise a promotion would lose writes, and gain nothing.
fn check_node(view: ClusterView<'_>, row: &Standby) -> Result<(), String> {
    let names = standbys::current_volumes(view.state, row).map(|volume| volume.name.clone());
    let group = VolumeGroup::of_all(view.state, names.collect());
    group
        .check_target(view, row.node)
        .map_err(describe_unsuitable)
}

/// The next step of a move, which is to choose another node, does not apply to a copy.
fn describe_unsuitable(error: OperationError) -> String {
    if let OperationError::Unsuitable { reason, .. } = error {
        format!("the tasks cannot start on the standby copy, because {reason}; change that first")
    } else {
        error.to_string()
    }
}

/// Returns what the standby's node lacks for the tasks, such as an image or the source of a bind mount. A node that is
/// ready for them has reported only the failure of a round.
#[must_use]
pub fn preparation_failure<'a>(view: ClusterView<'a>, row: &Standby) -> Option<&'a StandbyFailure> {
    let (report, _) = view.liveness.copy_report(row)?;
    report.failure.as_ref().filter(|failure| match failure {
        StandbyFailure::Image(_) => true,
        StandbyFailure::Other(_) => !report.is_ready,
        StandbyFailure::Unreachable
        | StandbyFailure::PauseTooLong
        | StandbyFailure::DiskFull
        | StandbyFailure::DiskMissing
        | StandbyFailure::SourceMissing(_) => false,
    })
}

/// Checks everything that a failover needs, except the wait. While the primary is up, the result says what would
/// happen if it were lost now.
pub fn check_failover(view: ClusterView<'_>, row: &Standby) -> Result<(), FailoverObstacle> {
    let state = view.state;
    let max_loss = row.settings.max_loss.filter(|_| row.fence.is_some());
    let max_loss = max_loss.ok_or(FailoverObstacle::NoConsent)?;
    let fence = reliable_fence(state, row).ok_or(FailoverObstacle::NoFence)?;
    if keeps_volumes(state, row) {
        return Err(FailoverObstacle::KeepsVolumes);
    }
    if view.liveness.of(row.node) != NodeState::Ready {
        return Err(FailoverObstacle::StandbyDown);
    }
    let (report, _) = view
        .liveness
        .copy_report(row)
        .ok_or(FailoverObstacle::NoCopy)?;
    let age = report.age.ok_or(FailoverObstacle::NoCopy)?;
    if report.is_age_estimated {
        return Err(FailoverObstacle::AgeUnknown);
    }
    let loss = age
        .saturating_add(lease_span(fence))
        .saturating_sub(silence(view, row));
    if loss > max_loss {
        return Err(FailoverObstacle::TooOld(loss));
    }
    if let Some(name) = standbys::uncopied(state, row).lacking.pop() {
        return Err(FailoverObstacle::LacksVolume(name));
    }
    if let Some((service, name)) = standbys::split_service(state, row) {
        return Err(FailoverObstacle::Unusable(format!(
            "service {} also needs volume {name}, which has no copy that fails over to node {}; keep that data in a \
             plain volume of this stack, or remove the mount",
            service.spec.name,
            node_name(state, row.node)
        )));
    }
    if let Some(failure) = preparation_failure(view, row) {
        return Err(unusable(state, row, failure));
    }
    check_volumes(state, row).map_err(FailoverObstacle::Unusable)?;
    check_node(view, row).map_err(FailoverObstacle::Unusable)
}

fn unusable(state: &State, row: &Standby, failure: &StandbyFailure) -> FailoverObstacle {
    let primary = node_name(state, row.primary);
    let (cause, next_step) = failure.describe(&primary, &node_name(state, row.node));
    FailoverObstacle::Unusable(format!("{cause}; {next_step}"))
}

/// Returns what the managers do about the row's primary. The leader acts on the same value.
#[must_use]
pub fn failover(view: ClusterView<'_>, row: &Standby) -> Failover {
    if let Some(promotion) = row.promotion {
        // The node tries again with each order, so the promotion continues once the cause is gone.
        if let Some((report, _)) = view.liveness.copy_report(row)
            && report.sealed != Some(promotion.version)
            && let Some(failure @ (StandbyFailure::DiskFull | StandbyFailure::DiskMissing)) =
                &report.failure
        {
            return Failover::Blocked(unusable(view.state, row, failure));
        }
        return Failover::Underway;
    }
    if !is_lost(view, row) {
        return Failover::NotNeeded;
    }
    if let Err(obstacle) = check_failover(view, row) {
        return Failover::Blocked(obstacle);
    }
    if is_heard(view, row) {
        return Failover::Blocked(FailoverObstacle::StillServing);
    }
    // A user may have raised `after` while the primary was down. A shorter one needs another fence.
    let after = row.settings.after.max(row.fence.unwrap_or_default());
    Failover::After(after.saturating_sub(silence(view, row)))
}

/// Returns the next command of the row's promotion, or the first one of a failover.
pub(super) fn next(view: ClusterView<'_>, row: &Standby) -> Option<StandbyCommand> {
    let id = row.id;
    let Some(promotion) = row.promotion else {
        let cause = PromotionCause::Failover;
        let is_due = failover(view, row) == Failover::After(Duration::ZERO);
        return is_due.then_some(StandbyCommand::BeginPromotion { id, cause });
    };
    let version = promotion.version;
    if must_cancel(view, row, promotion) {
        return Some(StandbyCommand::CancelPromotion { id, version });
    }
    let (report, _) = view.liveness.copy_report(row)?;
    let has_primary_stopped = promotion.cause == PromotionCause::HostIsOff
        || fence_remaining(view, row) == Some(Duration::ZERO);
    let is_due = report.sealed == Some(version)
        && has_primary_stopped
        && is_lost(view, row)
        && view.liveness.of(row.node) == NodeState::Ready;
    if !is_due {
        return None;
    }
    let copy = copy(view, row)?;
    if promotion.cause == PromotionCause::Failover && check_failover(view, row).is_err() {
        return Some(StandbyCommand::CancelPromotion { id, version });
    }
    let age_millis = u64::try_from(copy.age.as_millis()).unwrap_or(u64::MAX);
    let from = Timestamp::from_millis(view.now.millis().saturating_sub(age_millis));
    let lost = LostPeriod {
        node: row.primary,
        from,
        until: from + copy.loss_max,
    };
    Some(StandbyCommand::Promote { id, version, lost })
}

/// Returns whether the promotion has become needless or impossible. A leader that has yet to see the nodes waits.
fn must_cancel(view: ClusterView<'_>, row: &Standby, promotion: Promotion) -> bool {
    let state = view.state;
    let is_primary_back =
        state.node(row.primary).is_some() && view.liveness.of(row.primary) == NodeState::Ready;
    let report = view.liveness.copy_report(row);
    let lacks_copy = report.is_some_and(|(report, _)| {
        report.sealed == Some(promotion.version) && report.age.is_none()
    });
    let lacks_fence =
        promotion.cause != PromotionCause::HostIsOff && reliable_fence(state, row).is_none();
    is_primary_back
        || lacks_copy
        || lacks_fence
        || view.liveness.of(row.node) == NodeState::Down
        || check_volumes(state, row).is_err()
}

/// Returns the command with which a user continues on the copy of the volume `name`, and of the others of its standby.
pub fn promote(
    view: ClusterView<'_>,
    name: &str,
    is_host_off: bool,
) -> Result<Command, PromotionError> {
    let state = view.state;
    let row = standby_of(state, name).ok_or_else(|| PromotionError::NoStandby(name.to_owned()))?;
    let primary = primary_name(state, row);
    let node = node_name(state, row.node);
    if !is_lost(view, row) {
        if view.liveness.of(row.primary) == NodeState::Unknown {
            return Err(PromotionError::Unknown(primary));
        }
        if let Some(error) = primary_lacks_data(view, row) {
            return Err(error);
        }
        let stack = row.stack.clone();
        return Err(PromotionError::PrimaryIsUp {
            primary,
            stack,
            node,
        });
    }
    match view.liveness.of(row.node) {
        NodeState::Ready => {}
        NodeState::Down => return Err(PromotionError::StandbyDown(node)),
        NodeState::Unknown => return Err(PromotionError::Unknown(node)),
    }
    check_volumes(state, row).map_err(PromotionError::Unusable)?;
    let Some((report, _)) = view.liveness.copy_report(row) else {
        return Err(PromotionError::Unknown(node));
    };
    if report.age.is_none() {
        let name = name.to_owned();
        return Err(PromotionError::NoCopy {
            name,
            node,
            primary,
        });
    }
    check_node(view, row).map_err(PromotionError::Unusable)?;
    let cause = if is_host_off {
        if is_heard(view, row) {
            return Err(PromotionError::StillHeard { primary, node });
        }
        PromotionCause::HostIsOff
    } else if reliable_fence(state, row).is_some() {
        PromotionCause::Request
    } else {
        return Err(PromotionError::NoFence(primary));
    };
    Ok(StandbyCommand::BeginPromotion { id: row.id, cause }.into())
}

/// Returns the error for a primary that is up and has lost the data of a volume, while the standby has a copy.
fn primary_lacks_data(view: ClusterView<'_>, row: &Standby) -> Option<PromotionError> {
    let state = view.state;
    copy(view, row).filter(|_| !is_lost(view, row))?;
    let mut volumes = standbys::current_volumes(state, row);
    let missing = volumes.find(|volume| state.volumes().is_missing(volume))?;
    Some(PromotionError::PrimaryLacksData {
        name: missing.name.clone(),
        primary: node_name(state, row.primary),
        node: node_name(state, row.node),
    })
}

/// Rejects the restore, reset or import of a volume while its standby has a copy to continue on, and its primary is
/// lost or has none of the data any more. After a promotion, the same command keeps that copy as former data.
pub fn check_replacement(view: ClusterView<'_>, name: &str) -> Result<(), PromotionError> {
    let state = view.state;
    let Some(row) = standby_of(state, name) else {
        return Ok(());
    };
    // A primary that still has some volumes may have written to them since, so a user may prefer them to the copy.
    let has_lost_all =
        standbys::current_volumes(state, row).all(|volume| state.volumes().is_missing(volume));
    let is_usable = (is_lost(view, row) || has_lost_all)
        && view.liveness.of(row.node) == NodeState::Ready
        && (state.volumes().is_unconfirmed() || check_volumes(state, row).is_ok())
        && check_node(view, row).is_ok();
    if is_usable && let Some(error) = primary_lacks_data(view, row) {
        return Err(error);
    }
    match copy(view, row) {
        Some(copy) if is_usable => Err(PromotionError::DiscardsCopy {
            name: name.to_owned(),
            node: node_name(state, row.node),
            age: show::duration(Duration::from_secs(copy.age.as_secs())),
        }),
        Some(_) | None => Ok(()),
    }
}

/// Rejects the removal of a volume whose node has lost it, while its standby has a copy. That node has nothing to keep
/// as former data, and the copy ends with the volume.
pub fn check_removal(view: ClusterView<'_>, name: &str) -> Result<(), PromotionError> {
    let state = view.state;
    let volume = state.volumes().get(name);
    let is_missing = volume.is_some_and(|volume| state.volumes().is_missing(volume));
    match standby_of(state, name) {
        Some(row) if is_missing => primary_lacks_data(view, row).map_or(Ok(()), Err),
        Some(_) | None => Ok(()),
    }
}

/// Returns the standby that copies the present data of the volume.
fn standby_of<'a>(state: &'a State, name: &str) -> Option<&'a Standby> {
    let row = state.standbys().of_volume(name)?;
    let is_copied = standbys::current_volumes(state, row).any(|volume| volume.name == name);
    is_copied.then_some(row)
}

/// Returns the name of the row's primary, also after that node was removed.
fn primary_name(state: &State, row: &Standby) -> String {
    standbys::current_volumes(state, row)
        .find_map(|volume| volume.node_hostname.clone())
        .unwrap_or_else(|| node_name(state, row.primary))
}
