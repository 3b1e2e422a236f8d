//! Adapts the deployment that precedes `muster run`.
//!
//! A service that is missing or stopped is deployed from the files first, without being started, and the run is a copy
//! of it. A service that has been started must not be replaced, so the run takes its definition from the files. Its
//! networks, secrets and configs are deployed in any case.

use muster_compose::{Project, Stack, build::Builds};
use muster_types::service::ServiceSpec;

use super::ClusterView;
use crate::{
    commands::{service::run::RunDefinition, stack::deploy::StackDeployment},
    connect::Daemon,
    context::Context,
    error::Error,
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

/// Takes the named service out of the deployment if it has been started, and then returns its definition in the files.
pub(super) async fn adapt(
    deployment: &mut StackDeployment,
    project: &Project,
    cluster: &ClusterView,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<Option<RunDefinition>, Error> {
    let mut services = deployment.stack.services.iter();
    let Some((key, service)) = services.find(|(key, service)| {
        project.selected.named.contains(*key) && started_service(&service.spec, cluster).is_some()
    }) else {
        return Ok(None);
    };
    let key = key.clone();
    let service = service.spec.clone();
    let spec = deployment.prepare_run(daemon, context).await?;
    deployment.stack.unselect(&key);
    deployment.part.kept.insert(service.name);
    Ok(Some(RunDefinition {
        stack: deployment.stack.name.clone(),
        spec,
        container: service.task.container,
    }))
}
