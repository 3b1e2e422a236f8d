//! Admission of privileges, and of the labels that control runs and imports.

use std::collections::BTreeSet;

use muster_core::{runs::RunError, state::State};
use muster_types::{
    privileges::Privilege,
    runs::{self, ServiceRole, labels::RUN_OF},
    service::{Service, ServiceSpec},
};
use tonic::Status;

use crate::status;

/// Returns the kinds that the cluster does not allow and the service does not have yet, and the
/// command that allows them.
fn forbidden(
    state: &State,
    spec: &ServiceSpec,
    current: Option<&Service>,
) -> Option<(BTreeSet<Privilege>, String)> {
    let list = |spec: &ServiceSpec| spec.task.container.options.privileges.list();
    let (allowed, held) = (
        &state.access().settings.privileges,
        current
            .map(|service| list(&service.spec))
            .unwrap_or_default(),
    );
    let kinds: BTreeSet<_> = list(spec)
        .into_iter()
        .filter(|one| !allowed.contains(&one.0) && !held.contains(one))
        .map(|(kind, _)| kind)
        .collect();
    kinds.first()?;
    let joined = |kinds: &BTreeSet<Privilege>| {
        Vec::from_iter(kinds.iter().map(ToString::to_string)).join(",")
    };
    let why = format!(
        "the cluster does not allow {}; an admin can run \
         `muster cluster update --allow-privileges {}`",
        joined(&kinds),
        joined(&(&kinds | allowed))
    );
    Some((kinds, why))
}

/// Takes from a stack's service what the cluster does not allow, because these keys had no effect in earlier versions.
/// Returns a warning.
pub(crate) fn drop_forbidden(
    state: &State,
    spec: &mut ServiceSpec,
    current: Option<&Service>,
) -> Option<String> {
    let (kinds, why) = forbidden(state, spec, current)?;
    // A service that has privileges relies on them, so its deployment is rejected instead.
    if current.is_some_and(|service| {
        service
            .spec
            .task
            .container
            .options
            .privileges
            .list()
            .iter()
            .any(|(kind, _)| kinds.contains(kind))
    }) {
        return None;
    }
    kinds
        .into_iter()
        .for_each(|kind| spec.task.container.options.privileges.remove(kind));
    Some(format!(
        "some keys of service {} have no effect, because {why}",
        spec.name
    ))
}

pub(crate) fn check(
    state: &State,
    spec: &ServiceSpec,
    current: Option<&Service>,
) -> Result<(), Status> {
    if current.is_some_and(|service| service.spec.role == ServiceRole::Held) {
        return Err(status::rejected(&RunError::Held(spec.name.clone()).into()));
    }
    if spec.role.run_kind().is_some()
        || current.is_some_and(|service| service.spec.role.run_kind().is_some())
    {
        return Err(Status::invalid_argument(format!(
            "the label {RUN_OF} is for single runs, which cannot be changed; start one with \
             `muster service run`"
        )));
    }
    forbidden(state, spec, current).map_or(Ok(()), |(_, why)| Err(Status::failed_precondition(why)))
}

/// Returns warnings.
pub(super) fn admit(
    state: &State,
    spec: &mut ServiceSpec,
    current: Option<&Service>,
) -> Result<Vec<String>, Status> {
    check(state, spec, current)?;
    let (mut warnings, name) = (Vec::new(), spec.name.clone());
    // A service that swarm-cronjob starts already stays as it is.
    if current.is_none_or(|service| service.schedule().is_some())
        && state.log_format() >= muster_core::command::DELIVERY
    {
        match runs::adopt_swarm_cronjob(spec) {
            Ok(true) if current.is_none() => warnings.push(format!(
                "service {name} gets its swarm.cronjob schedule; see `muster job ls`"
            )),
            Ok(_) => {}
            Err(error) => warnings.push(format!(
                "only swarm-cronjob can start service {name}: {error}"
            )),
        }
    }
    let privileges = &spec.task.container.options.privileges;
    if !privileges.is_empty()
        && current
            .is_none_or(|service| service.spec.task.container.options.privileges != *privileges)
    {
        warnings.push(format!(
            "service {name} gets this of its hosts: {privileges}"
        ));
    }
    if privileges.is_privileged && !spec.task.container.cap_drop.is_empty() {
        warnings.push(format!(
            "service {name} is privileged, so it keeps the capabilities that it drops; remove one \
             of the two settings"
        ));
    }
    Ok(warnings)
}
