//! Reports which volumes of a stack are pinned, where they are, and which of them pass to another service.

use muster_compose::{stack::Stack, volumes};
use muster_types::{mount::MountSource, service::ServiceSpec, volume::Pinning};
use tonic::Code;

use crate::{connect::Daemon, error::Error};

/// Returns a volume that both `old` and a service of the file write to, as after the renaming of a service.
pub(super) fn taken_over<'a>(stack: &Stack, old: &'a ServiceSpec) -> Option<&'a str> {
    written(old).find(|name| {
        stack
            .services
            .values()
            .any(|service| written(&service.spec).any(|other| other == *name))
    })
}

fn written(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.task.container.mounts.iter();
    let pinned = mounts.filter(|mount| {
        mount.is_exclusive() && Pinning::of(mount, spec.mode) == Some(Pinning::Always)
    });
    pinned.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, .. } => Some(name.as_str()),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
    })
}

pub(in crate::stack) async fn notes(stack: &Stack, daemon: &Daemon) -> Result<Vec<String>, Error> {
    let pinned = volumes::pinned(stack);
    if pinned.is_empty() {
        return Ok(Vec::new());
    }
    let known = match daemon
        .list_volumes(pinned.keys().map(ToString::to_string).collect(), false)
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
            return volumes::describe(name, is_pinned);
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
            ("", _) => volumes::describe(name, is_pinned),
            (node, _) => format!("volume {name} is pinned to node {node}"),
        }
    };
    Ok(pinned.into_iter().map(note).collect())
}
