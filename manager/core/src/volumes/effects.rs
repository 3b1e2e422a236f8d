//! What a change of services does to their data. [`crate::admission::losses`] says which effects need consent.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::AccessToken,
    backup::{BackupSettings, SettingsSource},
    host_storage::is_path,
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
         compare them with `muster volume inspect --pretty {0}`, and choose with \
         `muster volume adopt`"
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
         `muster volume update` afterwards"
    )]
    LacksBackupsOf { volume: String, former: String },
    #[error("volume {volume} keeps fewer backups: its next one removes all but {keep}")]
    KeepsFewerBackups { volume: String, keep: String },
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
                let mounts_it = |service: &Service| {
                    token.covers(owner(&service.spec.labels))
                        && of_service(state, service).any(|one| one.name == *former)
                };
                token.covers(owners::of(state, former)) || state.services().any(mounts_it)
            }
            Self::StartsEmptyAgain(_)
            | Self::LeavesData(_)
            | Self::LeavesTarget { .. }
            | Self::PathLeavesData { .. }
            | Self::Unpinned(_)
            | Self::KeepsOneNode(_)
            | Self::Scattered(_)
            | Self::LosesBackups(_)
            | Self::LacksBackupsOf { .. }
            | Self::KeepsFewerBackups { .. }
            | Self::ReadOnlyStore { .. } => true,
        }
    }
}

/// The volumes that some services mount, with their targets.
fn mounts<'a>(state: &'a State, services: &'a [Service]) -> BTreeMap<String, &'a str> {
    let mounted = services
        .iter()
        .flat_map(|service| of_service(state, service));
    let is_pinned = |one: &MountedVolume<'_>| match one.pinning {
        Pinning::Always => true,
        Pinning::IfPinned => one.storage.is_none() || state.volumes().get(&one.name).is_some(),
        Pinning::Never => false,
    };
    mounted
        .filter(is_pinned)
        .map(|one| (one.name.into_owned(), one.mount.target.as_str()))
        .collect()
}

/// Returns the node of a bind mount's volume.
fn node_of_path(state: &State, name: &str) -> Option<String> {
    let volume = state.volumes().get(name).filter(|_| is_path(name))?;
    Some(node_name(state, volume.node?))
}

fn of_leaving(state: &State, name: &str) -> DataEffect {
    match node_of_path(state, name) {
        Some(node) => DataEffect::PathLeavesData {
            path: name.to_owned(),
            node,
        },
        None => DataEffect::LeavesData(name.to_owned()),
    }
}

fn has_data(state: &State, name: &str) -> bool {
    let known = state.volumes();
    match known.get(name) {
        Some(volume) if volume.storage.is_none() || volume.content != ExpectedContent::New => {
            volume.content.has_data()
        }
        Some(_) => known.copies(name).any(|(_, copy)| copy.is_data()),
        None => known
            .copies(name)
            .any(|(_, copy)| copy != VolumeCopy::Empty),
    }
}

/// Returns what happens to the backups of some volumes if `new` and `others` are all services.
fn on_backups<'a>(
    state: &State,
    new: &'a [Service],
    others: impl Iterator<Item = &'a Service>,
    is_concerned: impl Fn(&str) -> bool,
) -> Vec<DataEffect> {
    let next = backup_settings::with_services(state, &new.iter().chain(others).collect::<Vec<_>>());
    let present = backup_settings::all(state)
        .into_iter()
        .filter(|(name, _)| is_concerned(name) && has_data(state, name));
    let changes = present.filter_map(|(volume, BackupSettings { policy: own, .. })| {
        let next = next
            .get(&volume)
            .filter(|next| !next.is_paused)
            .map(|next| &next.policy);
        // Such a setting is the consent.
        if next.is_some_and(|next| next.declines_default) {
            return None;
        }
        if own.schedule.is_some() && next.is_none_or(|next| next.schedule.is_none()) {
            return Some(DataEffect::LosesBackups(volume));
        }
        let fewer =
            next.filter(|next| next.store == own.store && next.keep.may_remove_from(&own.keep))?;
        Some(DataEffect::KeepsFewerBackups {
            volume,
            keep: fewer.keep.to_string(),
        })
    });
    let labelled = new
        .iter()
        .flat_map(|service| backup_settings::in_labels(state, service));
    let unwritten = labelled
        .filter(|one| {
            one.policy.schedule.is_some() && state.operations().is_read_only(&one.policy.store)
        })
        .map(|one| (one.volume, one.policy.store));
    let unwritten = unwritten
        .into_iter()
        .collect::<BTreeMap<_, _>>()
        .into_iter();
    changes
        .chain(unwritten.map(|(volume, store)| DataEffect::ReadOnlyStore { volume, store }))
        .collect()
}

