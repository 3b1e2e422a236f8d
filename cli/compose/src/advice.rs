//! Compares a stack with production practice.
//!
//! [`Practice`] judges each service. Managers judge in the same way if a cluster requires a practice.
//! Advice leaves out what is only uncertain, such as the user of an image.

use std::collections::BTreeSet;

use muster_types::{
    cluster::ClusterSpec,
    health::HealthPolicy,
    mount::{ApiSocket, MountSource, Propagation, VolumeOptions},
    practice::{Practice, PracticeViolation},
    service::ServiceSpec,
    show,
};

use crate::{
    finding::Findings,
    stack::{DependencyCondition, Stack},
};

/// Adds a finding for each point that the stack does not follow.
pub fn add(stack: &Stack, findings: &mut Findings) {
    crate::volumes::warn(stack, findings);
    let dependencies = stack
        .services
        .values()
        .flat_map(|service| &service.depends_on);
    let completing: BTreeSet<&str> = dependencies
        .filter(|on| on.condition == DependencyCondition::Completed)
        .map(|on| on.service.as_str())
        .collect();
    for (name, service) in &stack.services {
        for (key, text) in differences(&service.spec) {
            findings.warning(service.at, &format!("services.{name}.{key}"), text);
        }
        if let Some(text) = before_migration(stack, name) {
            findings.advice(service.at, None, &format!("services.{name}"), text);
        }
        if let Some(text) = read_only_socket(&service.spec) {
            findings.advice(service.at, None, &format!("services.{name}.volumes"), text);
        }
        for practice in Practice::ALL {
            let Some(breach) = practice.breach(&service.spec) else {
                continue;
            };
            if practice == Practice::PinnedImages
                && service
                    .build
                    .as_ref()
                    .is_some_and(|build| build.is_required)
            {
                continue;
            }
            // The file says that there is none, or another service waits for the tasks to finish.
            let container = &service.spec.task.container;
            let is_off =
                container.health == HealthPolicy::Disabled && container.checks.ready.is_none();
            if breach == PracticeViolation::NoHealthCheck
                && (is_off || completing.contains(name.as_str()))
            {
                continue;
            }
            if let Some((key, text)) = advice(&breach) {
                let path = format!("services.{name}{key}");
                findings.advice(service.at, Some(practice), &path, text);
            }
        }
    }
}

/// Returns advice if the service `name` does not wait for the `before_update` of another service with the same image.
fn before_migration(stack: &Stack, name: &str) -> Option<String> {
    let spec = &stack.services.get(name)?.spec;
    let mut migrating = stack.services.iter().filter(|(_, other)| {
        other.spec.runs.before_update().is_some()
            && other.spec.task.container.image == spec.task.container.image
    });
    if spec.runs.before_update().is_some() {
        return None;
    }
    let is_ordered = |other: &str| waits_for(stack, name, other) || waits_for(stack, other, name);
    let (other, _) = migrating.find(|(other, _)| !is_ordered(other))?;
    Some(format!(
        "the new image starts before the before_update of {other} has succeeded; add \
         depends_on: [{other}] if it needs that"
    ))
}

/// Returns whether `service` is `other`, or depends on it directly or indirectly.
fn waits_for(stack: &Stack, service: &str, other: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut next = vec![service];
    while let Some(name) = next.pop() {
        let service = stack.services.get(name).filter(|_| seen.insert(name));
        let dependencies = service.into_iter().flat_map(|service| &service.depends_on);
        next.extend(dependencies.map(|on| on.service.as_str()));
    }
    seen.contains(other)
}

/// Returns the settings that work otherwise than in Swarm on some or all nodes, with their keys.
fn differences(spec: &ServiceSpec) -> Vec<(&'static str, String)> {
    let container = &spec.task.container;
    let needs_docker = |what: &str| {
        format!("the embedded engine has no {what}; keep the service on nodes with Docker Engine")
    };
    let mut differences = Vec::new();
    let log = container.options.log.name.as_str();
    if !["", "json-file", "local", "none"].contains(&log) {
        differences.push(("logging", needs_docker(&format!("log driver {log}"))));
    }
    for mount in &container.mounts {
        let text = match &mount.source {
            MountSource::Volume { options, .. }
                if !["", VolumeOptions::LOCAL].contains(&options.driver.as_str()) =>
            {
                needs_docker(&format!("volume driver {}", options.driver))
            }
            MountSource::Bind { options, .. }
                if matches!(
                    options.propagation,
                    Some(Propagation::Shared | Propagation::RecursiveShared)
                ) =>
            {
                needs_docker("shared propagation")
            }
            MountSource::Volume { .. } | MountSource::Bind { .. } | MountSource::Tmpfs { .. } => {
                continue;
            }
        };
        differences.push(("volumes", text));
    }
    differences
}

/// Advises the read-only socket to Traefik, which only reads and faces the internet.
fn read_only_socket(spec: &ServiceSpec) -> Option<String> {
    let container = &spec.task.container;
    let name = container.image.rsplit('/').next()?.split([':', '@']).next();
    let mut mounts = container.mounts.iter();
    let mount = mounts.find(|mount| mount.source.api_socket() == Some(ApiSocket::Full))?;
    (name == Some("traefik")).then(|| {
        format!(
            "Traefik only reads, but Docker's socket lets it change the whole cluster, even with \
             :ro; mount {}:{} instead",
            ApiSocket::READ_ONLY,
            mount.target
        )
    })
}

/// Returns the key that the advice is about, and its text.
fn advice(breach: &PracticeViolation) -> Option<(&'static str, String)> {
    Some(match breach {
        PracticeViolation::NoVersion { image } => (
            ".image",
            format!(
                "{image} has no version tag, so deployments may get different images; add a \
                 version tag"
            ),
        ),
        PracticeViolation::NoHealthCheck => (
            "",
            "there is no health check, so connections go to a task as soon as it runs; add \
             healthcheck, unless the image has one"
                .to_owned(),
        ),
        PracticeViolation::NoMemoryLimit => (
            "",
            format!(
                "there is no memory limit, so a task is killed at {}, unless the cluster has \
                 another default; set deploy.resources.limits.memory",
                show::bytes(ClusterSpec::default().default_memory_limit_bytes)
            ),
        ),
        PracticeViolation::Root { user } => (
            ".user",
            format!("the process runs as {user}; choose another user, like user: \"1000:1000\""),
        ),
        PracticeViolation::UnknownUser => return None,
        PracticeViolation::PlainPasswords { variables } => (
            ".environment",
            format!(
                "everyone who can inspect the service can read {}; put the values into secrets, \
                 and let the application read their files",
                variables.join(", ")
            ),
        ),
    })
}
