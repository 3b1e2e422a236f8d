//! Compares a stack that was read from its files with what the cluster has, for `stack deploy` and `muster up`.
//!
//! Only the client knows that a file or a variable is missing on its machine, or that a volume is external.

use std::{collections::BTreeSet, io::ErrorKind};

use muster_compose::{Findings, ProjectInputs, Stack, finding::FindingKind, stack::ContentSource};
use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    file::FileKind,
    mount::Mount,
    service::ServiceSpec,
    show,
    stack::owner,
};

use super::files::ComposeEnvironment;
use crate::{connect::Daemon, context::Context, error::Error};

/// Maximum number of variables in a message. The others are counted.
const NAMES_MAX: usize = 8;

/// Reads the files of secrets and configs. A secret whose file is missing keeps its deployed content, so a CI job needs
/// no copy of it.
pub(in crate::commands) async fn read_files(
    stack: &mut Stack,
    findings: &mut Findings,
    context: &mut Context<'_>,
) {
    let inputs = ComposeEnvironment(context.environment);
    let mut missing = Vec::new();
    for file in &mut stack.files {
        if let (FileKind::Secret, ContentSource::Path(path)) = (file.spec.kind, &file.content)
            && inputs
                .read(path, 0)
                .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        {
            missing.push(file);
        }
    }
    // Without a cluster, the missing file is the error to report.
    if !missing.is_empty()
        && let Ok(daemon) = context.connect().await
        && let Ok(secrets) = daemon.files(FileKind::Secret).await
    {
        for file in missing {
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

/// Returns a loss for each service in which a variable loses text while the files use variables that are not set.
pub(in crate::commands) fn emptied_variables<'a>(
    stack: &Stack,
    findings: &Findings,
    deployed: impl Iterator<Item = &'a ServiceSpec>,
) -> Vec<Loss> {
    let mut unset = BTreeSet::new();
    for finding in findings.list() {
        if let FindingKind::UnsetVariable(name) | FindingKind::UnsetEnvironment(name) =
            &finding.kind
        {
            unset.insert(name.clone());
        }
    }
    if unset.is_empty() {
        return Vec::new();
    }
    let unset_names = show::listed(&Vec::from_iter(unset.iter().cloned()), NAMES_MAX);
    let mut losses = Vec::new();
    for before in deployed {
        let mut specs = stack.services.values().map(|service| &service.spec);
        let Some(after) = specs.find(|spec| spec.name == before.name) else {
            continue;
        };
        let mut emptied = Vec::new();
        for (name, value) in variables(before) {
            let next = variables(after).find(|(other, _)| *other == name);
            let next = next
                .map(|(_, next)| next)
                .or(unset.contains(name).then_some(""));
            if next.is_some_and(|next| lacks_parts_of(next, value)) {
                emptied.push(name.to_owned());
            }
        }
        if !emptied.is_empty() {
            let description = format!(
                "service {} loses the value of {}, or a part of it; set {unset_names} in your environment or \
                 in an env file",
                after.name,
                show::listed(&emptied, NAMES_MAX)
            );
            losses.extend(Loss::of_service(
                LossKind::EmptyVariable,
                after,
                description,
            ));
        }
    }
    losses
}

/// An unset variable becomes an empty string, also inside a longer value such as a URL.
fn lacks_parts_of(next: &str, deployed: &str) -> bool {
    let mut rest = deployed.chars();
    next.len() < deployed.len() && next.chars().all(|letter| rest.any(|other| other == letter))
}

fn variables(spec: &ServiceSpec) -> impl Iterator<Item = (&str, &str)> {
    let all = spec.task.container.env.iter();
    all.filter_map(|variable| variable.split_once('='))
}

/// Rejects the external volumes that the cluster lacks, and that no deployed service mounts yet.
pub(super) async fn check_external_volumes<'a>(
    stack: &Stack,
    deployed: impl Iterator<Item = &'a ServiceSpec>,
    daemon: &Daemon,
) -> Result<(), Error> {
    let in_use = mounted(deployed);
    let wanted = mounted(stack.services.values().map(|service| &service.spec));
    let external = stack.volumes.values().filter(|volume| volume.is_external);
    let mut volumes: Vec<String> = external.map(|volume| volume.name.clone()).collect();
    volumes.retain(|name| wanted.contains(name.as_str()) && !in_use.contains(name.as_str()));
    if volumes.is_empty() {
        return Ok(());
    }
    let request = v1::FindProjectRequest {
        stack: stack.name.clone(),
        volumes,
        ..v1::FindProjectRequest::default()
    };
    let found = daemon.stacks().find_project(request).await?.into_inner();
    match missing_external_volumes(stack, &found) {
        Some(obstacle) => Err(Error::Failed(format!("nothing was changed: {obstacle}"))),
        None => Ok(()),
    }
}

fn mounted<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<&'a str> {
    let mounts = specs.flat_map(|spec| &spec.task.container.mounts);
    mounts.filter_map(Mount::data_source).collect()
}

/// No external volume is created, so a typo in its name starts no empty database.
pub(in crate::commands) fn missing_external_volumes(
    stack: &Stack,
    found: &v1::FindProjectResponse,
) -> Option<String> {
    let external = stack
        .volumes
        .values()
        .filter(|volume| volume.is_external && !volume.name.contains("{{"));
    let missing = external.filter(|volume| found.missing_volumes.contains(&volume.name));
    let missing: Vec<&str> = missing.map(|volume| volume.name.as_str()).collect();
    Some(format!(
        "no node has these external volumes: {}; check the names, or create each as in `muster volume create {}`",
        missing.join(", "),
        missing.first()?
    ))
}
