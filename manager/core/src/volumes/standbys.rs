//! Decides which volumes get a standby copy, and with which settings.
//!
//! The volumes that a stack has on one node are a *group*, and are copied at one moment. The functions here read only
//! the replicated state, so `apply` can call them. [`super::operations::standbys`] decides on the commands.
//!
//! Invariants:
//! - A volume is in at most one group.
//! - No group has a volume that a service with members writes to, a device, or a volume that nothing pins. The volumes
//!   of external drivers are never pinned.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::NodeId,
    runs::ServiceRole,
    service::{Mode, Service, ServiceSpec},
    stack::owner,
    standby::{Standby, StandbyChoice, StandbySettings},
    volume::{Marker, Pinning, Volume},
};

use super::{distinct_slots, has_slot_volumes, of_service, of_slot};
use crate::state::{OperationKind, State, VolumeOperation};

/// The volumes with data that a stack has on one node, and of which it wants a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyGroup {
    pub stack: String,
    pub primary: NodeId,
    pub settings: StandbySettings,
    pub volumes: BTreeMap<String, Marker>,
}

impl StandbyGroup {
    /// Returns the group's standby. For a short time after a change, it may have other volumes.
    #[must_use]
    pub fn standby<'a>(&self, state: &'a State) -> Option<&'a Standby> {
        state.standbys().of_stack(&self.stack, self.primary)
    }
}

/// A pinned volume, and the stack whose standby is responsible for it.
struct StackVolume<'a> {
    volume: &'a Volume,
    stack: &'a str,
    is_declined: bool,
}

impl StackVolume<'_> {
    fn needs_copy(&self) -> bool {
        !self.is_declined && self.volume.content.has_data()
    }
}

/// How a stack uses a volume. The derived order is the policy, and the greatest use decides whose standby copies it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StackUse<'a> {
    writes: bool,
    is_owner: bool,
    stack: &'a str,
}

/// Returns the cluster's `max_loss`, which applies to the stacks that name none.
#[must_use]
pub fn cluster_max_loss(state: &State) -> Option<Duration> {
    state.cluster()?.spec.standby_max_loss
}

/// Returns the stack of a service, unless the service is a single run or Docker Swarm still runs it.
fn stack_of(spec: &ServiceSpec) -> Option<&str> {
    owner(&spec.labels).filter(|_| spec.role == ServiceRole::Ordinary)
}

/// Returns the choice of each stack that has one of these services. If they disagree, the first name decides.
pub(crate) fn choices<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec>,
) -> BTreeMap<&'a str, StandbyChoice> {
    let mut specs: Vec<&ServiceSpec> = specs.collect();
    specs.sort_by(|first, second| first.name.cmp(&second.name));
    let mut choices: BTreeMap<&str, StandbyChoice> = BTreeMap::new();
    for spec in specs {
        if let Some(stack) = stack_of(spec) {
            // Admission rejects invalid labels, but version 0.3 has stored any.
            let own = StandbyChoice::from_labels(&spec.labels).unwrap_or_default();
            let merged = choices.entry(stack).or_default();
            *merged = merged.or(own);
        }
    }
    choices
}

/// Returns the settings of the stacks that want a standby.
#[must_use]
pub fn settings(state: &State) -> BTreeMap<&str, StandbySettings> {
    let max_loss = cluster_max_loss(state);
    let choices = choices(state.services().map(|service| &service.spec));
    choices
        .into_iter()
        .filter_map(|(stack, choice)| Some((stack, choice.resolve(max_loss)?)))
        .collect()
}

/// Returns whether the service replicates its data itself.
#[must_use]
pub fn has_members(state: &State, service: &Service) -> bool {
    service.spec.task.container.checks.primary.is_some()
        || matches!(service.spec.mode, Mode::Replicated { replicas: 2.. })
            && has_slot_volumes(state, service)
}

/// Returns the pinned volumes of all stacks that a standby could copy, in order of name.
fn stack_volumes(state: &State) -> Vec<StackVolume<'_>> {
    let mut uses: BTreeMap<&str, StackUse<'_>> = BTreeMap::new();
    let mut declined = BTreeSet::new();
    let mut of_members = BTreeSet::new();
    for service in state.services() {
        let Some(stack) = stack_of(&service.spec) else {
            continue;
        };
        let has_members = has_members(state, service);
        for mounted in of_service(state, service) {
            let volume = state.volumes().get(&mounted.name);
            let Some(volume) = volume.filter(|_| mounted.pinning != Pinning::Never) else {
                continue;
            };
            let name = volume.name.as_str();
            let writes = mounted.mount.is_exclusive();
            if has_members {
                of_members.extend(writes.then_some(name));
                continue;
            }
            let source = mounted.mount.data_source();
            if source.is_some_and(|source| service.spec.declines_standby_of(source)) {
                declined.insert((stack, name));
            }
            let stack_use = StackUse {
                writes,
                is_owner: owner(&volume.labels) == Some(stack),
                stack,
            };
            let greatest = uses.entry(name).or_insert(stack_use);
            *greatest = stack_use.max(*greatest);
        }
    }
    let mut volumes = Vec::new();
    for (name, stack_use) in uses {
        if let Some(volume) = state.volumes().get(name)
            && !of_members.contains(name)
            && !is_device(volume)
        {
            volumes.push(StackVolume {
                volume,
                stack: stack_use.stack,
                is_declined: declined.contains(&(stack_use.stack, name)),
            });
        }
    }
    volumes
}

