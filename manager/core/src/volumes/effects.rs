//! Predicts what a change of services does to their data, such as a volume that starts empty or loses its backups.
//!
//! [`of_change`] compares the specs before and after the change. It only reads the state, and rejects nothing.
//! [`crate::admission::losses`] says which effects need the user's consent.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::AccessToken,
    backup::{BackupSettings, SettingsSource},
    host_storage::is_path,
    id::NodeId,
    service::{Service, ServiceSpec},
    stack::owner,
    volume::{ExpectedContent, Pinning, VolumeCopy},
};

use super::{
    MountedVolume, drafted, is_of_a_slot, is_remote, node_name, of_service, of_task, owners,
};
use crate::{state::State, volumes::backup_settings};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataEffect {
    #[error(
        "volume {volume} starts empty, and the data of volume {former} is not used; to keep using \
         it, mount that volume (`name: {former}` in a Compose file)"
    )]
    StartsEmptyBeside { volume: String, former: String },
    #[error(
        "volume {volume} is new; if this project was called {stack} before, `-p {stack}` continues on its data"
    )]
    ProjectStartsEmpty { volume: String, stack: String },
    #[error(
        "volume {0} starts empty, because its data was removed; bring it back first with \
         `muster volume recover {0}`, or after seven days with `muster volume restore {0}`"
    )]
    StartsEmptyAgain(String),
    #[error(
        "volume {0} leaves its data behind: no service mounts it any more, and \
         `muster volume rm {0}` removes it"
    )]
    LeavesData(String),
    #[error(
        "service {service} no longer finds the data of volume {volume} at {target}; if it still \
         uses that path, it starts empty, so check its mounts"
    )]
    LeavesTarget {
        service: String,
        volume: String,
        target: String,
    },
    #[error(
        "{path} starts empty, and the data in {former} on node {node} is not used; to keep using \
         it, mount that path, or deploy from the former directory"
    )]
    PathStartsEmpty {
        path: String,
        former: String,
        node: String,
    },
    #[error("{path} leaves its data behind on node {node}: no service mounts it any more")]
    PathLeavesData { path: String, node: String },
    #[error(
        "volume {0} is no longer pinned: a task on another node starts with what that node has"
    )]
    Unpinned(String),
    #[error(
        "volume {0} keeps the data of one replica's node, and leaves that of the others behind; \
         compare them with `muster volume inspect --pretty {0}`, and choose with `muster volume adopt VOLUME`"
    )]
    KeepsOneNode(String),
    #[error(
        "volume {0} would have other data on each node of its replicas, and a replica that moves finds none; pin it \
         with `muster volume create {0}` or the scope cluster, or choose the scope node"
    )]
    Scattered(String),
    #[error("volume {0} loses its scheduled backups; the earlier ones stay in the store")]
    LosesBackups(String),
    #[error(
        "volume {volume} gets none of the scheduled backups of {former}; set them with \
         `muster volume update VOLUME` afterwards"
    )]
    LacksBackupsOf { volume: String, former: String },
    #[error("volume {volume} keeps fewer backups: its next one removes all but {keep}")]
    KeepsFewerBackups { volume: String, keep: String },
    #[error(
        "volume {0} loses its standby copy, and no longer survives its host; keep `standby` in x-muster, or set it \
         to false"
    )]
    LosesStandby(String),
    #[error("volume {volume} is not backed up, because store {store} is read-only")]
    ReadOnlyStore { volume: String, store: String },
}

impl DataEffect {
    /// Returns false if the effect names data that the token cannot list.
    #[must_use]
    pub fn is_visible(&self, state: &State, token: Option<&AccessToken>) -> bool {
        let Some(token) = token else { return true };
        match self {
            Self::ProjectStartsEmpty { stack, .. } => token.covers(Some(stack)),
            Self::StartsEmptyBeside { former, .. } | Self::PathStartsEmpty { former, .. } => {
                let mounts_former = |service: &Service| {
                    token.covers(owner(&service.spec.labels))
                        && of_service(state, service).any(|mounted| mounted.name == *former)
                };
                token.covers(owners::of(state, former)) || state.services().any(mounts_former)
            }
            Self::StartsEmptyAgain(_)
            | Self::LeavesData(_)
            | Self::LeavesTarget { .. }
            | Self::PathLeavesData { .. }
            | Self::Unpinned(_)
            | Self::KeepsOneNode(_)
            | Self::Scattered(_)
            | Self::LosesBackups(_)
            | Self::LosesStandby(_)
            | Self::LacksBackupsOf { .. }
            | Self::KeepsFewerBackups { .. }
            | Self::ReadOnlyStore { .. } => true,
        }
    }
}

