//! Finds the groups of volumes that have to begin on one node.
//!
//! Two volumes are in one group if a slot and its sidecars mount them together, or if the path of one contains that of
//! the other. Each volume is in one group. The services that a deployment has yet to create or update count too.

use std::{borrow::Cow, collections::BTreeMap, path::Path};

use muster_types::{placement::Constraint, task::Slot, volume::Pinning};

use crate::volumes::is_remote;
use crate::{state::State, volumes};

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) names: Vec<String>,
    /// The placement constraints of all services that mount one of the volumes.
    pub(super) constraints: Vec<Constraint>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    groups: Vec<Group>,
    /// The position in `groups` of each volume's group.
    positions: BTreeMap<String, usize>,
}

impl Groups {
    pub(super) fn of(state: &State) -> Self {
        let services = volumes::upcoming(state);
        let volume_state = state.volumes();
        let mounted = services
            .iter()
            .flat_map(|service| volumes::of_service(state, service));
        let pinned: BTreeMap<_, _> = mounted
            .filter(|volume| {
                (volume.pinning == Pinning::Always || volume_state.get(&volume.name).is_some())
                    && !is_remote(state, volume)
            })
            .map(|volume| (volume.name, volume.storage))
            .collect();
        let mut groups = Self::default();
        let mut by_network: BTreeMap<&str, Vec<Cow<'_, str>>> = BTreeMap::new();
        for service in &services {
            for slot in volumes::distinct_slots(service) {
                let mounted =
                    volumes::of_slot(state, service, &service.template, slot).filter(|volume| {
                        volume.pinning != Pinning::Never && pinned.contains_key(&volume.name)
                    });
                let names: Vec<_> = mounted.map(|volume| volume.name).collect();
                if slot == Slot::Number(1) {
                    let owner = volumes::sidecars::owner_name(&service.spec);
                    by_network.entry(owner).or_default().extend(names.clone());
                }
                groups.join(
                    names.into_iter(),
                    &service.template.spec.placement.constraints,
                );
            }
        }
        for names in by_network.into_values() {
            groups.join(names.into_iter(), &[]);
        }
        let by_path: BTreeMap<&Path, _> = pinned
            .iter()
            .filter_map(|(name, storage)| Some((Path::new(storage.as_ref()?.path()), name)))
            .collect();
        for (name, storage) in &pinned {
            let ancestors = storage
                .iter()
                .flat_map(|storage| Path::new(storage.path()).ancestors());
            let outer = ancestors.filter_map(|path| by_path.get(path).copied());
            groups.join(outer.chain([name]).cloned(), &[]);
        }
        groups
    }

    pub(super) fn get(&self, name: &str) -> Option<&Group> {
        self.groups.get(*self.positions.get(name)?)
    }

    /// Merges the groups of these volumes into the largest of them, and adds the constraints to it.
    fn join<'a>(&mut self, names: impl Iterator<Item = Cow<'a, str>>, constraints: &[Constraint]) {
        let positions: Vec<_> = names.map(|name| self.position(&name)).collect();
        let Some(&largest) = positions
            .iter()
            .max_by_key(|position| self.groups[**position].names.len())
        else {
            return;
        };
        let mut constraints = constraints.to_vec();
        for position in positions
            .into_iter()
            .filter(|position| *position != largest)
        {
            let merged = std::mem::take(&mut self.groups[position]);
            self.positions
                .extend(merged.names.iter().map(|name| (name.clone(), largest)));
            self.groups[largest].names.extend(merged.names);
            constraints.extend(merged.constraints);
        }
        let merged_constraints = &mut self.groups[largest].constraints;
        for constraint in constraints {
            if !merged_constraints.contains(&constraint) {
                merged_constraints.push(constraint);
            }
        }
    }

    /// Returns the position of the volume's group. A new volume gets a group of its own.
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
