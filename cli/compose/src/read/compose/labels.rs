//! Labels that `muster up` adds to a service, for Docker's API and for routes. A change of them replaces no task.

use muster_types::{
    project_containers::{CONTAINER_NAME_LABEL, EXPOSE_LABEL, PortRange, SERVICE_KEY_LABEL},
    service::ServiceSpec,
};

use crate::{Findings, yaml::Node};

/// Records what Docker's API needs to show the service's containers as Compose would have made them.
pub(super) fn label_identity(
    spec: &mut ServiceSpec,
    key: &str,
    service: &Node,
    findings: &mut Findings,
) {
    if spec.name_in_stack().is_none_or(|(_, short)| short != key) {
        spec.labels
            .insert(SERVICE_KEY_LABEL.to_owned(), key.to_owned());
    }
    if let Some(name) = service
        .text_of("container_name")
        .filter(|name| !name.is_empty())
    {
        spec.labels
            .insert(CONTAINER_NAME_LABEL.to_owned(), name.to_owned());
    }
    let mut ports = Vec::new();
    for entry in service
        .get("expose")
        .and_then(Node::as_list)
        .into_iter()
        .flatten()
    {
        match entry.as_text().and_then(PortRange::parse) {
            Some(range) => ports.push(range),
            None => {
                let text = "this has no effect: write ports of the container, like 80, 53/udp or 8000-8010";
                findings.warning(entry.at, &format!("services.{key}.expose"), text);
            }
        }
    }
    if let Some(ports) = PortRange::label(ports) {
        spec.labels.insert(EXPOSE_LABEL.to_owned(), ports);
    }
}

/// Returns whether the service can find containers through Docker's socket, and takes requests from the outside.
pub(super) fn is_proxy(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    let mut mounts = container.mounts.iter();
    let is_public = !spec.endpoint.ports.is_empty() || container.options.host_network;
    is_public && mounts.any(|mount| mount.source.api_socket().is_some())
}

/// Copies Traefik's labels from the containers to the service, where the cluster's routes read them. Traefik's labels
/// below `deploy.labels` take precedence as a whole.
///
/// The caller skips a project with a proxy of its own. Routes beside that proxy would bypass its protections.
pub(super) fn copy_traefik_labels(spec: &mut ServiceSpec) {
    const PREFIX: &str = "traefik.";
    if spec.mode.is_job() || spec.labels.keys().any(|key| key.starts_with(PREFIX)) {
        return;
    }
    for (key, value) in &spec.task.container.labels {
        if key.to_ascii_lowercase().starts_with(PREFIX) {
            spec.labels.insert(key.clone(), value.clone());
        }
    }
}
