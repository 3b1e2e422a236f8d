//! A sidecar lives in the network namespace of another task's container, and exits with that container.

use std::{borrow::Cow, sync::Arc, time::Duration};

use muster_types::assignment::Assignment;

use crate::{
    executor::{ContainerId, Executor, ExecutorError, Result},
    task::actor::Actor,
};

/// Delay before an engine that has failed is queried again.
const RETRY: Duration = Duration::from_secs(1);

impl Actor {
    /// Returns the name of the service whose network this task shares.
    pub(super) fn owner_service(&self) -> Option<String> {
        self.assignment()
            .template
            .spec
            .network_owner()
            .map(str::to_owned)
    }

    /// Waits for the owner's container, and puts it in the place of the owner's name. Returns the reason if this node
    /// has no owner.
    pub(super) async fn find_network_owner(
        &self,
        assignment: &mut Cow<'_, Assignment>,
    ) -> Result<Option<String>> {
        let Some(service) = self.owner_service() else {
            return Ok(None);
        };
        self.reporter.waits(format!(
            "waits for service {service}, whose network it shares"
        ));
        let Some(owner) = self.context.network_owners.running(&service).await else {
            return Ok(Some(format!("this node has no task of service {service}")));
        };
        // That would get around the grant for the host's network.
        if owner.has_host_network {
            return Err(ExecutorError::Rejected(format!(
                "service {service} has the host's network; give this service the host's network too"
            )));
        }
        let options = &mut Arc::make_mut(&mut assignment.to_mut().template)
            .spec
            .container
            .options;
        options.network_of = owner.container.map(|container| container.0);
        Ok(None)
    }

    /// Returns whether the container was created in the network of one that runs no more.
    pub(super) async fn is_in_former_network(&self, container: &ContainerId) -> bool {
        let Some(service) = self.owner_service() else {
            return false;
        };
        let owner = self.context.executor.network_owner(container).await;
        owner.is_ok_and(|owner| {
            owner.is_some_and(|owner| !self.context.network_owners.runs(&service, &owner))
        })
    }
}

/// Returns when the container whose network this one shares has exited.
pub(super) async fn owner_exit(executor: &dyn Executor, container: &ContainerId) {
    loop {
        match executor.network_owner(container).await {
            Ok(None) => return std::future::pending().await,
            Ok(Some(owner))
                if !matches!(
                    executor.wait(&owner).await,
                    Err(ExecutorError::Unavailable(_))
                ) =>
            {
                return;
            }
            Ok(Some(_)) | Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
