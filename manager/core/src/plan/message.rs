//! Builds and stores the message of a rollout. The message is built in full and as a summary at the
//! same time, so that no reader has to take it apart.

use muster_types::{
    rollout::{Explanation, Rollout, RolloutFailure},
    service::Service,
};

use crate::state::State;

/// A message under construction.
#[derive(Clone, Debug)]
pub(super) struct Message(Explanation);

impl Message {
    pub(super) fn new(text: impl Into<String>) -> Self {
        let full = text.into();
        let summary = full.clone();
        Self(Explanation { full, summary })
    }

    /// Puts a heading before the message: `paused: …`.
    pub(super) fn headed(&self, heading: &str) -> Self {
        Self(Explanation {
            full: format!("{heading}: {}", self.0.full),
            summary: format!("{heading}: {}", self.0.summary),
        })
    }

    /// Appends a clause.
    pub(super) fn and(self, clause: &str) -> Self {
        Self(Explanation {
            full: format!("{}; {clause}", self.0.full),
            summary: format!("{}; {clause}", self.0.summary),
        })
    }

    /// Appends the first failure to the full text: `first web.1: ended with exit code 1`. The record
    /// of a rollback also has the failures that led to it, which are skipped.
    pub(super) fn and_first_failure(mut self, service: &Service, rollout: &Rollout) -> Self {
        let is_its_own = |failure: &&RolloutFailure| {
            !rollout.state.is_rollback() || failure.at > rollout.started_at
        };
        let Some(RolloutFailure { slot, error, .. }) = rollout.failures.iter().find(is_its_own)
        else {
            return self.and("no task says why");
        };
        self.0.full += &format!("; first {}.{slot}: {error}", service.spec.name);
        self
    }

    /// Replaces the message of the rollout.
    pub(super) fn store(self, state: &State, rollout: &mut Rollout) {
        let Explanation { full, summary } = self.0;
        let is_shorter = summary.len() < full.len();
        rollout.summary = (is_shorter && state.stores_rollout_reasons()).then_some(summary);
        rollout.rollback_cause = None;
        rollout.message = full;
    }

    /// Stores this message as the cause of a rollback that the planner starts.
    pub(super) fn store_as_cause(&self, state: &State, rollback: &mut Rollout) {
        self.headed(before_format_9::HEADING).store(state, rollback);
        if state.stores_rollout_reasons() {
            rollback.rollback_cause = Some(Box::new(self.0.clone()));
        }
    }

    /// Returns why the planner started this rollback. None if a user asked for it.
    pub(super) fn cause_of(rollback: &Rollout) -> Option<Self> {
        match rollback.rollback_cause.as_deref() {
            Some(cause) => Some(Self(cause.clone())),
            None => before_format_9::cause_of(rollback).map(Self::new),
        }
    }
}

/// Fallback for older log formats, which store the cause of a rollback only in its message. No other
/// code of the planner reads a message.
mod before_format_9 {
    use muster_types::rollout::Rollout;

    /// Part of the stored data, which managers of older versions read too. It must not be reworded.
    pub(super) const HEADING: &str = "rolling back";

    pub(super) fn cause_of(rollback: &Rollout) -> Option<&str> {
        rollback.message.strip_prefix(HEADING)?.strip_prefix(": ")
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::TaskId,
        rollout::RolloutState,
        task::Slot,
        version::{RaftId, TemplateVersion, Version},
    };

    use super::*;
    use crate::{
        action::Action,
        command::{DOCKER_API, FIRST_RELEASE, ROLLOUT_REASONS},
        effect,
        plan::schedule::fixture::{self, NOW},
    };

    fn begun(state: RolloutState) -> Rollout {
        effect::begin_rollout(state, TemplateVersion(1), NOW, String::new())
    }

    /// Returns a cluster with this newest entry, and with a manager that reads up to `reads`.
    fn cluster(newest_entry: u16, reads: u16) -> State {
        let mut manager = fixture::node(1);
        (manager.raft_id, manager.log_format) = (Some(RaftId(1)), reads);
        let (mut state, _) = fixture::cluster([manager], []);
        state.newest_entry = newest_entry;
        state
    }

    /// Returns a rollback that the planner has started.
    fn rollback(state: &State) -> Rollout {
        let mut service = fixture::service(1);
        service.spec.name = "web".to_owned();
        let mut failed = begun(RolloutState::Updating);
        failed.failures.push(RolloutFailure {
            task_id: TaskId::from_bits(1),
            slot: Slot::Number(1),
            node_id: None,
            at: NOW,
            error: "a; b".to_owned(),
            exit_code: None,
            evidence: None,
        });
        let mut rollback = begun(RolloutState::RollbackStarted);
        Message::new("1 failed")
            .and_first_failure(&service, &failed)
            .store_as_cause(state, &mut rollback);
        assert_eq!(
            rollback.message,
            "rolling back: 1 failed; first web.1: a; b"
        );
        rollback
    }

    fn end(state: &State, rollback: &mut Rollout) {
        let cause = Message::cause_of(rollback).expect("a cause");
        cause
            .headed("rolled back")
            .and("more")
            .store(state, rollback);
        assert_eq!(
            rollback.message,
            "rolled back: 1 failed; first web.1: a; b; more"
        );
    }

    fn log_format(rollout: &Rollout) -> u16 {
        let action = Action::SetRollout {
            service_id: fixture::service(1).id,
            version: Version(1),
            rollout: Box::new(rollout.clone()),
        };
        action.format()
    }

    #[test]
    fn the_cause_of_a_rollback_does_not_depend_on_its_message() {
        let state = cluster(ROLLOUT_REASONS, ROLLOUT_REASONS);
        let mut rollback = rollback(&state);
        assert_eq!(rollback.summary.as_deref(), Some("rolling back: 1 failed"));
        assert_eq!(log_format(&rollback), ROLLOUT_REASONS);
        rollback.message = "other words".to_owned();
        end(&state, &mut rollback);
        assert_eq!(
            rollback.summary.as_deref(),
            Some("rolled back: 1 failed; more")
        );
        assert_eq!(rollback.rollback_cause, None);
    }

    #[test]
    fn a_rollback_does_not_keep_a_cluster_from_returning_to_an_older_version() {
        for state in [
            cluster(0, ROLLOUT_REASONS),
            cluster(DOCKER_API, ROLLOUT_REASONS),
            cluster(ROLLOUT_REASONS, DOCKER_API),
        ] {
            let mut rollback = rollback(&state);
            assert_eq!(log_format(&rollback), FIRST_RELEASE);
            end(&state, &mut rollback);
            assert_eq!(log_format(&rollback), FIRST_RELEASE);
        }
    }
}
