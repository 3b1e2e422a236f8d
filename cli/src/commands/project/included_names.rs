//! Finds a project's stack under the `name` of a file that the project includes.
//!
//! Version 0.3 gave a stack that name. A first deployment under the project's own name would start on empty volumes
//! beside that stack, so the user chooses between the two.

use std::collections::BTreeSet;

use muster_compose::{Project, Stack, project::NamedInclude, stack::service_name};
use muster_types::stack::owner;

use super::ClusterView;
use crate::{commands::stack::objects, connect::Daemon, error::Error};

/// Returns the reason why the stack must not be deployed under its directory's name.
pub(super) async fn check(
    project: &Project,
    stack: &Stack,
    cluster: &ClusterView,
    daemon: &Daemon,
) -> Result<Option<String>, Error> {
    if project.named_includes.is_empty() || !cluster.is_first_deployment() {
        return Ok(None);
    }
    let services = objects::services(daemon).await?;
    let volumes = daemon.list_volumes(Vec::new(), false).await?;
    // The last name was the one that counted.
    for include in project.named_includes.iter().rev() {
        let other = include.name.as_str();
        let deployed: BTreeSet<&str> = services
            .iter()
            .filter(|service| owner(&service.spec.labels) == Some(other))
            .map(|service| service.spec.name.as_str())
            .collect();
        let has_volumes = volumes
            .iter()
            .any(|volume| owner(&volume.labels) == Some(other));
        let exists = has_volumes || !deployed.is_empty();
        if exists && !is_only_the_included_project(stack, include, &deployed) {
            let name = &stack.name;
            return Ok(Some(format!(
                "stack {other} has the name of an included file, and may have this project's data; continue on it \
                 with `muster up -p {other}`, or start a separate stack with `muster up -p {name}`"
            )));
        }
    }
    Ok(None)
}

/// Returns whether the `deployed` services show that the included project was deployed by itself: they lack all
/// services that `stack` adds to it.
fn is_only_the_included_project(
    stack: &Stack,
    include: &NamedInclude,
    deployed: &BTreeSet<&str>,
) -> bool {
    let added: Vec<String> = stack
        .services
        .keys()
        .filter(|key| !include.services.contains(*key))
        .map(|key| service_name(&include.name, key))
        .collect();
    !deployed.is_empty()
        && !added.is_empty()
        && added.iter().all(|name| !deployed.contains(name.as_str()))
}