/// Returns the volumes that pin these services or may do so, each with the target of its mount.
fn targets_by_volume<'a>(state: &'a State, services: &'a [Service]) -> BTreeMap<String, &'a str> {
    let is_pinned = |mounted: &MountedVolume<'_>| match mounted.pinning {
        Pinning::Always => true,
        Pinning::IfPinned => {
            mounted.storage.is_none() || state.volumes().get(&mounted.name).is_some()
        }
        Pinning::Never => false,
    };
    services
        .iter()
        .flat_map(|service| of_service(state, service))
        .filter(is_pinned)
        .map(|mounted| (mounted.name.into_owned(), mounted.mount.target.as_str()))
        .collect()
}

/// Returns the name of the volume's node, if the volume is that of a bind mount.
fn node_of_path(state: &State, name: &str) -> Option<String> {
    if !is_path(name) {
        return None;
    }
    let volume = state.volumes().get(name)?;
    Some(node_name(state, volume.node?))
}

/// Returns the effect on a volume with data that no service mounts any more.
fn left_data_effect(state: &State, name: &str) -> DataEffect {
    match node_of_path(state, name) {
        Some(node) => DataEffect::PathLeavesData {
            path: name.to_owned(),
            node,
        },
        None => DataEffect::LeavesData(name.to_owned()),
    }
}

/// Returns whether the volume has data. The nodes' reports decide unless the state has recorded the answer.
fn has_data(state: &State, name: &str) -> bool {
    let volume_state = state.volumes();
    match volume_state.get(name) {
        Some(volume) if volume.storage.is_none() || volume.content != ExpectedContent::New => {
            volume.content.has_data()
        }
        Some(_) => volume_state.copies(name).any(|(_, copy)| copy.is_data()),
        None => volume_state
            .copies(name)
            .any(|(_, copy)| copy != VolumeCopy::Empty),
    }
}

/// Returns what happens to the backups of some volumes if `new` and `others` are all services.
fn backup_effects<'a>(
    state: &State,
    new: &'a [Service],
    others: impl Iterator<Item = &'a Service>,
    is_concerned: impl Fn(&str) -> bool,
) -> Vec<DataEffect> {
    let services: Vec<&Service> = new.iter().chain(others).collect();
    let next_settings = backup_settings::with_services(state, &services);
    let mut effects = Vec::new();
    for (volume, present) in backup_settings::all(state) {
        if is_concerned(volume.as_str()) && has_data(state, &volume) {
            let next = next_settings.get(&volume);
            effects.extend(settings_effect(volume, &present, next));
        }
    }

    let mut read_only_stores = BTreeMap::new();
    for service in new {
        for labelled in backup_settings::in_labels(state, service) {
            let policy = labelled.policy;
            if policy.schedule.is_some() && state.operations().is_read_only(&policy.store) {
                read_only_stores.insert(labelled.volume, policy.store);
            }
        }
    }
    for (volume, store) in read_only_stores {
        effects.push(DataEffect::ReadOnlyStore { volume, store });
    }
    effects
}

/// Returns what the volume loses if `next` replaces its `present` backup settings.
fn settings_effect(
    volume: String,
    present: &BackupSettings,
    next: Option<&BackupSettings>,
) -> Option<DataEffect> {
    let present = &present.policy;
    let next = next.filter(|next| !next.is_paused).map(|next| &next.policy);
    // A user who declines backups has consented to their loss.
    if next.is_some_and(|next| next.declines_default) {
        return None;
    }
    if present.schedule.is_some() && next.is_none_or(|next| next.schedule.is_none()) {
        return Some(DataEffect::LosesBackups(volume));
    }
    let next = next?;
    if next.store == present.store && next.keep.may_remove_from(&present.keep) {
        let keep = next.keep.to_string();
        return Some(DataEffect::KeepsFewerBackups { volume, keep });
    }
    None
}

/// Returns the effect on a new volume that seems to take the place of `former`.
///
/// Unrelated projects often have a directory of the same name, so the volume of another project is not recommended.
fn starts_empty_beside(volume: &str, former: &str) -> DataEffect {
    let stack_of = |name: &'_ str| Some(name.split_once("_project.")?.0.to_owned());
    let volume = volume.to_owned();
    match (stack_of(&volume), stack_of(former)) {
        (Some(new_stack), Some(stack)) if new_stack != stack => {
            DataEffect::ProjectStartsEmpty { volume, stack }
        }
        (_, _) => DataEffect::StartsEmptyBeside {
            volume,
            former: former.to_owned(),
        },
    }
}

