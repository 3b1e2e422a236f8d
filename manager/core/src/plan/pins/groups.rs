//! Volumes that have to begin on one node, because some slot mounts them together. The services that a deployment has yet
//! to create or update count too.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use muster_types::{
    placement::Constraint,
    service::Service,
    volume::{Pinning, VolumeCopy},
};

use crate::{state::State, volumes};

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) names: Vec<String>,
    /// Of all services that mount one of the volumes.
    pub(super) constraints: Vec<Constraint>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    groups: Vec<Group>,
    positions: BTreeMap<String, usize>,
}

impl Groups {
    pub(super) fn of(state: &State) -> Self {
        let targets = state
            .stacks()
            .filter(|stack| stack.is_active())
            .filter_map(|stack| stack.target());
        let specs = Vec::from_iter(
            targets
                .flat_map(|release| release.services.values())
                .map(|one| &one.spec),
        );
        let replaced: BTreeSet<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
        let mounting = specs
            .iter()
            .filter(|spec| !spec.task.container.mounts.is_empty());
        let drafted = Vec::from_iter(mounting.map(|spec| volumes::drafted(state, spec)));
        let present = state
            .services()
            .filter(|service| !replaced.contains(service.spec.name.as_str()));
        let services = Vec::from_iter(drafted.iter().chain(present));
        let known = state.volumes();
        let is_remote = |name: &str| {
            known
                .copies(name)
                .any(|(_, copy)| copy == VolumeCopy::Remote)
        };
        let mounted = services
            .iter()
            .flat_map(|service| volumes::of_service(service));
        let pinned: BTreeSet<_> = mounted
            .filter(|one| {
                (one.pinning == Pinning::Always || known.get(&one.name).is_some())
                    && !is_remote(&one.name)
            })
            .map(|one| one.name)
            .collect();
        let mut groups = Self::default();
        services
            .iter()
            .for_each(|service| groups.add(service, &pinned));
        groups
    }

    pub(super) fn get(&self, name: &str) -> Option<&Group> {
        self.groups.get(*self.positions.get(name)?)
    }

    fn add(&mut self, service: &Service, pinned: &BTreeSet<Cow<'_, str>>) {
        for slot in volumes::distinct_slots(service) {
            let mounted = volumes::of_slot(service, &service.template, slot)
                .filter(|one| one.pinning != Pinning::Never && pinned.contains(&one.name));
            let positions = Vec::from_iter(mounted.map(|one| self.position(&one.name)));
            let Some(&largest) = positions
                .iter()
                .max_by_key(|at| self.groups[**at].names.len())
            else {
                continue;
            };
            let mut constraints = service.template.spec.placement.constraints.clone();
            for at in positions.into_iter().filter(|at| *at != largest) {
                let merged = std::mem::take(&mut self.groups[at]);
                self.positions
                    .extend(merged.names.iter().map(|name| (name.clone(), largest)));
                self.groups[largest].names.extend(merged.names);
                constraints.extend(merged.constraints);
            }
            let own = &mut self.groups[largest].constraints;
            for constraint in constraints {
                if !own.contains(&constraint) {
                    own.push(constraint);
                }
            }
        }
    }

    fn position(&mut self, name: &str) -> usize {
        *self.positions.entry(name.to_owned()).or_insert_with(|| {
            self.groups.push(Group {
                names: vec![name.to_owned()],
                constraints: Vec::new(),
            });
            self.groups.len() - 1
        })
    }
}
