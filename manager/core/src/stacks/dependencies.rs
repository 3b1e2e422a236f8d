//! Finds out which services need which, from `depends_on` in the current releases of the stacks.
//!
//! Problems and the check of a host's loss use it to name the sites that suffer from a stopped service.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::stack::{RevisionStatus, Stack, StackRevision};

use crate::state::State;

/// A deployment in progress counts, because the simulated state of a plan ends with one.
fn current_revision(stack: &Stack) -> Option<&StackRevision> {
    let deploying = stack
        .latest()
        .filter(|latest| latest.status == RevisionStatus::Deploying);
    deploying.or_else(|| stack.last_deployed())
}

#[derive(Debug, Default)]
pub struct Dependencies<'a> {
    /// The `depends_on` of each service.
    names: BTreeMap<&'a str, Vec<&'a str>>,
    /// The services that name each service in their `depends_on`.
    named_by: BTreeMap<&'a str, Vec<&'a str>>,
    jobs: BTreeSet<&'a str>,
}

impl<'a> Dependencies<'a> {
    #[must_use]
    pub fn of(state: &'a State) -> Self {
        let mut all = Self::default();
        for revision in state.stacks().filter_map(current_revision) {
            for (name, service) in &revision.release.services {
                if service.spec.mode.is_job() {
                    all.jobs.insert(name.as_str());
                }
                for needed in &service.depends_on {
                    all.names
                        .entry(name.as_str())
                        .or_default()
                        .push(needed.as_str());
                    all.named_by
                        .entry(needed.as_str())
                        .or_default()
                        .push(name.as_str());
                }
            }
        }
        all
    }

    /// Returns the services that need this one, directly or through others.
    ///
    /// Jobs pass a dependency on, because an API often names only its migration, which names the database. They are
    /// not in the result.
    #[must_use]
    pub fn dependents(&self, service: &str) -> BTreeSet<&'a str> {
        self.reachable(&self.named_by, service)
    }

    /// Returns the services that this one needs, directly or through others. Jobs are not in the result.
    #[must_use]
    pub fn needs(&self, service: &str) -> BTreeSet<&'a str> {
        self.reachable(&self.names, service)
    }

    fn reachable(
        &self,
        edges: &BTreeMap<&'a str, Vec<&'a str>>,
        service: &str,
    ) -> BTreeSet<&'a str> {
        let mut reached = BTreeSet::new();
        let mut unvisited = edges.get(service).cloned().unwrap_or_default();
        while let Some(name) = unvisited.pop() {
            if name != service && reached.insert(name) {
                unvisited.extend(edges.get(name).into_iter().flatten().copied());
            }
        }
        reached.retain(|name| !self.jobs.contains(name));
        reached
    }
}
