//! Takes over the containers that earlier releases have started. They keep running through an upgrade.
//!
//! The executor calls this module whenever it lists its containers.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Mutex,
};

use bollard::{
    Docker as Client,
    models::{ContainerSummary, EndpointSettings},
};
use muster_types::{id::TaskId, lock::MutexExt};

use super::{inspected, ownership::is_listed_as_task, read_back};
use crate::executor::{ContainerId, labels};

/// The containers that the records in the agent's store name.
///
/// Releases up to 0.3.0 kept no [record of their containers](super::ownership::OwnContainers). If a user has renamed
/// such a container, only the store shows that it belongs to a task.
#[derive(Debug, Default)]
pub(super) struct RecalledContainers(Mutex<BTreeSet<ContainerId>>);

impl RecalledContainers {
    pub(super) fn set(&self, containers: BTreeSet<ContainerId>) {
        *self.0.locked() = containers;
    }

    /// Returns the ids of the recalled containers whose task has no container with the task's name. If the task has
    /// one, the recalled container is a copy that an earlier release mistook for it.
    pub(super) fn renamed_among(&self, listed: &[ContainerSummary]) -> BTreeSet<String> {
        let tasks_with_named_container: BTreeSet<_> = listed
            .iter()
            .filter(|container| is_listed_as_task(container))
            .map(task_of)
            .collect();
        let recalled = self.0.locked();
        listed
            .iter()
            .filter(|container| !tasks_with_named_container.contains(&task_of(container)))
            .filter_map(|container| container.id.clone().map(ContainerId))
            .filter(|id| recalled.contains(id))
            .map(|id| id.0)
            .collect()
    }
}

fn task_of(container: &ContainerSummary) -> Option<&String> {
    container.labels.as_ref()?.get(labels::TASK)
}

/// Corrects the Ethernet addresses of a running container. An earlier release may have started it without checking
/// that the engine had applied them. A failure is only logged.
pub(super) async fn correct_ethernet_addresses(
    client: &Client,
    task: TaskId,
    container: &ContainerId,
    networks: Option<&HashMap<String, EndpointSettings>>,
) {
    if !read_back::wrong_ethernet_addresses(networks).is_empty()
        && let Ok(details) = inspected(client, &container.0).await
        && let Err(error) = read_back::addresses(&details).await
    {
        tracing::warn!(%task, %error, "other hosts do not reach a task");
    }
}
