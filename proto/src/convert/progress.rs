//! Progress of a change.

use muster_types::{
    progress::{
        EarlierRollout, ProgressState, ServiceChange, ServiceOutcome, ServiceProgress,
        SlotProgress, TaskMove, TaskProgress,
    },
    version::Version,
};

use super::{ConvertError, Result, field};
use crate::v1::{self, ServiceOutcome as Wire};

impl From<&ServiceChange> for v1::ServiceChange {
    fn from(domain: &ServiceChange) -> Self {
        Self {
            version: domain.version.0,
            rollback: domain.is_rollback,
            rollout_before: domain.rollout_before.map(|before| v1::EarlierRollout {
                started_at: before.started_at.millis(),
                was_held: before.was_held,
            }),
            ports_before: domain.ports_before.iter().map(Into::into).collect(),
            resumed: domain.is_resumed,
        }
    }
}

impl TryFrom<v1::ServiceChange> for ServiceChange {
    type Error = ConvertError;
    fn try_from(wire: v1::ServiceChange) -> Result<Self> {
        Ok(Self {
            version: Version(wire.version),
            is_rollback: wire.rollback,
            rollout_before: field::optional("rollout_before", wire.rollout_before)?,
            ports_before: field::list("ports_before", wire.ports_before)?,
            is_resumed: wire.resumed,
        })
    }
}

impl TryFrom<v1::EarlierRollout> for EarlierRollout {
    type Error = ConvertError;
    fn try_from(wire: v1::EarlierRollout) -> Result<Self> {
        Ok(Self {
            started_at: field::timestamp("started_at", wire.started_at)?,
            was_held: wire.was_held,
        })
    }
}

impl From<&SlotProgress> for v1::SlotProgress {
    fn from(domain: &SlotProgress) -> Self {
        Self {
            slot: Some((&domain.slot).into()),
            phase: v1::SlotPhase::from(domain.phase).into(),
            task_id: domain.task.map(|id| id.to_string()),
            last_failure_id: domain.last_failure.map(|id| id.to_string()),
            serves_otherwise: domain.serves_otherwise,
        }
    }
}

impl From<&ServiceProgress> for v1::ServiceProgress {
    fn from(domain: &ServiceProgress) -> Self {
        let (outcome, slot) = match domain.outcome {
            None => (Wire::Unspecified, None),
            Some(ServiceOutcome::Served) => (Wire::Served, None),
            Some(ServiceOutcome::RolledOut) => (Wire::RolledOut, None),
            Some(ServiceOutcome::Removed) => (Wire::Removed, None),
            Some(ServiceOutcome::RolloutFailed) => (Wire::RolloutFailed, None),
            Some(ServiceOutcome::NoNode) => (Wire::NoNode, None),
            Some(ServiceOutcome::KeepsFailing(slot)) => (Wire::KeepsFailing, Some(slot)),
            Some(ServiceOutcome::RestartsLate(slot)) => (Wire::RestartsLate, Some(slot)),
            Some(ServiceOutcome::GivenUp) => (Wire::GivenUp, None),
            Some(ServiceOutcome::Blocked) => (Wire::Blocked, None),
        };
        let state = match domain.outcome {
            None => ProgressState::Underway,
            Some(outcome) if outcome.is_success() => ProgressState::Converged,
            Some(_) => ProgressState::Stuck,
        };
        Self {
            state: v1::ProgressState::from(state).into(),
            outcome: outcome.into(),
            slot: slot.as_ref().map(Into::into),
            rollout_held: domain.is_rollout_held,
            counts_all_versions: domain.counts_all_versions,
            slots: domain.slots.iter().map(Into::into).collect(),
        }
    }
}

/// Returns the outcome of a change, or `None` while it is in progress.
pub fn service_outcome(wire: &v1::ServiceProgress) -> Result<Option<ServiceOutcome>> {
    let known = Wire::try_from(wire.outcome).map_err(|_| {
        let wrong = format!("is {}, which this version does not know", wire.outcome);
        ConvertError::new("outcome", wrong)
    })?;
    let slot = || field::required("slot", wire.slot.clone());
    Ok(Some(match known {
        Wire::Unspecified => return Ok(None),
        Wire::Served => ServiceOutcome::Served,
        Wire::RolledOut => ServiceOutcome::RolledOut,
        Wire::Removed => ServiceOutcome::Removed,
        Wire::RolloutFailed => ServiceOutcome::RolloutFailed,
        Wire::NoNode => ServiceOutcome::NoNode,
        Wire::KeepsFailing => ServiceOutcome::KeepsFailing(slot()?),
        Wire::RestartsLate => ServiceOutcome::RestartsLate(slot()?),
        Wire::GivenUp => ServiceOutcome::GivenUp,
        Wire::Blocked => ServiceOutcome::Blocked,
    }))
}

impl From<&TaskProgress> for v1::TaskProgress {
    fn from(domain: &TaskProgress) -> Self {
        Self {
            task_id: domain.task.to_string(),
            name: domain.name.clone(),
            state: v1::ProgressState::from(domain.state).into(),
            reason: domain.reason.clone(),
        }
    }
}

impl TryFrom<v1::rebalance_response::Move> for TaskMove {
    type Error = ConvertError;
    fn try_from(wire: v1::rebalance_response::Move) -> Result<Self> {
        Ok(Self {
            task: field::id("task_id", &wire.task_id)?,
            service: field::id("service_id", &wire.service_id)?,
            service_name: wire.service_name,
            slot: field::required("slot", wire.slot)?,
            to: field::id("to", &wire.to)?,
        })
    }
}
