//! Compares a stack that was read from its files with what the cluster has, for `stack deploy` and `muster up`.
//!
//! The managers cannot make these checks. Only the client knows that a file or a variable is missing on its machine,
//! or that a volume is external.

use std::{collections::BTreeSet, io::ErrorKind};

use muster_compose::{Findings, ProjectInputs, Stack, finding::FindingKind, stack::ContentSource};
use muster_proto::v1;
use muster_types::{file::FileKind, mount::Mount, service::ServiceSpec, stack::owner};

use super::files::ComposeEnvironment;
use crate::{connect::Daemon, context::Context, error::Error};

/// Reads the files of secrets and configs. A secret whose file is missing keeps its deployed content, so a CI job needs
/// no copy of it.
pub(in crate::commands) async fn read_files(
    stack: &mut Stack,
    findings: &mut Findings,
    context: &mut Context<'_>,
) {
    let inputs = ComposeEnvironment(context.environment);
    let mut missing_files = Vec::new();
    for file in &mut stack.files {
        if let (FileKind::Secret, ContentSource::Path(path)) = (file.spec.kind, &file.content)
            && inputs
                .read(path, 0)
                .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        {
            missing_files.push(file);
        }
    }
    // Without a cluster, the missing file is the error to report.
    if !missing_files.is_empty()
        && let Ok(daemon) = context.connect().await
        && let Ok(secrets) = daemon.files(FileKind::Secret).await
    {
        for file in missing_files {
            let name = &file.spec.name;
            let mut specs = secrets.iter().map(|secret| &secret.spec);
            if specs.any(|spec| spec.name == *name && owner(&spec.labels) == Some(&stack.name)) {
                let text =
                    format!("the file is missing, so secret {name} keeps its deployed content");
                findings.warning(file.at, "secrets", text);
                file.content = ContentSource::Deployed;
            }
        }
    }
    stack.read_files(&inputs, findings);
}

/// Returns the variables that the files use, and that are not set or empty.
pub(in crate::commands) fn unset_variables(findings: &Findings) -> BTreeSet<String> {
    let mut unset = findings.empty_variables().clone();
    for finding in findings.list() {
        if let FindingKind::UnsetVariable(name) | FindingKind::UnsetEnvironment(name) =
            &finding.kind
        {
            unset.insert(name.clone());
        }
    }
    unset
}

/// Fails if the stack mounts an external volume that no node has. Volumes that a deployed service mounts already are
/// not checked.
pub(super) async fn check_external_volumes<'a>(
    stack: &Stack,
    deployed_specs: impl Iterator<Item = &'a ServiceSpec>,
    daemon: &Daemon,
) -> Result<(), Error> {
    let deployed_volumes = mounted_volumes(deployed_specs);
    let stack_volumes = mounted_volumes(stack.services.values().map(|service| &service.spec));
    let volumes: Vec<String> = stack
        .volumes
        .values()
        .filter(|volume| volume.is_external)
        .filter(|volume| stack_volumes.contains(volume.name.as_str()))
        .filter(|volume| !deployed_volumes.contains(volume.name.as_str()))
        .map(|volume| volume.name.clone())
        .collect();
    if volumes.is_empty() {
        return Ok(());
    }
    let request = v1::FindProjectRequest {
        stack: stack.name.clone(),
        volumes,
        ..v1::FindProjectRequest::default()
    };
    let cluster_project = daemon.stacks().find_project(request).await?.into_inner();
    match missing_external_volumes(stack, &cluster_project) {
        Some(obstacle) => Err(Error::Failed(format!("nothing was changed: {obstacle}"))),
        None => Ok(()),
    }
}

fn mounted_volumes<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<&'a str> {
    let mounts = specs.flat_map(|spec| &spec.task.container.mounts);
    mounts.filter_map(Mount::data_source).collect()
}

/// Returns an error message if the cluster lacks external volumes of the stack. A deployment never creates such a
/// volume, so a typo in its name cannot start an empty database.
pub(in crate::commands) fn missing_external_volumes(
    stack: &Stack,
    cluster_project: &v1::FindProjectResponse,
) -> Option<String> {
    let missing_names: Vec<&str> = stack
        .volumes
        .values()
        .filter(|volume| volume.is_external && !volume.name.contains("{{"))
        .filter(|volume| cluster_project.missing_volumes.contains(&volume.name))
        .map(|volume| volume.name.as_str())
        .collect();
    let example = missing_names.first()?;
    Some(format!(
        "no node has these external volumes: {}; check the names, or create each as in `muster volume create {}`",
        missing_names.join(", "),
        example
    ))
}
