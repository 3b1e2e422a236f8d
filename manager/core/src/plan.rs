//! Decides what should happen next, in one pure pass over the state.
//!
//! Stages for each service: `primary` (claims of lost nodes), `moves` (cancels impossible moves), `orchestrate`
//! (slots that it should have), `update` (progress of the rollout), `keep` (containers that stay
//! under the new template), `in_flight` (slots that may get another task now), `slot` (restart,
//! replacement, migration or release in each slot) and `reap`. `slot_state` classifies each slot.
//! The scheduler then places the waiting tasks of all services. The pass yields one bounded list of
//! actions, which is proposed in log entries of limited size ([`Plan::into_entries`]).
//!
//! Invariants, each with a property test:
//! - A plan converges. Planned again right after it was applied, it yields no actions until time
//!   passes or something is reported. The exceptions are services that the plan marks for checking
//!   again ([`Plan::again`]). Stages read the rows as they were before the plan, so one slot's step can
//!   make another's possible.
//! - Planning is level-triggered. `dirty` says what to check and never what to do. A plan for the
//!   dirty services and slots equals a plan for everything.

mod absence;
pub(crate) mod addresses;
pub mod affected;
pub mod allocate;
mod canary;
mod dirty;
mod disruption;
pub mod draft;
pub mod drain_check;
mod goal;
mod in_flight;
mod input;
mod keep;
mod monitor;
mod moves;
mod orchestrate;
pub mod outage;
mod output;
mod pass;
pub mod pins;
mod placement;
mod predecessor;
mod primary;
mod reap;
pub mod rebalance;
mod restart;
pub(crate) mod rollout;
pub(crate) mod rollout_condition;
mod room;
pub mod schedule;
pub mod shutdown;
mod slot;
mod slot_state;
pub(crate) mod stall;
pub(crate) mod unplaceable;
mod update;
mod view;
pub(crate) mod words;

use std::{borrow::Cow, collections::BTreeMap};

use muster_types::id::ServiceId;

pub use self::{
    dirty::{DirtySet, PlanScope},
    input::{IdSource, PlanInput},
    output::{ACTIONS_MAX, ENTRY_ACTIONS_MAX, Plan, Step},
};
use self::{in_flight::TurnBudget, pass::PlanPass};
use crate::state::State;

pub fn plan(input: PlanInput<'_>, ids: &mut dyn IdSource) -> Plan {
    let mut pass = PlanPass::new(input, ids);
    let services: BTreeMap<ServiceId, PlanScope> = match input.dirty {
        DirtySet::Everything => {
            let all = input.state.service_ids();
            all.map(|id| (id, PlanScope::Whole)).collect()
        }
        DirtySet::Services(services) => services.clone(),
    };
    for (id, part) in by_urgency(input.state, &services) {
        if pass.draft.is_full() {
            pass.again.insert(id);
        } else {
            plan_service(&mut pass, id, part);
        }
    }
    placement::place_waiting(&mut pass);
    // Replacements in this plan can resolve what held back the rest: an outage, or a slot whose state
    // is unknown.
    if (!pass.outage.is_none() || pass.is_guessing) && !pass.draft.is_empty() {
        pass.again.extend(services.keys());
    }
    if pass.draft.pins().has_bound_path {
        pass.again.extend(services.keys());
    }
    pass.into_plan()
}

/// Returns the services in the order in which they are planned. Services with fewer missing slots
/// come first. If one plan has no room for everything, terminated and lost tasks are replaced before
/// large new services get their tasks.
fn by_urgency<'p>(
    state: &State,
    services: &'p BTreeMap<ServiceId, PlanScope>,
) -> Vec<(ServiceId, &'p PlanScope)> {
    let mut order: Vec<_> = services.iter().map(|(id, part)| (*id, part)).collect();
    order.sort_by_cached_key(|(id, _)| orchestrate::missing_slots(state, *id));
    order
}

