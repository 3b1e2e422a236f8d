//! Decides which named volumes that stand for a directory of the project become project mounts.

use muster_compose::{Project, Stack};
use muster_proto::v1::compose_project::mount::Source;

use super::ClusterView;

/// Treats each such volume like a mount of its directory, unless a node has its data already. Returns whether the stack
/// has new project mounts.
pub(super) fn mount(project: &Project, stack: &mut Stack, cluster: &ClusterView) -> bool {
    project.mount_bound_volumes(stack, |name| is_in_use(cluster, name))
}

/// Returns whether the volume is pinned, or a deployed service or a container of Docker Compose mounts it.
fn is_in_use(cluster: &ClusterView, name: &str) -> bool {
    let services = cluster.services.iter();
    let mut deployed = services.flat_map(|spec| &spec.task.container.mounts);
    let nodes = cluster.project.nodes.values();
    let mut of_compose = nodes
        .flat_map(|node| &node.containers)
        .flat_map(|container| &container.mounts);
    cluster.is_pinned(name)
        || deployed.any(|mount| mount.data_source() == Some(name))
        || of_compose
            .any(|mount| matches!(&mount.source, Some(Source::Volume(volume)) if volume == name))
}
