//! Finds out what became of a container, where a single response of the engine does not say it.

use std::collections::HashMap;

use bollard::{
    Docker as Client,
    models::{ContainerSummary, ContainerSummaryStateEnum},
    query_parameters::EventsOptions,
};
use futures_util::StreamExt;
use muster_types::assignment::Assignment;
use tokio::time::timeout;

use super::{Docker, OOM_WORD_MAX, failure, inspect, inspected, migrate, run::EngineRun, state_of};
use crate::executor::{ContainerId, ContainerState, ExecutorError, FoundContainer, Result, labels};

impl Docker {
    /// Returns the container that an earlier attempt for this task created but could not report.
    pub(super) async fn adopt(&self, assignment: &Assignment, name: &str) -> Result<ContainerId> {
        let found = self.inspected(name).await?;
        let labels = found
            .config
            .and_then(|config| config.labels)
            .unwrap_or_default();
        match (
            labels::owner(&self.options.identity, |name| labels.get(name)),
            found.id,
        ) {
            (Some((task_id, _)), Some(id)) if task_id == assignment.task_id => Ok(ContainerId(id)),
            (Some(_) | None, _) => Err(ExecutorError::Failed(format!(
                "the name {name} is taken by a container that is not this task's; remove that container"
            ))),
        }
    }

    pub(super) async fn found(
        &self,
        client: &Client,
        run: &EngineRun,
        summary: ContainerSummary,
    ) -> Result<Option<FoundContainer>> {
        let labels = summary.labels.unwrap_or_default();
        let (Some((task_id, fence)), Some(id)) = (
            labels::owner(&self.options.identity, |name| labels.get(name)),
            summary.id,
        ) else {
            return Ok(None);
        };
        let container = ContainerId(id);
        let running = matches!(summary.state, Some(ContainerSummaryStateEnum::RUNNING));
        let state = if running {
            let networks = summary
                .network_settings
                .and_then(|settings| settings.networks);
            migrate::correct_ethernet_addresses(client, task_id, &container, networks.as_ref())
                .await;
            ContainerState::Running {
                address: inspect::address(networks),
            }
        } else {
            // The list contains no exit codes.
            match inspected(client, &container.0).await {
                Ok(found) => state_of(found, run),
                Err(ExecutorError::Gone) => return Ok(None),
                Err(error) => return Err(error),
            }
        };
        let isolation_grace = labels::read_isolation_grace(|name| labels.get(name));
        Ok(Some(FoundContainer {
            container,
            task_id,
            fence,
            state,
            isolation_grace,
        }))
    }

    /// Returns whether a container that has not started was created before the engine restarted.
    /// Only containers with networks of the cluster remember the run.
    pub(super) async fn is_of_earlier_run(&self, container: &ContainerId) -> Result<bool> {
        let client = self.client().await?;
        let labels = match inspected(&client, &container.0).await {
            // The start will report it.
            Err(ExecutorError::Gone) => return Ok(false),
            found => found?.config,
        };
        let run = EngineRun::of(None, labels.and_then(|config| config.labels).as_ref());
        Ok(EngineRun::present(&client).await?.has_followed(&run))
    }

    /// Searches the engine's events for an out-of-memory kill. The engine may report the exit of a
    /// container before it records the cause, so this is the second check after a SIGKILL under a
    /// memory limit.
    pub(super) async fn was_oom_killed(&self, container: &ContainerId) -> Result<bool> {
        let filters = HashMap::from([
            ("type".to_owned(), vec!["container".to_owned()]),
            ("event".to_owned(), vec!["oom".to_owned()]),
            ("container".to_owned(), vec![container.0.clone()]),
        ]);
        let options = EventsOptions {
            since: Some("1".to_owned()),
            until: None,
            filters: Some(filters),
        };
        let client = self.client().await?;
        let mut events = std::pin::pin!(client.events(Some(options)));
        match timeout(OOM_WORD_MAX, events.next()).await {
            Ok(Some(Ok(_))) => Ok(true),
            Ok(Some(Err(error))) => Err(failure::of_engine(error)),
            Ok(None) | Err(_) => Ok(false),
        }
    }
}
