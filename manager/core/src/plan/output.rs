//! Output of the planner: a plan, and its division into log entries of limited size.
//!
//! Actions name the versions of the rows that they were made for, and each entry gives the rows
//! that it changes a new version. The actions of one step therefore belong in one entry. Steps are
//! independent of each other, so the leader can leave out those whose basis has changed since the
//! plan was made.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{id::ServiceId, task::Slot, time::Timestamp};

use crate::action::Action;

/// Maximum number of actions in a plan. It bounds the time and the memory for one plan. The next
/// plan contains the rest. Unit tests fill a plan with less work.
pub const ACTIONS_MAX: usize = if cfg!(test) { 1_000 } else { 50_000 };
/// Maximum number of actions in one log entry. Each entry is one write and one message.
pub const ENTRY_ACTIONS_MAX: usize = 2_000;

/// A slot, or None for the service itself.
pub type Step = (ServiceId, Option<Slot>);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Times at which to check a service again although nothing changes: the end of a delay, a
    /// monitor window or a deadline.
    pub wake: BTreeMap<ServiceId, Timestamp>,
    /// Services to plan again once this plan is applied. Either [`ACTIONS_MAX`] cut the list, or
    /// the plan itself may have made more possible. It may have resolved an outage, given the turn of
    /// a successor without a node to another slot, called off a migration, stopped the last serving
    /// task of a slot, or changed anything about a service with a rollout.
    pub again: BTreeSet<ServiceId>,
    /// Step that each action belongs to.
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// Returns the actions in entries of at most [`ENTRY_ACTIONS_MAX`] actions.
    #[must_use]
    pub fn into_entries(self) -> Vec<Vec<Action>> {
        let bare = |entry: Vec<(Step, Action)>| entry.into_iter().map(|(_, action)| action);
        let entries = self.into_steps().into_iter();
        entries.map(|entry| bare(entry).collect()).collect()
    }

    /// Like [`Plan::into_entries`], with the step that each action belongs to.
    #[must_use]
    pub fn into_steps(self) -> Vec<Vec<(Step, Action)>> {
        let actions = self.steps.into_iter().zip(self.actions);
        if actions.len() <= ENTRY_ACTIONS_MAX {
            let all: Vec<_> = actions.collect();
            return Some(all)
                .filter(|all| !all.is_empty())
                .into_iter()
                .collect::<Vec<_>>();
        }
        let mut places: BTreeMap<Step, usize> = BTreeMap::new();
        let mut steps: Vec<Vec<(Step, Action)>> = Vec::new();
        for (step, action) in actions {
            let at = *places.entry(step).or_insert(steps.len());
            if at == steps.len() {
                steps.push(Vec::with_capacity(1));
            }
            steps[at].push((step, action));
        }
        let mut entries = vec![Vec::new()];
        for mut step in steps {
            let last = entries.last_mut().expect("there is one from the start");
            if last.len() + step.len() <= ENTRY_ACTIONS_MAX {
                last.append(&mut step);
            } else {
                entries.push(step);
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{id::TaskId, version::Version};

    use super::*;

    /// A plan that touches each slot once at its beginning and once at its end.
    fn plan(slots: u32) -> Plan {
        let service = ServiceId::from_bits(1);
        let version = Version(1);
        let mut plan = Plan::default();
        for slot in (1..=slots).chain(1..=slots) {
            let id = TaskId::from_bits(slot.into());
            plan.actions.push(Action::ForgetTask { id, version });
            plan.steps.push((service, Some(Slot::Number(slot))));
        }
        plan
    }

    #[test]
    fn a_short_plan_keeps_its_order_in_one_entry() {
        assert_eq!(plan(0).into_entries(), Vec::<Vec<Action>>::new());
        let short = plan(3);
        assert_eq!(short.clone().into_entries(), [short.actions]);
    }

    #[test]
    fn actions_of_a_slot_share_an_entry() {
        let entries = plan(1_501).into_entries();
        assert_eq!(entries.iter().map(Vec::len).sum::<usize>(), 3_002);
        assert_eq!(entries.len(), 2);
        for entry in entries {
            assert!(entry.len() <= ENTRY_ACTIONS_MAX);
            assert!(entry.chunks(2).all(|pair| pair[0] == pair[1]));
        }
    }
}
