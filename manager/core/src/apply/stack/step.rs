//! Applies the events of a deployment's steps.
//!
//! The command that starts a step changes its object and the step's state together, so no leader starts a step twice.
//! If the change is rejected, the command still succeeds, and the step fails.

use std::sync::Arc;

use muster_types::{
    id::ServiceId,
    progress::{EarlierRollout, ServiceChange},
    rollout::RolloutState,
    service::{Service, ServiceSpec},
    stack::{DeploymentStep, FailureReason, Release, StepAction, StepFailure, StepState, owner},
};

use super::{
    super::{EntryStamp, TouchedObjects, file, file_pins, job, network, service},
    contents,
};
use crate::{
    cluster::events, command::StepEvent, rejection::Rejection, routing::transition::counterpart,
    services::task_steps, stacks::release, state::State,
};

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    stack: &str,
    position: u32,
    event: &StepEvent,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let stale = || Rejection::StackChanged(stack.to_owned());
    let position = usize::try_from(position).map_err(|_| stale())?;
    let row = state.stack(stack).ok_or_else(stale)?;
    let step = row.deployment.steps.get(position).ok_or_else(stale)?;
    let next = match (event, &step.state) {
        (StepEvent::Start(new_id), StepState::Pending) => {
            let run = StepRun {
                stamp,
                stack,
                step: step.clone(),
                new_id: *new_id,
                target: Arc::clone(row.target().ok_or_else(stale)?),
                is_rollback: row.is_rolling_back(),
            };
            run.start(state, touched).unwrap_or_else(|rejection| {
                let failure = StepFailure::new(
                    &run.step.name,
                    FailureReason::Rejected,
                    rejection.to_string(),
                );
                StepState::Failed(Box::new(failure))
            })
        }
        (StepEvent::Done, StepState::Running { .. }) => StepState::Done,
        (StepEvent::Failed(failure), StepState::Running { .. }) => {
            StepState::Failed(failure.clone())
        }
        (_, _) => return Err(stale()),
    };
    let row = state.stacks.rows.get_mut(stack).map(Arc::make_mut);
    let deployment = &mut row.ok_or_else(stale)?.deployment;
    if matches!(event, StepEvent::Start(_)) {
        deployment.last_start = stamp.version();
    }
    if let Some(step) = deployment.steps.get_mut(position) {
        step.state = next;
    }
    Ok(())
}

/// Returns whether the step removes an object that only stopping tasks still hold.
pub(crate) fn is_held_by_tasks(state: &State, step: &DeploymentStep) -> bool {
    let checked = if let StepAction::RemoveFile(kind) = step.action {
        state
            .file_named(kind, &step.name)
            .map(|file| file::check_unused(state, file))
    } else if step.action == StepAction::RemoveNetwork {
        state
            .network_named(&step.name)
            .map(|network| network::check_unused(state, network))
    } else {
        None
    };
    matches!(
        checked,
        Some(Err(
            Rejection::FileHasTask { .. } | Rejection::NetworkHasTasks { .. }
        ))
    )
}

/// What it takes to start one step.
struct StepRun<'a> {
    stamp: EntryStamp,
    stack: &'a str,
    step: DeploymentStep,
    new_id: ServiceId,
    target: Arc<Release>,
    is_rollback: bool,
}

