//! Limits a deployment to a part of its stack, and says which services it recreates.
//!
//! The release of such a deployment is still the whole stack. It records the other services as they run, so rollbacks
//! and later deployments need to know nothing about the selection.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{service::ServiceSpec, stack::Release};

/// The default deploys the whole stack. The sets have full names of services.
#[derive(Clone, Debug, Default)]
pub struct DeploySelection {
    /// The request has only a part of the files. The other services keep even their revisions of secrets and configs,
    /// no step waits for them, and pruning removes only services.
    pub is_partial: bool,
    /// Services that the files have and the request lacks. They are no orphans, so pruning leaves them.
    pub kept: BTreeSet<String>,
    /// Services of the request that get new tasks even if they are unchanged.
    pub recreated: BTreeSet<String>,
    /// Services of the request that keep their present containers, images and files if they exist.
    pub never_recreated: BTreeSet<String>,
}

impl DeploySelection {
    /// Returns whether the existing service with this spec must get new tasks. A job with a schedule gets new tasks for
    /// each run anyway.
    pub(crate) fn recreates(&self, spec: &ServiceSpec) -> bool {
        self.recreated.contains(&spec.name) && spec.runs.schedule().is_none()
    }
}

/// Returns the release with only the dependencies among the `selected` services. They order a partial deployment.
pub(crate) fn with_dependencies_among(release: &Release, selected: &BTreeSet<&str>) -> Release {
    let mut release = release.clone();
    for (name, service) in &mut release.services {
        let is_selected = selected.contains(name.as_str());
        Arc::make_mut(service)
            .depends_on
            .retain(|dependency| is_selected && selected.contains(dependency.as_str()));
    }
    release
}
