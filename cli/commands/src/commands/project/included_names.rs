//! Finds a project's stack under the `name` of a file that the project includes.
//!
//! Version 0.3 gave a stack that name. Under the project's own name, `up` would start on empty volumes beside that
//! stack, and `down` would leave it running. So the user chooses between the two.
//!
//! The same holds for `name: ${COMPOSE_PROJECT_NAME:-other}`, which version 0.3 read as the directory's name, and
//! for a name from `COMPOSE_ENV_FILES`, which it ignored.

use std::collections::BTreeSet;

use muster_compose::{
    Project, Stack,
    project::{NameOrigin, NamedInclude},
    stack::service_name,
};
use muster_types::stack::owner;

use super::ClusterView;
use crate::{commands::stack::objects, connect::Daemon, error::Error, view::ServiceView};

/// A stack that has the name of an included file, and may be the including project.
struct Namesake<'a> {
    name: &'a str,
    origin: NameOrigin,
    has_services: bool,
}

impl Namesake<'_> {
    /// Returns what has the name, for messages.
    fn origin_phrase(&self) -> &'static str {
        match self.origin {
            NameOrigin::IncludedFile => "an included file",
            NameOrigin::Directory => "the project's directory",
            NameOrigin::DefaultEnvFile => "the project without COMPOSE_ENV_FILES",
        }
    }

    /// Returns whether the stack with the project's own name may belong to a copy of the project. Version 0.3 kept such
    /// copies apart by their directories.
    fn may_be_beside_copy(&self) -> bool {
        self.origin == NameOrigin::Directory
    }
}

/// Returns the reason why a command cannot tell which stack is the project. `services` are those of the cluster.
pub(super) fn check_services(project: &Project, services: &[ServiceView]) -> Option<String> {
    let former = project.named_includes.iter().find(|former| {
        former.origin == NameOrigin::Directory && !service_names(services, &former.name).is_empty()
    })?;
    let name = &project.compose_name;
    let former_name = &former.name;
    Some(format!(
        "stack {former_name} has the name of the project's directory, and may be this project; add \
         `-p {former_name}` or `-p {name}`, or set COMPOSE_PROJECT_NAME in .env"
    ))
}

/// Returns the reason why the stack must not be deployed under its own name.
pub(super) async fn check_up(
    project: &Project,
    stack: &Stack,
    cluster: &ClusterView,
    daemon: &Daemon,
) -> Result<Option<String>, Error> {
    let Some(namesake) = find_namesake(project, stack, daemon).await? else {
        return Ok(None);
    };
    // After `muster down`, the project continues on its own volumes, unless it may be running under the other name.
    if !namesake.has_services && !namesake.may_be_beside_copy() && !cluster.is_first_deployment() {
        return Ok(None);
    }
    let name = &stack.name;
    let included_name = namesake.name;
    let origin = namesake.origin_phrase();
    Ok(Some(format!(
        "stack {included_name} has the name of {origin}, and may have this project's data; add \
         `-p {included_name}` to continue on it, or `-p {name}` for a separate stack"
    )))
}

/// Fails if the project may be running under another name than its own.
pub(super) async fn check_down(
    project: &Project,
    stack: &Stack,
    daemon: &Daemon,
) -> Result<(), Error> {
    match find_namesake(project, stack, daemon).await? {
        Some(namesake) if namesake.has_services || namesake.may_be_beside_copy() => {
            let name = &stack.name;
            let included_name = namesake.name;
            let origin = namesake.origin_phrase();
            Err(Error::Failed(format!(
                "nothing was changed: stack {included_name} has the name of {origin}, and may be this project; \
                 add `-p {included_name}` to remove it, or `-p {name}` if this project is a separate stack"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns a stack that has services or volumes under the name of an included file, unless it cannot be this project.
async fn find_namesake<'a>(
    project: &'a Project,
    stack: &Stack,
    daemon: &Daemon,
) -> Result<Option<Namesake<'a>>, Error> {
    if project.named_includes.is_empty() {
        return Ok(None);
    }
    let services = objects::services(daemon).await?;
    let deployed = service_names(&services, &stack.name);
    let mut former_names: Vec<&NamedInclude> = project.named_includes.iter().collect();
    if is_deployed_with_its_includes(project, stack, &deployed) {
        // That stack may be a copy of the project in another directory.
        former_names.retain(|former| former.origin == NameOrigin::Directory);
    }
    if former_names.is_empty() {
        return Ok(None);
    }
    let volumes = daemon.list_volumes(Vec::new(), false).await?;
    // Version 0.3 used the name of the last included file.
    for include in former_names.into_iter().rev() {
        let name = include.name.as_str();
        let deployed = service_names(&services, name);
        let has_services = !deployed.is_empty();
        let has_volumes = volumes
            .iter()
            .any(|volume| owner(&volume.labels) == Some(name));
        if (has_services || has_volumes) && !is_only_the_included_project(stack, include, &deployed)
        {
            return Ok(Some(Namesake {
                name,
                origin: include.origin,
                has_services,
            }));
        }
    }
    Ok(None)
}

/// Returns the names of those `services` that belong to the stack.
fn service_names<'a>(services: &'a [ServiceView], stack: &str) -> BTreeSet<&'a str> {
    services
        .iter()
        .filter(|service| owner(&service.spec.labels) == Some(stack))
        .map(|service| service.spec.name.as_str())
        .collect()
}

/// Returns whether this project is what runs under its own name. `deployed` has the services of that stack. Another
/// project whose directory has the same name would lack the included services.
fn is_deployed_with_its_includes(
    project: &Project,
    stack: &Stack,
    deployed: &BTreeSet<&str>,
) -> bool {
    let included: Vec<String> = project
        .named_includes
        .iter()
        .flat_map(|include| &include.services)
        .filter(|key| stack.services.contains_key(*key) || stack.unselected.contains_key(*key))
        .map(|key| service_name(&stack.name, key))
        .collect();
    if included.is_empty() {
        return !deployed.is_empty();
    }
    included.iter().any(|name| deployed.contains(name.as_str()))
}

/// Returns whether the stack with the included name is just the included project, deployed by itself. That is so if all
/// of its `deployed` services come from the included file, although `stack` has further ones.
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
        .chain(stack.unselected.keys())
        .any(|key| !include.services.contains(key));
    adds_services && !deployed.is_empty() && deployed.iter().all(|name| included.contains(*name))
}
