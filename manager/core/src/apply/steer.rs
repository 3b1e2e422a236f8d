//! Pauses, resumes or promotes a rollout on request. Finished slots stay finished. Failures still
//! count, unless the rollout was paused because of them.

use muster_types::{
    canary::AnalysisState,
    id::ServiceId,
    rollout::{PauseReason, Rollout, RolloutConfidence, RolloutState},
    service::Service,
    time::Timestamp,
    version::Version,
};

use super::{EntryStamp, TouchedObjects, service};
use crate::{command::RolloutControl, rejection::Rejection, state::State};

pub(super) fn steer(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    read: Version,
    steer: RolloutControl,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = service::read_at(state, id, read)?.clone();
    if before.run.is_some() {
        return Err(Rejection::NoRolloutsOfJobs(before.spec.name));
    }
    let rollout = match steer {
        RolloutControl::Pause => pause(&before)?,
        RolloutControl::Resume => resume(&before, stamp.at)?,
        RolloutControl::Promote => promote(&before, stamp.at)?,
    };
    let after = Service {
        version: stamp.version(),
        rollout: Some(Box::new(rollout)),
        ..before.clone()
    };
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    Ok(stamp.version())
}

fn pause(service: &Service) -> Result<Rollout, Rejection> {
    let name = &service.spec.name;
    let rollout = service
        .rollout
        .as_deref()
        .ok_or_else(|| Rejection::NothingToPause(name.clone()))?;
    let state = match rollout.state {
        RolloutState::Updating => RolloutState::Paused,
        RolloutState::RollbackStarted => RolloutState::RollbackPaused,
        RolloutState::Paused | RolloutState::RollbackPaused => {
            return Err(Rejection::PausedAlready(name.clone()));
        }
        RolloutState::Completed | RolloutState::RollbackCompleted => {
            return Err(Rejection::NothingToPause(name.clone()));
        }
    };
    Ok(held_by_hand(rollout.clone(), state, name))
}

/// Returns the rollout in this paused state, until a user resumes it.
pub(super) fn held_by_hand(rollout: Rollout, state: RolloutState, name: &str) -> Rollout {
    Rollout {
        state,
        message: format!("paused by hand; `muster service resume {name}` goes on"),
        hold: Some(PauseReason::ByHand),
        ..rollout
    }
}

/// Resumes a paused rollout. After a failure it starts to count anew, because its operator has
/// fixed the cause.
fn resume(service: &Service, at: Timestamp) -> Result<Rollout, Rejection> {
    let name = || service.spec.name.clone();
    let rollout = service
        .rollout
        .as_deref()
        .ok_or_else(|| Rejection::NothingToResume(name()))?;
    if !rollout.state.is_held() {
        return Err(Rejection::NothingToResume(name()));
    }
    match rollout.hold {
        Some(PauseReason::Canary) => Err(Rejection::WaitsForPromotion(name())),
        Some(PauseReason::ByHand) => Ok(go_on(rollout, at)),
        Some(PauseReason::Failure) | None => Ok(service::taken_up_again(rollout, at)),
    }
}

fn promote(service: &Service, at: Timestamp) -> Result<Rollout, Rejection> {
    let name = || service.spec.name.clone();
    let rollout = service
        .rollout
        .as_deref()
        .ok_or_else(|| Rejection::NoCanary(name()))?;
    match (rollout.state, rollout.hold) {
        (RolloutState::Paused, Some(PauseReason::Canary)) => Ok(Rollout {
            trust: RolloutConfidence::Promoted,
            ..go_on(rollout, at)
        }),
        (RolloutState::Updating, _)
            if matches!(rollout.analysis, Some(AnalysisState::Running { .. })) =>
        {
            Ok(Rollout {
                trust: RolloutConfidence::Promoted,
                analysis: None,
                ..go_on(rollout, at)
            })
        }
        (RolloutState::Updating, _)
            if service.spec.update.canary > 0 && rollout.trust < RolloutConfidence::Promoted =>
        {
            Err(Rejection::CanaryNotReady(name()))
        }
        (
            RolloutState::Updating
            | RolloutState::Paused
            | RolloutState::Completed
            | RolloutState::RollbackStarted
            | RolloutState::RollbackPaused
            | RolloutState::RollbackCompleted,
            _,
        ) => Err(Rejection::NoCanary(name())),
    }
}

/// Continues a rollout from where it was paused. The pause does not count as a lack of progress.
fn go_on(rollout: &Rollout, at: Timestamp) -> Rollout {
    Rollout {
        state: service::resumed(rollout.state),
        hold: None,
        progressed_at: at,
        message: "taken up again".to_owned(),
        ..rollout.clone()
    }
}
