//! Reports where the data of a stack lives: which volumes are pinned, and which data no volume keeps.

use muster_types::rollout::UpdateOrder;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use muster_types::{
    backup,
    database::{self, data_directory},
    host_storage::HostStorage,
    mount::{Mount, MountSource, plain_path},
    service::ServiceSpec,
    volume::{Pinning, SCOPE_LABEL, scope_label},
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

/// Warns of data that a task leaves behind when it is replaced.
pub fn warn(stack: &Stack, findings: &mut Findings) {
    let (pinned, on_hosts) = (pinned(stack), on_hosts(stack));
    for (key, service) in &stack.services {
        let path = format!("services.{key}.volumes");
        let spec = &service.spec;
        let is_anonymous = |mount: &&Mount| {
            matches!(
                &mount.source, MountSource::Volume { name, .. } if name.is_empty()
            )
        };
        for mount in spec
            .task
            .container
            .mounts
            .iter()
            .filter(is_anonymous)
            .filter(|mount| !mount.read_only)
        {
            let text = format!(
                "the data in {} is lost with each task, because its volume has no name; name one \
                 if the data matters",
                mount.target
            );
            findings.warning_of(FindingKind::DataLoss, service.at, &path, text);
        }
        let is_written =
            |mount: &&Mount| mount.is_exclusive() && spec.pinning(mount) == Some(Pinning::Always);
        if let Some(mount) = spec
            .task
            .container
            .mounts
            .iter()
            .find(is_written)
            .filter(|_| spec.update.order == UpdateOrder::StartFirst)
        {
            let text = database::start_first_warning(spec).unwrap_or_else(|| format!(
                "the old and the new task both write to {} during an update; remove start-first \
                 unless the application allows that",
                mount.target
            ));
            findings.warning_of(
                FindingKind::DataLoss,
                service.at,
                &format!("services.{key}.deploy.update_config.order"),
                text,
            );
        }
        if let Some(text) = backup::group::warning(spec) {
            findings.warning_of(FindingKind::DataLoss, service.at, &path, text);
        }
        if let Some(text) =
            data_directory(spec).and_then(|directory| exposed(spec, &directory, &pinned, &on_hosts))
        {
            findings.warning_of(FindingKind::DataLoss, service.at, &path, text);
        }
    }
}

fn exposed(
    spec: &ServiceSpec,
    directory: &Path,
    pinned: &BTreeMap<&str, bool>,
    on_hosts: &BTreeSet<String>,
) -> Option<String> {
    // A mount above or below the directory counts.
    let covers = |mount: &&Mount| {
        directory.starts_with(&mount.target) || Path::new(&mount.target).starts_with(directory)
    };
    let Some(mount) = spec.task.container.mounts.iter().find(covers) else {
        return Some(format!(
            "the data in {} is in no volume, and is lost with each task; mount a named volume there",
            directory.display()
        ));
    };
    if spec.mode.is_global() || !spec.task.placement.constraints.is_empty() {
        return None;
    }
    let what = mount.data_source()?;
    let has_scope = match &mount.source {
        MountSource::Volume { options, .. } => options.labels.contains_key(SCOPE_LABEL),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => {
            spec.labels.contains_key(&scope_label(what))
        }
    };
    if has_scope
        || spec.pinning(mount).is_none()
        || pinned.get(what) == Some(&true)
        || on_hosts.contains(&plain_path(what))
    {
        return None;
    }
    Some(format!(
        "the data in {what} stays behind when a task moves to another node; use a named volume \
         for each replica, or add a placement constraint"
    ))
}
