//! Records in a stack's history that a route of its latest revision does not work.

use std::cell::LazyCell;

use muster_core::{command::StackCommand, stacks::release, state::State};
use muster_types::stack::{FailureReason, RevisionStatus, Stack, StepFailure};

use super::{RouteKeeper, listeners::RouteListeners};

impl RouteKeeper {
    pub(super) fn notes_on_revisions(&self, state: &State) -> Vec<StackCommand> {
        let table = self.tables.of(state);
        let has_dead_ports = !self.sessions.dead_ports().is_empty();
        let listeners = LazyCell::new(|| RouteListeners::of(&self.leases, &self.sessions, state));
        let checks_of = |name: &str| {
            let routed = state
                .service_named(name)
                .and_then(|service| table.services.get_key_value(&service.id));
            let checks = routed.map(|(id, routed)| {
                routed
                    .rules
                    .iter()
                    .map(|rule| (rule, listeners.check(*id, rule)))
                    .collect::<Vec<_>>()
            });
            checks.unwrap_or_default()
        };
        let refusal_of = |name: &String| {
            checks_of(name).into_iter().find_map(|(rule, check)| {
                let detail = format!("{} for {}", check.refusal?, rule.name());
                Some(Box::new(StepFailure::new(
                    name,
                    FailureReason::RouteRefused,
                    detail.as_str(),
                )))
            })
        };
        let note = |stack: &Stack| {
            let latest = stack
                .latest()
                .filter(|latest| latest.status == RevisionStatus::Deployed)?;
            let refusal = || latest.release.services.keys().find_map(refusal_of);
            let failure = match &latest.failure {
                None if has_dead_ports => Some(refusal()?),
                // Missing reports, as after an election, are no sign that the route works.
                Some(noted) if checks_of(&noted.name).iter().all(|(_, check)| check.works) => {
                    refusal()
                }
                None | Some(_) => return None,
            };
            // A later `service update` is neither the fault of the revision nor its repair.
            release::runs_latest(state, stack).then(|| StackCommand::NoteRoutes {
                stack: stack.name.clone(),
                deployment: stack.deployment.id,
                failure,
            })
        };
        state.stacks().filter_map(note).collect()
    }
}
