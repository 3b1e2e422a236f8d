//! The labels by which a node recognizes its containers.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{assignment::Assignment, id::TaskId, version::Fence};

use super::{Identity, isolation_grace};

/// Users cannot set labels with this prefix, but an image may have them.
pub(super) const PREFIX: &str = "muster.";
pub(super) const CLUSTER: &str = "muster.cluster";
pub(super) const NODE: &str = "muster.node";
pub(super) const TASK: &str = "muster.task";
const FENCE: &str = "muster.fence";
const SERVICE: &str = "muster.service";
pub(super) const SERVICE_NAME: &str = "muster.service-name";
const SLOT: &str = "muster.slot";
const ISOLATION_GRACE_MS: &str = "muster.isolation-grace-ms";

/// Docker Swarm's labels for containers of tasks. Monitoring and log collectors on a node go by them. Docker
/// Engine itself only searches for containers with its own node's id in a swarm, and only when it leaves that.
const SWARM: &str = "com.docker.swarm";

/// Returns the container's name, such as `web.3.<task id>`. Each attempt has its own name.
pub(super) fn name(assignment: &Assignment) -> String {
    format!(
        "{}.{}.{}",
        assignment.service_name, assignment.slot, assignment.task_id
    )
}

/// Returns the labels of a task's container.
pub(super) fn of_task(identity: &Identity, assignment: &Assignment) -> BTreeMap<String, String> {
    let own = [
        (CLUSTER, identity.cluster_id.to_string()),
        (NODE, identity.node_id.to_string()),
        (TASK, assignment.task_id.to_string()),
        (FENCE, assignment.fence.to_string()),
        (SERVICE, assignment.service_id.to_string()),
        (SERVICE_NAME, assignment.service_name.clone()),
        (SLOT, assignment.slot.to_string()),
    ];
    // The first one marks the container, and has no value.
    let swarm = [
        ("task", String::new()),
        ("task.id", assignment.task_id.to_string()),
        ("task.name", name(assignment)),
        ("node.id", identity.node_id.to_string()),
        ("service.id", assignment.service_id.to_string()),
        ("service.name", assignment.service_name.clone()),
    ];
    let swarm = swarm.map(|(key, value)| (format!("{SWARM}.{key}"), value));
    let user = assignment.template.spec.container.labels.clone();
    let grace = isolation_grace(assignment);
    let grace = grace.map(|grace| (ISOLATION_GRACE_MS, grace.as_millis().to_string()));
    // Muster's labels come last, so a user's label cannot change the owner of a container.
    let own = own.into_iter().chain(grace);
    user.into_iter()
        .chain(swarm)
        .chain(own.map(|(key, value)| (key.to_owned(), value)))
        .collect()
}

/// Returns the task of a container, or None if the container does not belong to this node. `label`
/// returns the value of a label.
pub(super) fn owner<'l>(
    identity: &Identity,
    label: impl Fn(&str) -> Option<&'l String>,
) -> Option<(TaskId, Fence)> {
    let is = |name: &str, value: String| label(name) == Some(&value);
    if !is(CLUSTER, identity.cluster_id.to_string()) || !is(NODE, identity.node_id.to_string()) {
        return None;
    }
    let task_id = label(TASK)?.parse().ok()?;
    let fence = label(FENCE)?.parse().ok()?;
    Some((task_id, Fence(fence)))
}

/// Returns the name of the container that has these labels, as [`name`] does.
pub(super) fn name_in(labels: &BTreeMap<String, String>) -> String {
    let parts = [SERVICE_NAME, SLOT, TASK].map(|key| labels.get(key).map_or("", String::as_str));
    parts.join(".")
}

/// Reads the value of [`super::Found::isolation_grace`].
pub(super) fn read_isolation_grace<'l>(
    label: impl Fn(&str) -> Option<&'l String>,
) -> Option<Duration> {
    let grace = label(ISOLATION_GRACE_MS)?.parse().ok()?;
    Some(Duration::from_millis(grace))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::id::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn tools_for_docker_swarm_find_the_containers_of_tasks() {
        let identity = Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(2),
        };
        let mut assignment = Arc::unwrap_or_clone(crate::task::fixture::assignment(5));
        let template = Arc::make_mut(&mut assignment.template);
        let own = [("com.docker.swarm.task.id", "mine"), ("stack", "shop")];
        template.spec.container.labels = own
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let labels = of_task(&identity, &assignment);
        let label = |key: &str| labels.get(&format!("{SWARM}.{key}")).cloned();
        assert_eq!(label("task"), Some(String::new()));
        assert_eq!(label("task.id"), Some(assignment.task_id.to_string()));
        assert_eq!(label("task.name"), Some(name(&assignment)));
        assert_eq!(label("node.id"), Some(identity.node_id.to_string()));
        assert_eq!(label("service.id"), Some(assignment.service_id.to_string()));
        assert_eq!(label("service.name"), Some(assignment.service_name.clone()));
        assert_eq!(labels.get("stack").map(String::as_str), Some("shop"));
        assert_eq!(name_in(&labels), name(&assignment));
    }
}
