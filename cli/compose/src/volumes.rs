//! Reports where the data of a stack lives: which volumes are pinned, and which data no volume keeps.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    backup,
    host_storage::HostStorage,
    mount::{Mount, MountSource, plain_path},
    volume::Pinning,
    writer::SecondTask,
};

use crate::{
    finding::{FindingKind, Findings},
    stack::Stack,
};

/// Returns the plain named volumes, and whether each is pinned.
#[must_use]
pub fn pinned(stack: &Stack) -> BTreeMap<&str, bool> {
    let mut volumes: BTreeMap<&str, bool> = BTreeMap::new();
    for spec in stack.services.values().map(|service| &service.spec) {
        for mount in &spec.task.container.mounts {
            if let (MountSource::Volume { name, options }, Some(pinning)) =
                (&mount.source, spec.pinning(mount))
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
    let specs = stack.services.values().map(|service| &service.spec);
    let mounts = specs.flat_map(|spec| {
        spec.task.container.mounts.iter().filter(|mount| {
            spec.pinning(mount) == Some(Pinning::Always) && HostStorage::of(&mount.source).is_some()
        })
    });
    mounts
        .filter_map(Mount::data_source)
        .map(plain_path)
        .collect()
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

/// Warns of data that a task leaves behind when it is replaced, and of what the rule for writers rejects.
pub fn warn(stack: &Stack, findings: &mut Findings) {
    for (key, service) in &stack.services {
        let path = format!("services.{key}.volumes");
        let spec = &service.spec;
        // The cluster keeps such a volume for any other service, or asks for a decision.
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