fn plan_service(pass: &mut PlanPass<'_, '_>, id: ServiceId, part: &PlanScope) {
    let state = pass.draft.state();
    // A pass plans each service once, so the draft has not changed it yet.
    let service = state.service(id);
    let is_joint = service.is_some_and(|service| {
        !dirty::has_independent_slots(state, service) || pass.migrating.contains(&id)
    });
    let part = if is_joint { &PlanScope::Whole } else { part };
    let rows = view::rows_of(state, id, part);
    if reap::orphan_of_lost_nodes(pass, &rows) > 0 {
        pass.again.insert(id);
        return;
    }
    if let Some(service) = service {
        if is_joint && service.rollout.is_some() {
            pass.rollouts.insert(id);
        }
        if is_joint && primary::follow_claims(pass, service) {
            pass.again.insert(id);
            return;
        }
        moves::review(pass, service);
        let (service, wanted) = update::advance(pass, Cow::Borrowed(service), &rows, part);
        orchestrate::dismiss(pass, &service, &wanted);
        let current = wanted.slots.values().flat_map(view::SlotView::current);
        for task in current.filter(|task| pins::may_lack_bindings(state, &service, task)) {
            if pass.draft.is_full() {
                pass.again.insert(id);
                return;
            }
            pass.draft.bind_volumes(&service, &task);
        }
        if keep::follow_run(pass, &service) || keep::keep_containers(pass, &service) {
            return;
        }
        for view in wanted.slots.values() {
            if let Some(until) = view.outage_end(pass) {
                pass.wake_at(id, until);
            }
            for task in view.current() {
                if let Some(until) = disruption::awaited_until(pass, &service, &task) {
                    pass.wake_at(id, until);
                }
            }
            pass.is_guessing |= view.has_unseen_node(pass);
        }
        let slots = slot_state::classify(pass, &service, &wanted.slots);
        let mut budget = TurnBudget::of(pass, &service, &slots);
        for slot in &slots {
            if pass.draft.is_full() {
                pass.again.insert(id);
                return;
            }
            if service.hook().is_some()
                && goal::goal(pass, &service, slot.view) == service.template_version
                || slot::release_volumes(pass, &service, slot.view)
            {
                continue;
            }
            if budget.replaces(slot.view.slot) {
                slot::begin_replacement(pass, &service, slot);
            } else {
                slot::fill(pass, &service, slot.view, &mut budget);
            }
        }
    }
    reap::reap(pass, id, &rows);
}

/// Returns whether no further attempt follows a task that has terminated.
pub(crate) fn is_given_up(
    task: &muster_types::task::Task,
    now: muster_types::time::Timestamp,
) -> bool {
    matches!(restart::after_exit(task, now), restart::AfterExit::Stay(_))
}

#[cfg(test)]
mod tests {
    use muster_types::{id::TaskId, node::NodeState, service::Mode};

    use super::{schedule::fixture, *};
    use crate::action::Action;

    struct TestIds(u128);

    impl IdSource for TestIds {
        fn task_id(&mut self) -> TaskId {
            self.0 += 1;
            TaskId::from_bits(self.0)
        }
    }

    #[test]
    fn a_lost_task_is_replaced_before_a_large_new_service_is_filled() {
        let lost = fixture::node(1);
        let other = fixture::node(2);
        let mut large = fixture::service(1);
        let small = fixture::service(2);
        large.spec.mode = Mode::Replicated {
            replicas: u32::try_from(ACTIONS_MAX * 2).expect("a number of replicas"),
        };
        let task = fixture::task(1, &small, 1, &lost);
        let (mut state, mut liveness) = fixture::cluster([lost.clone(), other], [task]);
        state.put_service(large);
        state.put_service(small.clone());
        fixture::see(&mut liveness, lost.id, NodeState::Down);
        let input = PlanInput {
            state: &state,
            liveness: &liveness,
            now: fixture::NOW,
            dirty: &DirtySet::Everything,
        };
        let planned = plan(input, &mut TestIds(1));
        let replaces = |action: &Action| match action {
            Action::CreateTask { service_id, .. } => *service_id == small.id,
            _ => false,
        };
        assert!(planned.actions.iter().any(replaces));
        assert!(
            !planned.again.is_empty(),
            "the plan has no room for the rest"
        );
    }
}
