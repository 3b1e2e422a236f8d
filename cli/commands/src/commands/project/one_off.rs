//! Adapts the deployment that precedes `muster run`.
//!
//! A run is a copy of a deployed service. A service that is missing or stopped is deployed from the files first,
//! without being started. A service that runs must not be replaced, so it is only compared with the files.

use muster_compose::{Project, Stack, build::Builds};
use muster_proto::v1::{self, stack_change::Kind};
use muster_types::{service::ServiceSpec, task::Template};

use super::ClusterView;
use crate::{
    commands::stack::deploy::StackDeployment, connect::Daemon, context::Context, error::Error,
    response::unreadable,
};

/// Drops the builds of the images that running services of the stack use. A new image would replace their tasks.
pub(super) fn drop_builds_in_use(builds: &mut Builds, stack: &Stack, cluster: &ClusterView) {
    for service in stack.services.values() {
        if let Some(deployed) = started_service(&service.spec, cluster) {
            builds.retain(|(image, _)| *image != deployed.task.container.image);
        }
    }
}

fn started_service<'a>(spec: &ServiceSpec, cluster: &'a ClusterView) -> Option<&'a ServiceSpec> {
    let deployed = cluster.service(&spec.name);
    deployed.filter(|deployed| !deployed.is_stopped())
}

/// Takes the named service out of the deployment if it has been started. Fails if the files define other containers
/// than it has.
pub(super) async fn adapt(
    deployment: &mut StackDeployment,
    project: &Project,
    cluster: &ClusterView,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    // The plan is of interest only if the run adds something to the cluster.
    let mut services = deployment.stack.services.values();
    if services.all(|service| cluster.service(&service.spec.name).is_some()) {
        deployment.flags.quiet = true;
    }
    for key in &project.selected.named {
        let service = deployment.stack.services.get(key);
        let Some(deployed) = service.and_then(|service| started_service(&service.spec, cluster))
        else {
            continue;
        };
        let name = &deployed.name;
        let plan = deployment.plan(daemon, context).await?;
        if changes_containers(plan, name)? {
            return Err(Error::Failed(format!(
                "nothing was run: the files define {key} differently from the deployed service, and a run is a copy \
                 of that service; deploy the change with `muster up {key}`, or run `muster stop {key}` to use the \
                 files' definition without starting it; `muster service run {name}` uses the deployed one"
            )));
        }
        deployment.stack.unselect(key);
        deployment.part.kept.insert(name.clone());
    }
    Ok(())
}

/// Returns whether the plan gives the service with this name other containers.
fn changes_containers(plan: v1::StackPlan, name: &str) -> Result<bool, Error> {
    let mut changes = plan.changes.into_iter();
    let change = changes.find(|change| change.kind() == Kind::Service && change.name == name);
    let Some((before, after)) = change.and_then(|change| change.before.zip(change.after)) else {
        return Ok(false);
    };
    Ok(!template(after)?.has_container_of(&template(before)?))
}

fn template(spec: v1::ServiceSpec) -> Result<Template, Error> {
    match ServiceSpec::try_from(spec) {
        Ok(spec) => Ok(spec.template()),
        Err(error) => Err(unreadable("the spec of a service", error)),
    }
}
