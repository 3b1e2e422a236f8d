//! Reports where the data of a stack lives: which volumes are pinned, and which data no volume keeps.
//!
//! A pinned volume has its data on one node, and its tasks run only there. `muster stack check`, `muster stack deploy`
//! and `muster up` use this module. It judges by the stack's specs alone, and knows nothing about a cluster.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    backup,
    host_storage::HostStorage,
    mount::{MountSource, plain_path},
    volume::Pinning,
    writer::SecondTask,
};

use crate::{
    finding::{FindingKind, Findings},
    stack::Stack,
};

/// Returns the named volumes that have no driver and no options, and whether any service of the stack pins each.
#[must_use]
pub fn pinned(stack: &Stack) -> BTreeMap<&str, bool> {
    let mut volumes: BTreeMap<&str, bool> = BTreeMap::new();
    for spec in stack.services.values().map(|service| &service.spec) {
        for mount in &spec.task.container.mounts {
            if let MountSource::Volume { name, options } = &mount.source
                && let Some(pinning) = spec.pinning(mount)
                && options.is_local()
            {
                *volumes.entry(name).or_default() |= pinning == Pinning::Always;
            }
        }
    }
    volumes
}

/// Returns the bind mounts and the volumes on paths or devices that pin their tasks.
#[must_use]
pub fn on_hosts(stack: &Stack) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for spec in stack.services.values().map(|service| &service.spec) {
        for mount in &spec.task.container.mounts {
            if spec.pinning(mount) == Some(Pinning::Always)
                && HostStorage::of(&mount.source).is_some()
                && let Some(name) = mount.data_source()
            {
                names.insert(plain_path(name));
            }
        }
    }
    names
}

/// Describes a volume of [`on_hosts`] whose node is not known.
#[must_use]
pub fn describe_on_host(name: &str) -> String {
    format!(
        "volume {name} is pinned to the node that has its files, or else to that of its first \
         task, unless it is on a shared file system"
    )
}

/// Describes a volume of [`pinned`] whose node is not known.
#[must_use]
pub fn describe(name: &str, is_pinned: bool) -> String {
    if is_pinned {
        format!("volume {name} is pinned to the node of its first task")
    } else {
        format!("volume {name} is not pinned: each node has its own data")
    }
}

/// Warns of settings that can lose data: volumes without a name in jobs, two tasks that would write to one volume, and
/// backups of several volumes that do not fit together.
pub fn warn(stack: &Stack, findings: &mut Findings) {
    for (key, service) in &stack.services {
        let path = format!("services.{key}.volumes");
        let spec = &service.spec;
        // Only jobs need this warning. For other services, the managers keep such a volume or require a decision.
        let mounts = spec.task.container.mounts.iter();
        for mount in mounts.filter(|mount| spec.mode.is_job() && mount.is_nameless()) {
            let text = format!(
                "the data in {} is lost with each task, because its volume has no name; name one \
                 if the data matters",
                mount.target
            );
            findings.warning_of(FindingKind::DataLoss, service.at, &path, text);
        }
        for reason in spec.second_tasks() {
            let key = match reason {
                SecondTask::Replicas(_) => format!("services.{key}.deploy.replicas"),
                SecondTask::StartFirst(_) => format!("services.{key}.deploy.update_config.order"),
            };
            findings.warning_of(FindingKind::DataLoss, service.at, &key, reason.to_string());
        }
        if let Some(text) = backup::group::warning(spec) {
            findings.warning_of(FindingKind::DataLoss, service.at, &path, text);
        }
    }
}