fn is_device(volume: &Volume) -> bool {
    let storage = volume.storage.as_ref();
    storage.is_some_and(|storage| storage.file_system().is_some())
}

/// Returns the groups of all stacks that want a standby, in order of stack and node.
#[must_use]
pub fn groups(state: &State) -> Vec<StandbyGroup> {
    let settings = settings(state);
    if settings.is_empty() {
        return Vec::new();
    }
    let mut groups: BTreeMap<(&str, NodeId), StandbyGroup> = BTreeMap::new();
    for member in stack_volumes(state) {
        if let Some(settings) = settings.get(member.stack)
            && let Some(primary) = member.volume.node
            && member.needs_copy()
        {
            let group = groups
                .entry((member.stack, primary))
                .or_insert_with(|| StandbyGroup {
                    stack: member.stack.to_owned(),
                    primary,
                    settings: *settings,
                    volumes: BTreeMap::new(),
                });
            let volume = member.volume;
            group.volumes.insert(volume.name.clone(), volume.marker());
        }
    }
    groups.into_values().collect()
}

/// Returns the volumes whose present data the standby copies. It lacks those that were replaced, moved or removed.
pub fn current_volumes<'a>(
    state: &'a State,
    standby: &'a Standby,
) -> impl Iterator<Item = &'a Volume> {
    standby.volumes.iter().filter_map(move |(name, marker)| {
        let volume = state.volumes().get(name)?;
        (volume.marker() == *marker && volume.node == Some(standby.primary)).then_some(volume)
    })
}

/// Returns whether all volumes of the standby still have the data that it copies.
#[must_use]
pub fn is_current(state: &State, standby: &Standby) -> bool {
    current_volumes(state, standby).count() == standby.volumes.len()
}

/// The volumes that the stack of a standby has on its primary, and that are not in the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UncopiedVolumes {
    /// These have `standby: false`, or no data yet. They start empty after a promotion.
    pub disposable: Vec<String>,
    /// These have got their data after the copy began. A promotion leaves them on the primary.
    pub lacking: Vec<String>,
}

#[must_use]
pub fn uncopied(state: &State, standby: &Standby) -> UncopiedVolumes {
    let mut uncopied = UncopiedVolumes::default();
    for member in stack_volumes(state) {
        let volume = member.volume;
        let is_copied = standby.volumes.get(&volume.name) == Some(&volume.marker());
        if is_copied || member.stack != standby.stack || volume.node != Some(standby.primary) {
            continue;
        }
        if member.needs_copy() {
            uncopied.lacking.push(volume.name.clone());
        } else {
            uncopied.disposable.push(volume.name.clone());
        }
    }
    uncopied
}

/// Returns a service of the standby's stack that needs a copied volume together with one that a failover would leave on
/// the primary, and the name of that volume. Its task could run on neither node afterwards.
pub(crate) fn split_service<'a>(
    state: &'a State,
    standby: &Standby,
) -> Option<(&'a Service, &'a str)> {
    let disposable = uncopied(state, standby).disposable;
    let follows = |name: &str| {
        let other = state.standbys().of_volume(name);
        disposable.iter().any(|own| own == name)
            || other.is_some_and(|other| {
                other.id == standby.id
                    || other.node == standby.node && other.settings.max_loss.is_some()
            })
    };
    for service in state.services() {
        let is_of_stack = stack_of(&service.spec) == Some(standby.stack.as_str());
        if !is_of_stack || service.spec.mode.is_job() || has_members(state, service) {
            continue;
        }
        for slot in distinct_slots(service) {
            let names: Vec<&str> = of_slot(state, service, &service.template, slot)
                .filter(|mounted| mounted.pinning != Pinning::Never)
                .filter_map(|mounted| state.volumes().get(&mounted.name))
                .filter(|volume| volume.node == Some(standby.primary))
                .map(|volume| volume.name.as_str())
                .collect();
            if names.iter().any(|name| standby.volumes.contains_key(*name))
                && let Some(name) = names.iter().copied().find(|name| !follows(name))
            {
                return Some((service, name));
            }
        }
    }
    None
}

/// Returns the names of all volumes that go to the standby's node when its primary leaves on purpose.
pub(crate) fn moving_together(state: &State, standby: &Standby) -> Vec<String> {
    let uncopied = uncopied(state, standby);
    let mut names: Vec<String> = current_volumes(state, standby)
        .map(|volume| volume.name.clone())
        .collect();
    names.extend(uncopied.lacking);
    names.extend(uncopied.disposable);
    names
}

/// Returns the standby whose last round takes the place of a move's copy. The move takes all volumes of that standby
/// to its node, and copies any others itself.
#[must_use]
pub fn of_move<'a>(state: &'a State, operation: &VolumeOperation) -> Option<&'a Standby> {
    let OperationKind::Move { to, .. } = operation.spec.kind else {
        return None;
    };
    state.standbys().iter().find(|standby| {
        let mut names = standby.volumes.keys();
        standby.node == to
            && Some(standby.primary) == operation.source
            && names.all(|name| operation.spec.has_volume(name))
            && is_current(state, standby)
    })
}

/// Returns a move or a restore that is about to replace one of these volumes.
pub(crate) fn replacing_operation<'a>(
    state: &'a State,
    volumes: &BTreeMap<String, Marker>,
) -> Option<&'a VolumeOperation> {
    volumes
        .keys()
        .filter_map(|name| state.operations().of_volume(name))
        .find(|operation| operation.spec.target().is_some())
}