impl StepRun<'_> {
    /// Makes the step's change, and returns its next state. An object that is gone already needs no removal, and one
    /// that has left the stack is not touched.
    fn start(
        &self,
        state: &mut State,
        touched: &mut TouchedObjects,
    ) -> Result<StepState, Rejection> {
        let name = &self.step.name;
        let action = self.step.action;
        let existing = state.service_named(name).cloned();
        if let Some(foreign) = existing.as_ref().filter(|service| {
            action.changes_own_service() && owner(&service.spec.labels) != Some(self.stack)
        }) {
            return Err(Rejection::NameTaken {
                name: name.clone(),
                id: foreign.id,
            });
        }
        match (action, existing) {
            (StepAction::RemoveFile(kind), _) => {
                if let Some(before) = state
                    .file_named(kind, name)
                    .filter(|file| owner(&file.spec.labels) == Some(self.stack))
                    .cloned()
                {
                    file::remove(state, self.stamp, before.id)?;
                    events::of_file(Some(&before), None, &mut touched.events);
                }
            }
            (StepAction::RemoveNetwork, _) => {
                if let Some(before) = state
                    .network_named(name)
                    .filter(|network| owner(&network.spec.labels) == Some(self.stack))
                    .cloned()
                {
                    network::remove(state, self.stamp, before.id, touched)?;
                    events::of_network(Some(&before), None, &mut touched.events);
                }
            }
            (StepAction::RemoveService | StepAction::VacateService, Some(before)) => {
                service::remove(state, self.stamp, before.id, touched)?;
                if action == StepAction::VacateService {
                    return Ok(self.running(&before, None));
                }
            }
            (StepAction::AwaitService, Some(service)) => {
                if !(self.is_rollback && service.run.is_some()) {
                    return Ok(self.running(&service, Some(&service)));
                }
            }
            (StepAction::RepinService, Some(before)) => {
                let spec = release::repinned(&before.spec, &self.target);
                return self.put(state, spec, Some(&before), touched);
            }
            (
                StepAction::RemoveService | StepAction::VacateService | StepAction::RepinService,
                None,
            ) => {}
            (StepAction::AwaitService, None) => {
                let failure = StepFailure::new(name, FailureReason::Removed, "");
                return Ok(StepState::Failed(Box::new(failure)));
            }
            (
                StepAction::PutService | StepAction::RestartService | StepAction::RestoreJob,
                before,
            ) => {
                let service = self.target.services.get(name);
                let service =
                    service.ok_or_else(|| Rejection::StackChanged(self.stack.to_owned()))?;
                let mut spec = release::resolved(state, service, &self.target, self.is_rollback);
                if action == StepAction::RestartService {
                    spec.task.force_update = spec.task.force_update.wrapping_add(1);
                }
                return self.put(state, spec, before.as_ref(), touched);
            }
        }
        Ok(StepState::Done)
    }

    /// Creates or updates the step's service, and returns the step's next state.
    fn put(
        &self,
        state: &mut State,
        spec: ServiceSpec,
        before: Option<&Service>,
        touched: &mut TouchedObjects,
    ) -> Result<StepState, Rejection> {
        contents::restore_revisions(state, self.stack, &spec);
        self.free_routes(state, &spec, touched)?;
        let restores_job = self.step.action == StepAction::RestoreJob;
        let mut after = match before {
            None => service::created(state, self.stamp, self.new_id, &spec)?,
            Some(before) => {
                let renewed = job::with_newest_files(before, &spec).filter(|_| !restores_job);
                let spec = file_pins::pinned(state, renewed.as_ref().unwrap_or(&spec))?;
                match service::updated(state, self.stamp, before, &spec)? {
                    Some(after) => after,
                    None if restores_job => return Ok(StepState::Done),
                    None => return Ok(self.running(before, Some(before))),
                }
            }
        };
        // As after `secret update`, new content alone does not release a rollout that a user has paused.
        let paused = before.filter(|before| {
            file::is_paused_by_hand(before) && release::repinned(&before.spec, &self.target) == spec
        });
        if self.is_rollback {
            match before {
                // A rollback runs no `before_update`.
                None => after.rollout = None,
                Some(before) => task_steps::keep_smaller_budget(state, &mut after, before),
            }
        }
        if restores_job {
            job::count_as_complete(state, &mut after);
        } else if let Some(before) = paused {
            after = file::still_paused(before, after);
        } else if let Some(before) =
            before.filter(|before| before.template_version != after.template_version)
            && self.is_rollback
            && after.run.is_none()
        {
            let message = format!("rolling back with stack {}", self.stack);
            let rollout = task_steps::begin_rollout(
                RolloutState::RollbackStarted,
                after.template_version,
                self.stamp.at,
                message,
            );
            after.rollout = Some(Box::new(rollout));
            after.previous = before
                .hook()
                .is_none()
                .then(|| Arc::new(service::previous_of(before)));
        }
        let next = if restores_job || paused.is_some() {
            StepState::Done
        } else {
            self.running(&after, before)
        };
        touched.service(before, Some(&after));
        state.put_service(after);
        Ok(next)
    }

    /// Takes the release's routes from the services that it prunes. Those serve them until their successors are ready.
    fn free_routes(
        &self,
        state: &mut State,
        next: &ServiceSpec,
        touched: &mut TouchedObjects,
    ) -> Result<(), Rejection> {
        if next.endpoint.routes.is_empty() {
            return Ok(());
        }
        let holders = state.services().filter(|Service { spec, .. }| {
            owner(&spec.labels) == Some(self.stack)
                && !self.target.services.contains_key(&spec.name)
                && spec
                    .endpoint
                    .routes
                    .iter()
                    .any(|route| counterpart(next, route).is_some())
        });
        for before in holders.cloned().collect::<Vec<_>>() {
            let mut spec = before.spec.clone();
            spec.endpoint.routes.retain(|route| {
                self.target
                    .services
                    .values()
                    .all(|wanted| counterpart(&wanted.spec, route).is_none())
            });
            if let Some(after) = service::updated(state, self.stamp, &before, &spec)? {
                touched.service(Some(&before), Some(&after));
                state.put_service(after);
            }
        }
        Ok(())
    }

    /// Returns the state of a step that waits for `service`, with what the driver needs to judge the change.
    fn running(&self, service: &Service, before: Option<&Service>) -> StepState {
        let rollout = before.and_then(|before| before.rollout.as_deref());
        let change = ServiceChange {
            version: service.version,
            is_rollback: self.is_rollback,
            rollout_before: rollout.map(|rollout| EarlierRollout {
                started_at: rollout.started_at,
                was_held: rollout.state.is_held(),
            }),
            ports_before: before
                .map(|before| before.ports.clone())
                .unwrap_or_default(),
            is_resumed: false,
        };
        StepState::Running {
            service: service.id,
            change,
        }
    }
}