/// Finds the new volumes without backups that take the place of a volume whose schedule an admin has set.
///
/// `left` has the volumes that are no longer mounted, and `added` the new ones, each with its target.
fn missing_backup_effects(
    state: &State,
    new: &[Service],
    left: &[(&String, &&str)],
    added: &[(&String, &&str)],
) -> Vec<DataEffect> {
    let settings = |name: &str| state.volumes().get(name)?.backup.as_ref();
    let is_labelled = |name: &str| {
        new.iter()
            .flat_map(|service| backup_settings::in_labels(state, service))
            .any(|labelled| labelled.volume == name)
    };
    let mut effects = Vec::new();
    for (former, target) in left {
        let has_admin_schedule = settings(former).is_some_and(|stored| {
            stored.policy.schedule.is_some()
                && matches!(stored.source, SettingsSource::Request { .. })
        });
        if !has_admin_schedule {
            continue;
        }
        let successor = added.iter().find(|(name, added_target)| {
            added_target == target && settings(name).is_none() && !is_labelled(name)
        });
        if let Some((volume, _)) = successor {
            effects.push(DataEffect::LacksBackupsOf {
                volume: (*volume).clone(),
                former: (*former).clone(),
            });
        }
    }
    effects
}

/// Finds the paths at which a service loses data that stays in use elsewhere.
fn lost_target_effects(
    state: &State,
    old: &[Service],
    after: &[&ServiceSpec],
    is_used: impl Fn(&str) -> bool,
) -> Vec<DataEffect> {
    let mut effects = Vec::new();
    for service in old {
        let Some(next) = after.iter().find(|next| next.name == service.spec.name) else {
            continue;
        };
        for mounted in of_service(state, service) {
            let volume = state.volumes().get(&mounted.name);
            let is_lost = mounted.mount.is_exclusive()
                && volume.is_some_and(|volume| volume.content.has_data())
                && is_used(&mounted.name)
                && !keeps_mount(state, next, &mounted);
            if is_lost {
                effects.push(DataEffect::LeavesTarget {
                    service: next.name.clone(),
                    volume: mounted.name.into_owned(),
                    target: mounted.mount.target.clone(),
                });
            }
        }
    }
    effects
}

/// Returns whether the spec mounts the same data at the same target as `former`.
fn keeps_mount(state: &State, spec: &ServiceSpec, former: &MountedVolume<'_>) -> bool {
    let target = &former.mount.target;
    let mut mounts = spec.task.container.mounts.iter();
    let has_same_source = mounts
        .any(|mount| mount.is_at(target) && mount.data_source() == former.mount.data_source());
    // A name with a placeholder and its value are the same volume.
    let service = drafted(state, spec);
    let has_same_name = of_service(state, &service)
        .any(|mounted| mounted.name == former.name && mounted.mount.is_at(target));
    has_same_source || has_same_name
}

/// Finds the volumes that get pinned after replicas have written to them on several nodes.
fn newly_pinned_effects(state: &State, service: &Service) -> Vec<DataEffect> {
    // Slots with volumes of their own have shared none. This saves a pass over all tasks for each slot.
    if super::distinct_slots(service).nth(1).is_some() {
        return Vec::new();
    }
    let mut effects = Vec::new();
    for mounted in of_service(state, service) {
        let gets_pinned = mounted.pinning == Pinning::Always
            && state.volumes().get(&mounted.name).is_none()
            && !is_remote(state, &mounted);
        if gets_pinned && count_writing_nodes(state, service, &mounted.name) > 1 {
            effects.push(DataEffect::KeepsOneNode(mounted.name.into_owned()));
        }
    }
    effects
}

/// Counts the nodes on which active tasks of the service write to the volume without pinning it.
fn count_writing_nodes(state: &State, service: &Service, name: &str) -> usize {
    let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
    for task in state.tasks_of_service(service.id) {
        let writes = of_task(state, task).any(|mounted| {
            mounted.name == name
                && mounted.mount.is_exclusive()
                && mounted.pinning != Pinning::Always
        });
        if task.is_active() && writes {
            nodes.extend(task.node_id);
        }
    }
    nodes.len()
}

/// Returns the named volumes on the nodes' own disks that the services write to with this pinning.
fn written_volumes(state: &State, services: &[Service], pinning: Pinning) -> BTreeSet<String> {
    services
        .iter()
        .flat_map(|service| of_service(state, service))
        .filter(|mounted| mounted.pinning == pinning && mounted.mount.is_exclusive())
        .filter(|mounted| mounted.storage.is_none() && !is_remote(state, mounted))
        .map(|mounted| mounted.name.into_owned())
        .collect()
}

/// Finds the volumes that several replicas begin to write to, although nothing pins them to a node.
fn scattered_effects(state: &State, old: &[Service], new: &[Service]) -> Vec<DataEffect> {
    let already_scattered = written_volumes(state, old, Pinning::IfPinned);
    let pinned_by_change = written_volumes(state, new, Pinning::Always);
    let mut undecided = written_volumes(state, new, Pinning::IfPinned);
    undecided.retain(|name| {
        state.volumes().get(name).is_none()
            && !already_scattered.contains(name)
            && !pinned_by_change.contains(name)
    });
    undecided.into_iter().map(DataEffect::Scattered).collect()
}