/// Unrelated projects often have a directory of the same name, so its volume is not recommended.
fn starts_empty_beside(volume: &str, former: &str) -> DataEffect {
    let stack_of = |name: &'_ str| Some(name.split_once("_project.")?.0.to_owned());
    let volume = volume.to_owned();
    match (stack_of(&volume), stack_of(former)) {
        (Some(own), Some(stack)) if own != stack => {
            DataEffect::ProjectStartsEmpty { volume, stack }
        }
        (_, _) => DataEffect::StartsEmptyBeside {
            volume,
            former: former.to_owned(),
        },
    }
}

/// Finds the volumes that take the place of one whose schedule an admin has set. `left` has the
/// former ones, with their targets.
fn without_backups(
    state: &State,
    new: &[Service],
    left: &[(&String, &&str)],
    added: &[(&String, &&str)],
) -> Vec<DataEffect> {
    let settings = |name: &str| state.volumes().get(name)?.backup.as_ref();
    let is_labelled = |name: &str| {
        new.iter()
            .flat_map(|service| backup_settings::in_labels(state, service))
            .any(|one| one.volume == name)
    };
    let effects = left.iter().filter_map(|(former, target)| {
        settings(former).filter(|own| {
            own.policy.schedule.is_some() && matches!(own.source, SettingsSource::Request { .. })
        })?;
        let (volume, _) = added
            .iter()
            .find(|(name, own)| own == target && settings(name).is_none() && !is_labelled(name))?;
        Some(DataEffect::LacksBackupsOf {
            volume: (*volume).clone(),
            former: (*former).clone(),
        })
    });
    effects.collect()
}

/// Finds the paths at which a service loses data that stays in use elsewhere.
fn left_targets(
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
        let left = of_service(state, service).filter(|one| {
            let mut mounts = next.task.container.mounts.iter();
            // A name with a placeholder and its value are the same volume.
            let has_same_name = of_service(state, &drafted(state, next))
                .any(|new| new.name == one.name && new.mount.is_at(&one.mount.target));
            !has_same_name
                && one.mount.is_exclusive()
                && state
                    .volumes()
                    .get(&one.name)
                    .is_some_and(|volume| volume.content.has_data())
                && is_used(&one.name)
                && !mounts.any(|new| {
                    new.is_at(&one.mount.target) && new.data_source() == one.mount.data_source()
                })
        });
        effects.extend(left.map(|one| DataEffect::LeavesTarget {
            service: next.name.clone(),
            volume: one.name.into_owned(),
            target: one.mount.target.clone(),
        }));
    }
    effects
}

/// Finds the volumes that get pinned after replicas have written to them on several nodes.
fn narrowed(state: &State, service: &Service) -> Vec<DataEffect> {
    let names = of_service(state, service).filter(|one| {
        let writers = state.tasks_of_service(service.id).filter(|task| {
            task.is_active()
                && of_task(state, task).any(|own| {
                    own.name == one.name
                        && own.mount.is_exclusive()
                        && own.pinning != Pinning::Always
                })
        });
        one.pinning == Pinning::Always
            && state.volumes().get(&one.name).is_none()
            && !is_remote(state, one)
            && writers
                .filter_map(|task| task.node_id)
                .collect::<BTreeSet<_>>()
                .len()
                > 1
    });
    // The check visits all tasks, and slots with volumes of their own have shared none.
    let is_single = super::distinct_slots(service).nth(1).is_none();
    let names = is_single.then_some(names).into_iter().flatten();
    names
        .map(|one| DataEffect::KeepsOneNode(one.name.into_owned()))
        .collect()
}

