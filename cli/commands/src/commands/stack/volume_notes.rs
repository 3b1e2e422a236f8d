//! Reports which volumes of a stack are pinned, and where they are.

use std::collections::BTreeSet;

use muster_compose::{stack::Stack, volumes};
use muster_proto::v1::volume::State;
use muster_types::mount::Mount;
use tonic::Code;

use crate::{connect::Daemon, error::Error};

pub(super) async fn notes(stack: &Stack, daemon: &Daemon) -> Result<Vec<String>, Error> {
    let pinned = volumes::pinned(stack);
    let on_hosts = volumes::on_hosts(stack);
    if pinned.is_empty() && on_hosts.is_empty() {
        return Ok(Vec::new());
    }
    let known = match daemon
        .list_volumes(
            pinned
                .keys()
                .map(ToString::to_string)
                .chain(on_hosts.clone())
                .collect(),
            false,
        )
        .await
    {
        Ok(known) => known,
        Err(error)
            if matches!(
                error.code(),
                Some(Code::Unimplemented | Code::FailedPrecondition)
            ) =>
        {
            return Ok(vec![
                "volumes are not pinned until all managers are upgraded".to_owned(),
            ]);
        }
        Err(error) => return Err(error),
    };
    let note = |(name, is_pinned): (&str, bool)| {
        let Some(volume) = known.iter().find(|volume| volume.name == name) else {
            return without_data(name, is_pinned);
        };
        let nodes: Vec<&str> = volume
            .copies
            .iter()
            .map(|copy| copy.node_name.as_str())
            .collect();
        match (volume.node_name.as_str(), nodes.as_slice()) {
            _ if !volume.problem.is_empty() => volume.problem.clone(),
            ("", [only]) if is_pinned && volume.id.is_empty() => {
                format!("volume {name} exists on node {only}, and will be pinned there")
            }
            ("", [_, _, ..]) if is_pinned && volume.id.is_empty() => format!(
                "volume {name} exists on several nodes ({}); choose one with `muster volume adopt {name} --node NODE`",
                nodes.join(", ")
            ),
            ("", []) => without_data(name, is_pinned),
            ("", _) => volumes::describe(name, is_pinned),
            (node, _) if volume.state() == State::New => {
                format!("volume {name} starts empty, and is pinned to node {node}")
            }
            (node, _) => format!("volume {name} is pinned to node {node}"),
        }
    };
    let on_host = |name: &String| {
        // Another stack may have other data at this path.
        let is_own =
            |service: &String| stack.services.values().any(|own| own.spec.name == *service);
        let volume = known.iter().find(|volume| volume.name == *name);
        match volume
            .filter(|volume| volume.services.is_empty() || volume.services.iter().any(is_own))
        {
            Some(volume) if !volume.problem.is_empty() => volume.problem.clone(),
            Some(volume) if !volume.node_name.is_empty() => {
                format!("volume {name} is pinned to node {}", volume.node_name)
            }
            _ => volumes::describe_on_host(name),
        }
    };
    // `muster up` describes the volumes of the project's paths itself.
    let mounts = stack
        .services
        .values()
        .flat_map(|service| &service.spec.task.container.mounts);
    let of_project = mounts.filter(|mount| mount.project_source().is_some());
    let of_project: BTreeSet<&str> = of_project.filter_map(Mount::data_source).collect();
    let has_problem = |name: &str| {
        known
            .iter()
            .any(|volume| volume.name == name && !volume.problem.is_empty())
    };
    Ok(pinned
        .into_iter()
        .filter(|(name, _)| !of_project.contains(name) || has_problem(name))
        .map(note)
        .chain(on_hosts.iter().map(on_host))
        .collect())
}

fn without_data(name: &str, is_pinned: bool) -> String {
    // Each slot has a name of its own.
    if is_pinned && !name.contains("{{") {
        format!("volume {name} starts empty, and is pinned to the node of its first task")
    } else {
        volumes::describe(name, is_pinned)
    }
}