/// Returns the services that the specs with mounts would become.
fn drafted_with_mounts(state: &State, specs: &[&ServiceSpec]) -> Vec<Service> {
    specs
        .iter()
        .filter(|spec| !spec.task.container.mounts.is_empty())
        .map(|spec| drafted(state, spec))
        .collect()
}

/// Returns an unused volume that the user may have meant by `name`. That is one with the same key in another stack or
/// in a project of Compose, or the same directory of another checkout.
fn similar_volume<'a>(
    state: &'a State,
    name: &str,
    stack: Option<&str>,
    is_unused: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    let suffix = match name.rfind('/') {
        Some(index) => &name[index..],
        None => name
            .strip_prefix(stack?)
            .filter(|rest| rest.starts_with('_'))?,
    };
    let reported = state
        .volumes()
        .reported_names()
        .filter(|candidate| !is_path(candidate));
    let pinned = state.volumes().pinned().map(|volume| volume.name.as_str());
    reported.chain(pinned).find(|candidate| {
        candidate.ends_with(suffix) && is_path(candidate) == is_path(name) && is_unused(candidate)
    })
}

/// Returns the effects of a change in which `after` takes the place of `before`.
#[must_use]
pub fn of_change(
    state: &State,
    before: &[&ServiceSpec],
    after: &[&ServiceSpec],
    is_rollback: bool,
) -> Vec<DataEffect> {
    let old = drafted_with_mounts(state, before);
    let new = drafted_with_mounts(state, after);
    if old.is_empty() && new.is_empty() {
        return Vec::new();
    }
    let changed: BTreeSet<&str> = before.iter().map(|spec| spec.name.as_str()).collect();
    let others = || {
        state
            .services()
            .filter(|service| !changed.contains(service.spec.name.as_str()))
    };
    let old_mounts = targets_by_volume(state, &old);
    let new_mounts = targets_by_volume(state, &new);
    let mounted_names: BTreeSet<_> = others()
        .chain(&new)
        .flat_map(|service| of_service(state, service))
        .map(|mounted| mounted.name)
        .collect();
    let is_unused = |name: &str| {
        has_data(state, name)
            && !mounted_names.contains(name)
            && !new.iter().any(|service| is_of_a_slot(state, service, name))
    };
    let mut left: Vec<_> = old_mounts
        .iter()
        .filter(|(name, _)| is_unused(name))
        .collect();
    let stack = after.first().and_then(|spec| owner(&spec.labels));

    let added: Vec<_> = new_mounts
        .iter()
        .filter(|(name, _)| !old_mounts.contains_key(*name))
        .collect();
    let mut effects = missing_backup_effects(state, &new, &left, &added);
    for (name, target) in added.into_iter().filter(|(name, _)| !has_data(state, name)) {
        let renamed = left
            .iter()
            .position(|(_, former)| *former == target)
            .map(|index| left.remove(index).0.as_str());
        let former = renamed.or_else(|| similar_volume(state, name, stack, is_unused));
        let is_reset = state
            .volumes()
            .get(name)
            .is_some_and(|volume| volume.content == ExpectedContent::Reset);
        match former {
            Some(former) => effects.push(match node_of_path(state, former) {
                Some(node) => DataEffect::PathStartsEmpty {
                    path: name.clone(),
                    former: former.to_owned(),
                    node,
                },
                None => starts_empty_beside(name, former),
            }),
            None if is_rollback && !is_reset && !is_path(name) => {
                effects.push(DataEffect::StartsEmptyAgain(name.clone()))
            }
            None => {}
        }
    }
    effects.extend(
        left.into_iter()
            .map(|(name, _)| left_data_effect(state, name)),
    );
    effects.extend(lost_target_effects(state, &old, after, |name| {
        mounted_names.contains(name)
    }));
    effects.extend(
        new.iter()
            .flat_map(|service| newly_pinned_effects(state, service)),
    );
    let released = new.iter().flat_map(|service| of_service(state, service));
    let released = released.filter(|mounted| {
        mounted.pinning == Pinning::Never && old_mounts.contains_key(&*mounted.name)
    });
    let names: BTreeSet<_> = released.map(|mounted| mounted.name.into_owned()).collect();
    effects.extend(
        names
            .into_iter()
            .filter(|name| state.volumes().get(name).is_some())
            .map(DataEffect::Unpinned),
    );
    let is_concerned = |name: &str| old_mounts.contains_key(name) || new_mounts.contains_key(name);
    effects.extend(backup_effects(state, &new, others(), is_concerned));
    // A rollback returns to what has run before.
    if !is_rollback {
        effects.extend(scattered_effects(state, &old, &new));
    }
    effects
}
