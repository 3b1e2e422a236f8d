//! Records in the specs on which node a project, and the data that stays at its path, have been so far.
//!
//! The managers cannot see that. Several hosts may have the same path, each with its own files, and a project without
//! data leaves no trace. The labels only decide the first placement. A deployed service keeps those that it has, so an
//! unchanged project stays unchanged.

use std::path::Path;

use muster_compose::Stack;
use muster_proto::v1::{ComposeProject, compose_project::mount::Source};
use muster_types::{
    home::{FIRST_NODE_LABEL, first_node_label},
    mount::Mount,
    project::source_label,
    service::ServiceSpec,
};

use super::ClusterView;

/// Labels the services. Their bind mounts must have their paths on the node already.
pub(super) fn record(stack: &mut Stack, cluster: &ClusterView) {
    for service in stack.services.values_mut() {
        let spec = &mut service.spec;
        let deployed = cluster.service(&spec.name);
        let project_node = match deployed {
            Some(deployed) => deployed.labels.get(FIRST_NODE_LABEL),
            None if cluster.is_first_deployment() => node_among(cluster, has_run_project),
            None => None,
        };
        let mut labels = Vec::new();
        if let Some(node) = project_node {
            labels.push((FIRST_NODE_LABEL.to_owned(), node.clone()));
        }
        for path in project_paths(spec) {
            let key = first_node_label(path);
            let node = match deployed {
                Some(deployed) if project_paths(deployed).contains(&path) => {
                    deployed.labels.get(&key)
                }
                Some(_) | None => node_of_new_path(path, spec, cluster),
            };
            if let Some(node) = node {
                labels.push((key, node.clone()));
            }
        }
        spec.labels.extend(labels);
    }
}

/// Returns the paths on a node at which the service mounts sources of the project.
fn project_paths(spec: &ServiceSpec) -> Vec<&str> {
    let mounts = spec.task.container.mounts.iter();
    mounts
        .filter_map(Mount::bind_source)
        .filter(|path| spec.labels.contains_key(&source_label(path)))
        .collect()
}

/// Returns the node on which Docker Compose has had the path, or else the one on which this command runs. Returns
/// `None` if the service may have to follow pinned data to another node.
fn node_of_new_path<'a>(
    path: &str,
    spec: &ServiceSpec,
    cluster: &'a ClusterView,
) -> Option<&'a String> {
    let mut nodes = cluster.project.nodes.values();
    let node = if nodes.any(|project| has_had_path(project, path)) {
        node_among(cluster, |project| has_had_path(project, path))?
    } else {
        node_among(cluster, |project| project.has_directory)?
    };
    let mut volumes = cluster.project.volumes.iter();
    let has_data_elsewhere =
        volumes.any(|volume| !volume.node_name.is_empty() && volume.node_name != *node);
    let mounts = spec.task.container.mounts.iter();
    let has_imported_data = mounts
        .filter_map(Mount::data_source)
        .any(|name| cluster.volume(name).is_none() && cluster.is_pinned(name));
    if has_data_elsewhere || has_imported_data {
        return None;
    }
    Some(node)
}

/// Returns the only node that matches. Among several, it is the only one on which this command runs.
fn node_among(cluster: &ClusterView, matches: impl Fn(&ComposeProject) -> bool) -> Option<&String> {
    let nodes = cluster.project.nodes.iter();
    let mut matching: Vec<_> = nodes.filter(|(_, project)| matches(project)).collect();
    if matching.len() > 1 {
        matching.retain(|(_, project)| project.has_directory);
    }
    let &[(node, _)] = matching.as_slice() else {
        return None;
    };
    Some(node)
}

fn has_run_project(project: &ComposeProject) -> bool {
    !project.containers.is_empty() || !project.working_dir.is_empty()
}

/// Returns whether the path is in the directory of Docker Compose's project, or in one of its bind mounts.
fn has_had_path(project: &ComposeProject, path: &str) -> bool {
    let contains_path = |root: &str| !root.is_empty() && Path::new(path).starts_with(root);
    let containers = project.containers.iter();
    let mut mounts = containers.flat_map(|container| &container.mounts);
    contains_path(&project.working_dir)
        || mounts
            .any(|mount| matches!(&mount.source, Some(Source::Path(root)) if contains_path(root)))
}
