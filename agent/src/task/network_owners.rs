//! The tasks of this node whose network a sidecar can share: the first one of each service.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{assignment::Assignment, id::TaskId};
use tokio::{sync::watch, time::timeout};

use super::machine::{Phase, TaskGoal};
use crate::executor::ContainerId;

/// The owner's assignment may arrive after that of its sidecar.
const ASSIGNMENT_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NetworkOwner {
    /// Set while it runs.
    pub(super) container: Option<ContainerId>,
    pub(super) has_host_network: bool,
}

#[derive(Debug, Default)]
pub(super) struct NetworkOwners {
    /// By the name of the service.
    tasks: watch::Sender<BTreeMap<String, BTreeMap<TaskId, NetworkOwner>>>,
    /// Changes at each step of a sidecar, which may close a port of its owner.
    pub(super) sidecar_steps: watch::Sender<()>,
}

impl NetworkOwners {
    pub(super) fn note(
        &self,
        task: &Assignment,
        wanted: TaskGoal,
        phase: Phase,
        container: Option<ContainerId>,
    ) {
        if task.template.spec.network_owner().is_some() {
            self.sidecar_steps.send_replace(());
        }
        if !task.slot.can_have_sidecars() {
            return;
        }
        let is_over =
            wanted.is_stop() || matches!(phase, Phase::Leaving | Phase::Finished | Phase::Removed);
        let owner = NetworkOwner {
            container: container.filter(|_| phase.has_process()),
            has_host_network: task.template.spec.container.options.host_network,
        };
        self.tasks.send_modify(|services| {
            let tasks = services.entry(task.service_name.clone()).or_default();
            tasks.insert(task.task_id, owner);
            tasks.retain(|id, _| !is_over || *id != task.task_id);
            if tasks.is_empty() {
                services.remove(&task.service_name);
            }
        });
    }

    pub(super) fn runs(&self, service: &str, container: &ContainerId) -> bool {
        let services = self.tasks.borrow();
        let mut tasks = services.get(service).into_iter().flat_map(BTreeMap::values);
        tasks.any(|owner| owner.container.as_ref() == Some(container))
    }

    /// Waits until a task of the service runs. Returns `None` if this node has none.
    pub(super) async fn running(&self, service: &str) -> Option<NetworkOwner> {
        let mut changes = self.tasks.subscribe();
        loop {
            let tasks = changes.borrow_and_update().get(service).cloned();
            let Some(tasks) = tasks else {
                let assigned = changes.wait_for(|services| services.contains_key(service));
                timeout(ASSIGNMENT_MAX, assigned).await.ok()?.ok()?;
                continue;
            };
            if let Some(owner) = tasks.into_values().find(|owner| owner.container.is_some()) {
                return Some(owner);
            }
            changes.changed().await.ok()?;
        }
    }
}