/// Finds the volumes that several replicas begin to write to, although nothing says where they are.
fn scattered(state: &State, old: &[Service], new: &[Service]) -> Vec<DataEffect> {
    let names = |services: &[Service], pinning: Pinning| -> BTreeSet<String> {
        let mounted = services
            .iter()
            .flat_map(|service| of_service(state, service));
        mounted
            .filter(|one| one.pinning == pinning && one.mount.is_exclusive())
            .filter(|one| one.storage.is_none() && !is_remote(state, one))
            .map(|one| one.name.into_owned())
            .collect()
    };
    let already_scattered = names(old, Pinning::IfPinned);
    let pinned_by_change = names(new, Pinning::Always);
    let mut undecided = names(new, Pinning::IfPinned);
    undecided.retain(|name| {
        state.volumes().get(name).is_none()
            && !already_scattered.contains(name)
            && !pinned_by_change.contains(name)
    });
    undecided.into_iter().map(DataEffect::Scattered).collect()
}

/// Returns the effects of a change in which `after` takes the place of `before`.
#[must_use]
pub fn of_change(
    state: &State,
    before: &[&ServiceSpec],
    after: &[&ServiceSpec],
    is_rollback: bool,
) -> Vec<DataEffect> {
    let [old, new] = [before, after].map(|specs| {
        let mounting = specs
            .iter()
            .filter(|spec| !spec.task.container.mounts.is_empty());
        mounting
            .map(|spec| drafted(state, spec))
            .collect::<Vec<_>>()
    });
    if old.is_empty() && new.is_empty() {
        return Vec::new();
    }
    let changed: BTreeSet<&str> = before.iter().map(|spec| spec.name.as_str()).collect();
    let others = || {
        state
            .services()
            .filter(|service| !changed.contains(service.spec.name.as_str()))
    };
    let old_mounts = mounts(state, &old);
    let new_mounts = mounts(state, &new);
    let mounted: BTreeSet<_> = others()
        .chain(&new)
        .flat_map(|service| of_service(state, service))
        .map(|one| one.name)
        .collect();
    let is_unused = |name: &str| {
        has_data(state, name)
            && !mounted.contains(name)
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
    let mut effects = without_backups(state, &new, &left, &added);
    for (name, target) in added.into_iter().filter(|(name, _)| !has_data(state, name)) {
        let renamed = left
            .iter()
            .position(|(_, former)| *former == target)
            .map(|at| left.remove(at).0.as_str());
        // The same key in another stack or in a project of Compose, or the same directory of another checkout.
        let ending = match name.rfind('/') {
            Some(at) => Some(&name[at..]),
            None => stack
                .and_then(|stack| name.strip_prefix(stack))
                .filter(|rest| rest.starts_with('_')),
        };
        let former = renamed.or_else(|| {
            let ending = ending?;
            state
                .volumes()
                .reported_names()
                .filter(|other| !is_path(other))
                .chain(state.volumes().pinned().map(|volume| volume.name.as_str()))
                .find(|other| {
                    other.ends_with(ending) && is_path(other) == is_path(name) && is_unused(other)
                })
        });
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
    effects.extend(left.into_iter().map(|(name, _)| of_leaving(state, name)));
    effects.extend(left_targets(state, &old, after, |name| {
        mounted.contains(name)
    }));
    effects.extend(new.iter().flat_map(|service| narrowed(state, service)));
    let released = new.iter().flat_map(|service| of_service(state, service));
    let released =
        released.filter(|one| one.pinning == Pinning::Never && old_mounts.contains_key(&*one.name));
    let names: BTreeSet<_> = released.map(|one| one.name.into_owned()).collect();
    effects.extend(
        names
            .into_iter()
            .filter(|name| state.volumes().get(name).is_some())
            .map(DataEffect::Unpinned),
    );
    let is_concerned = |name: &str| old_mounts.contains_key(name) || new_mounts.contains_key(name);
    effects.extend(on_backups(state, &new, others(), is_concerned));
    // A rollback returns to what has run before.
    if !is_rollback {
        effects.extend(scattered(state, &old, &new));
    }
    effects
}
