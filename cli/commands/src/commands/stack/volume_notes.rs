//! Writes the notes about volumes that follow the plan of a deployment. They say which volumes of the stack are pinned,
//! and to which nodes. If the managers report a problem with a volume, that problem takes the place of its note.
//!
//! A volume gets its note once, from the deployment that begins to use it. A problem is repeated while it lasts.

use std::collections::BTreeSet;

use muster_compose::{stack::Stack, volumes};
use muster_proto::v1::{self, volume::State};
use muster_types::{
    mount::{Mount, MountSource, plain_path},
    stack::owner,
};

use super::objects;
use crate::{connect::Daemon, error::Error};

pub(super) async fn notes(stack: &Stack, daemon: &Daemon) -> Result<Vec<String>, Error> {
    let pinned = volumes::pinned(stack);
    let on_hosts = volumes::on_hosts(stack);
    if pinned.is_empty() && on_hosts.is_empty() {
        return Ok(Vec::new());
    }
    let mut names: Vec<String> = pinned.keys().map(ToString::to_string).collect();
    names.extend(on_hosts.iter().cloned());
    let (cluster_volumes, deployed_volumes) = tokio::join!(
        daemon.list_volumes(names, false),
        deployed_volumes(stack, daemon)
    );
    let cluster_volumes = cluster_volumes?;
    let deployed_volumes = deployed_volumes?;
    let find_volume = |name: &str| cluster_volumes.iter().find(|volume| volume.name == name);

    // `muster up` has its own notes about the volumes for the project's paths, so only their problems are added here.
    let project_volumes = project_volumes(stack);
    let mut notes = Vec::new();
    for (name, is_pinned) in pinned {
        let volume = find_volume(name);
        let has_problem = volume.is_some_and(|volume| !volume.problem.is_empty());
        let is_new = !project_volumes.contains(name) && !deployed_volumes.contains(name);
        if has_problem || is_new {
            notes.push(named_volume_note(name, is_pinned, volume));
        }
    }
    for name in &on_hosts {
        let volume = find_volume(name);
        let has_problem = volume.is_some_and(|volume| {
            !volume.problem.is_empty() && is_unused_or_used_by(volume, stack)
        });
        if has_problem || !deployed_volumes.contains(name) {
            notes.push(host_path_note(name, volume, stack));
        }
    }
    Ok(notes)
}

/// Returns the volumes and paths that the deployed services of the stack mount.
async fn deployed_volumes(stack: &Stack, daemon: &Daemon) -> Result<BTreeSet<String>, Error> {
    let mut names = BTreeSet::new();
    for service in objects::services(daemon).await? {
        if owner(&service.spec.labels) != Some(&stack.name) {
            continue;
        }
        for mount in &service.spec.task.container.mounts {
            match &mount.source {
                MountSource::Volume { name, .. } => names.insert(name.clone()),
                MountSource::Bind { path, .. } => names.insert(plain_path(path)),
                MountSource::Tmpfs { .. } => continue,
            };
        }
    }
    Ok(names)
}

/// Returns the names of the volumes that `muster up` has put in place of the project's own paths.
fn project_volumes(stack: &Stack) -> BTreeSet<&str> {
    stack
        .services
        .values()
        .flat_map(|service| &service.spec.task.container.mounts)
        .filter(|mount| mount.project_source().is_some())
        .filter_map(Mount::data_source)
        .collect()
}

/// Describes a plain named volume. `is_pinned` says whether the stack pins it, and `volume` is what the cluster has
/// under that name.
fn named_volume_note(name: &str, is_pinned: bool, volume: Option<&v1::Volume>) -> String {
    let Some(volume) = volume else {
        return new_volume_note(name, is_pinned);
    };
    if !volume.problem.is_empty() {
        return volume.problem.clone();
    }
    let node = &volume.node_name;
    if !node.is_empty() {
        return if volume.state() == State::New {
            format!("volume {name} starts empty, and is pinned to node {node}")
        } else {
            format!("volume {name} is pinned to node {node}")
        };
    }
    // A volume has no id before it is pinned.
    let will_be_pinned = is_pinned && volume.id.is_empty();
    let nodes_with_copy: Vec<&str> = volume
        .copies
        .iter()
        .map(|copy| copy.node_name.as_str())
        .collect();
    match nodes_with_copy.as_slice() {
        [] => new_volume_note(name, is_pinned),
        _ if !will_be_pinned => volumes::describe(name, is_pinned),
        [node] => format!("volume {name} exists on node {node}, and will be pinned there"),
        _ => format!(
            "volume {name} exists on several nodes ({}); choose one with `muster volume adopt {name} --node NODE`",
            nodes_with_copy.join(", ")
        ),
    }
}

/// Describes data on a path or a device of a host. `volume` is what the cluster has under that name.
fn host_path_note(name: &str, volume: Option<&v1::Volume>, stack: &Stack) -> String {
    // Another stack may have other data at the same path.
    if let Some(volume) = volume
        && is_unused_or_used_by(volume, stack)
    {
        if !volume.problem.is_empty() {
            return volume.problem.clone();
        }
        if !volume.node_name.is_empty() {
            return format!("volume {name} is pinned to node {}", volume.node_name);
        }
    }
    volumes::describe_on_host(name)
}

fn is_unused_or_used_by(volume: &v1::Volume, stack: &Stack) -> bool {
    let mut services = stack.services.values();
    volume.services.is_empty()
        || services.any(|service| volume.services.contains(&service.spec.name))
}

/// Describes a volume that no node has yet.
fn new_volume_note(name: &str, is_pinned: bool) -> String {
    // A name with a template stands for one volume for each slot, and some of those may exist.
    if is_pinned && !name.contains("{{") {
        format!("volume {name} starts empty, and is pinned to the node of its first task")
    } else {
        volumes::describe(name, is_pinned)
    }
}
