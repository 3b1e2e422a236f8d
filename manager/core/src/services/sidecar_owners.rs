//! Finds the services that have a sidecar, or get one with the latest revision of their stack.
//!
//! A sidecar may serve the routes and ports of its owner, and it waits until the owner is ready.

use std::{cell::OnceCell, collections::BTreeSet};

use muster_types::{service::Service, stack::owner};

use crate::state::State;

/// Reads the state once, at the first query.
#[derive(Debug)]
pub struct SidecarOwners<'a> {
    state: &'a State,
    /// The names of the owners of existing sidecars.
    present: OnceCell<BTreeSet<&'a str>>,
    /// The names of the stacks, each with an owner in its latest revision.
    planned: OnceCell<BTreeSet<(&'a str, &'a str)>>,
}

impl<'a> SidecarOwners<'a> {
    #[must_use]
    pub fn new(state: &'a State) -> Self {
        Self {
            state,
            present: OnceCell::new(),
            planned: OnceCell::new(),
        }
    }

    pub(crate) fn contains(&self, service: &Service) -> bool {
        let name = service.spec.name.as_str();
        let present = self.present.get_or_init(|| present_owners(self.state));
        let planned = self.planned.get_or_init(|| planned_owners(self.state));
        present.contains(name)
            || owner(&service.spec.labels).is_some_and(|stack| planned.contains(&(stack, name)))
    }
}

fn present_owners(state: &State) -> BTreeSet<&str> {
    state
        .services()
        .filter_map(|service| service.spec.task.network_owner())
        .collect()
}

fn planned_owners(state: &State) -> BTreeSet<(&str, &str)> {
    let mut owners = BTreeSet::new();
    for stack in state.stacks() {
        let Some(latest) = stack.latest() else {
            continue;
        };
        let services = latest.release.services.values();
        let names = services.filter_map(|service| service.spec.task.network_owner());
        owners.extend(names.map(|name| (stack.name.as_str(), name)));
    }
    owners
}
