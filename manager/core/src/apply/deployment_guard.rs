//! Guards the services, secrets and configs of a stack against changes that its active deployment would overwrite.

use std::collections::BTreeMap;

use muster_types::stack::{StepState, owner};

use crate::{rejection::Rejection, state::State};

/// Rejects the change of an object with these labels if a deployment of its stack would overwrite that change. That is
/// the case while a step has yet to change a service that the change `concerns`.
pub(super) fn check_unscheduled(
    state: &State,
    labels: &BTreeMap<String, String>,
    concerns: impl Fn(&str) -> bool,
) -> Result<(), Rejection> {
    let stack = owner(labels).and_then(|stack| state.stack(stack));
    let Some(stack) = stack.filter(|stack| stack.is_active()) else {
        return Ok(());
    };
    let mut steps = stack.deployment.steps.iter();
    if steps.any(|step| {
        step.state == StepState::Pending
            && step.action.changes_own_service()
            && concerns(&step.name)
    }) {
        return Err(Rejection::StackDeploying(stack.name.clone()));
    }
    Ok(())
}
