//! Finds out which services need which, from `depends_on` in the deployed releases of the stacks.
//!
//! Problems and the check of a host's loss use it to name the sites that suffer from a stopped service.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::stack::ReleaseService;

use crate::state::State;

#[derive(Debug)]
pub struct Dependencies<'a> {
    /// The services that name each service in their `depends_on`.
    named_by: BTreeMap<&'a str, Vec<&'a str>>,
    released: BTreeMap<&'a str, &'a ReleaseService>,
}

impl<'a> Dependencies<'a> {
    #[must_use]
    pub fn of(state: &'a State) -> Self {
        let mut named_by: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let mut released = BTreeMap::new();
        for revision in state.stacks().filter_map(|stack| stack.last_deployed()) {
            for (name, service) in &revision.release.services {
                released.insert(name.as_str(), &**service);
                for needed in &service.depends_on {
                    named_by
                        .entry(needed.as_str())
                        .or_default()
                        .push(name.as_str());
                }
            }
        }
        Self { named_by, released }
    }

    /// Returns the services that need this one, directly or through others.
    ///
    /// Jobs pass a dependency on, because an API often names only its migration, which names the database. They are
    /// not in the result.
    #[must_use]
    pub fn dependents(&self, service: &str) -> BTreeSet<&'a str> {
        let mut dependents = BTreeSet::new();
        let mut unvisited = self.named_by.get(service).cloned().unwrap_or_default();
        while let Some(name) = unvisited.pop() {
            if name != service && dependents.insert(name) {
                unvisited.extend(self.named_by.get(name).into_iter().flatten().copied());
            }
        }
        dependents.retain(|name| !self.is_job(name));
        dependents
    }

    fn is_job(&self, name: &str) -> bool {
        self.released
            .get(name)
            .is_some_and(|service| service.spec.mode.is_job())
    }
}
