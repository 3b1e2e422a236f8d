//! Finds a project's stack under the `name` of a file that the project includes.
//!
//! Version 0.3 gave a stack that name. Under the project's own name, `up` would start on empty volumes beside that
//! stack, and `down` would leave it running. So the user chooses between the two.

use std::collections::BTreeSet;

use muster_compose::{Project, Stack, project::NamedInclude, stack::service_name};
use muster_types::stack::owner;

use super::ClusterView;
use crate::{commands::stack::objects, connect::Daemon, error::Error};

/// A stack that has the name of an included file, and may be the including project.
struct Namesake<'a> {
    name: &'a str,
    has_services: bool,
}

/// Returns the reason why the stack must not be deployed under its directory's name.
pub(super) async fn check_up(
    project: &Project,
    stack: &Stack,
    cluster: &ClusterView,
    daemon: &Daemon,
) -> Result<Option<String>, Error> {
    let namesake = find(project, stack, daemon).await?;
    // After `muster down`, the project continues on its own volumes, unless it may be running under the other name.
    let namesake = namesake.filter(|other| other.has_services || cluster.is_first_deployment());
    Ok(namesake.map(|Namesake { name: other, .. }| {
        let name = &stack.name;
        format!(
            "stack {other} has the name of an included file, and may have this project's data; add `-p {other}` to \
             continue on it, or `-p {name}` for a separate stack"
        )
    }))
}

/// Fails if the project may be running under another name than that of its directory.
pub(super) async fn check_down(
    project: &Project,
    stack: &Stack,
    daemon: &Daemon,
) -> Result<(), Error> {
    match find(project, stack, daemon).await? {
        Some(namesake) if namesake.has_services => {
            let name = &stack.name;
            let other = namesake.name;
            Err(Error::Failed(format!(
                "nothing was changed: stack {other} has the name of an included file, and may be this project; add \
                 `-p {other}` to remove it, or `-p {name}` if this project is a separate stack"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

async fn find<'a>(
    project: &'a Project,
    stack: &Stack,
    daemon: &Daemon,
) -> Result<Option<Namesake<'a>>, Error> {
    if project.named_includes.is_empty() {
        return Ok(None);
    }
    let services = objects::services(daemon).await?;
    let services_of = |stack_name: &str| -> BTreeSet<&str> {
        services
            .iter()
            .filter(|service| owner(&service.spec.labels) == Some(stack_name))
            .map(|service| service.spec.name.as_str())
            .collect()
    };
    if is_deployed_with_its_includes(project, stack, &services_of(&stack.name)) {
        return Ok(None);
    }
    let volumes = daemon.list_volumes(Vec::new(), false).await?;
    // The last name was the one that counted.
    for include in project.named_includes.iter().rev() {
        let name = include.name.as_str();
        let deployed = services_of(name);
        let has_services = !deployed.is_empty();
        let has_volumes = volumes
            .iter()
            .any(|volume| owner(&volume.labels) == Some(name));
        if (has_services || has_volumes) && !is_only_the_included_project(stack, include, &deployed)
        {
            return Ok(Some(Namesake { name, has_services }));
        }
    }
    Ok(None)
}

/// Returns whether the `deployed` services of the project's own name are this project. Another project whose directory
/// has the same name lacks the included services.
fn is_deployed_with_its_includes(
    project: &Project,
    stack: &Stack,
    deployed: &BTreeSet<&str>,
) -> bool {
    let included: Vec<String> = project
        .named_includes
        .iter()
        .flat_map(|include| &include.services)
        .filter(|key| stack.services.contains_key(*key))
        .map(|key| service_name(&stack.name, key))
        .collect();
    if included.is_empty() {
        return !deployed.is_empty();
    }
    included.iter().any(|name| deployed.contains(name.as_str()))
}

/// Returns whether the `deployed` services show that the included project was deployed by itself: they are all its
/// own, although `stack` has further ones.
fn is_only_the_included_project(
    stack: &Stack,
    include: &NamedInclude,
    deployed: &BTreeSet<&str>,
) -> bool {
    let included: BTreeSet<String> = include
        .services
        .iter()
        .map(|key| service_name(&include.name, key))
        .collect();
    let adds_services = stack
        .services
        .keys()
        .any(|key| !include.services.contains(key));
    adds_services && !deployed.is_empty() && deployed.iter().all(|name| included.contains(*name))
}
