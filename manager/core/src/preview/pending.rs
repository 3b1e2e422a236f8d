//! Simulates the rest of the changes that the cluster has accepted: deployments, rollouts and their canaries.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::ServiceId,
    service::Service,
    stack::{DeploymentStage, StepState},
    version::Version,
};

use super::{SequentialIds, Simulation, WORK_MAX, awaits_hook};
use crate::{
    cluster::liveness::ClusterView,
    command::{Command, RolloutControl, StackCommand, StepEvent},
    services::runs::single,
    state::State,
};

/// Time within which the leader has planned the tasks of a changed service.
const PLANNED_WITHIN: Duration = Duration::from_secs(10);

/// The same ids in each simulation give the same plan.
pub(crate) fn start_step(stack: &str, deployment: Version, step: u32) -> Command {
    let id = ServiceId::from_bits(u128::from(deployment.0) << 32 | u128::from(step));
    Command::Stack(StackCommand::Step {
        stack: stack.to_owned(),
        deployment,
        step,
        event: StepEvent::Start(id),
    })
}

/// Returns the state after all of them have succeeded, or `None` if that is too much work. Nobody resumes or promotes
/// the rollouts in `held`.
pub(crate) fn completed(view: ClusterView<'_>, held: &BTreeSet<ServiceId>) -> Option<State> {
    let mut simulation = Simulation::new(view.state.clone(), view.liveness, view.now);
    // The state may have the tasks of a dry run.
    simulation.ids = SequentialIds(WORK_MAX as u128);
    let is_pending = |service: &&Service| {
        !service.spec.mode.is_job()
            && (view.now < service.updated_at + PLANNED_WITHIN
                || service.rollout.iter().any(|one| one.state.is_moving()))
    };
    let pending = view.state.services().filter(is_pending);
    simulation.dirty = pending.map(|service| service.id).collect();
    for stack in view.state.stacks().filter(|stack| stack.is_active()) {
        for (position, step) in (0..).zip(&stack.deployment.steps) {
            // A deployment that fails prunes nothing, so the room of those services is not free yet.
            if step.state == StepState::Pending
                && step.action.stage() < DeploymentStage::PruneServices
            {
                simulation.commit(start_step(&stack.name, stack.deployment.id, position));
            }
        }
    }
    let with_hook = simulation
        .state
        .services()
        .filter(|service| awaits_hook(service));
    simulation.hooks = with_hook
        .map(|service| (service.id, single::hook_id(service)))
        .collect();
    let jobs = simulation.hooks.values().copied();
    simulation.dirty.add(
        jobs.filter(|id| view.state.service(*id).is_some())
            .collect(),
    );
    for steer in [RolloutControl::Resume, RolloutControl::Promote] {
        let waiting = simulation.state.services().filter(|service| {
            let mut rollout = service.rollout.iter();
            rollout.any(|one| !one.state.is_over()) && !held.contains(&service.id)
        });
        for (id, version) in waiting.map(|one| (one.id, one.version)).collect::<Vec<_>>() {
            // A rollout that does not wait for this command rejects it.
            simulation.commit(Command::SteerRollout { id, version, steer });
        }
        simulation.settle();
    }
    (!simulation.is_partial).then_some(simulation.state)
}
