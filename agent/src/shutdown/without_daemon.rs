//! Stops the node's containers while no agent runs. The managers have replaced the tasks of such a node
//! already. The next agent finds the containers stopped by their engine, which counts as neither a success
//! nor a failure.

use std::{collections::BTreeMap, path::Path};

use futures_util::future::join_all;
use muster_types::container::ContainerSpec;
use tracing::warn;

use super::{ShutdownResult, stage::ShutdownStage};
use crate::{
    agent::ROUTES_FILE,
    executor::{self, ContainerState, Executor, ExecutorError},
    routes::IngressList,
    store::{self, kept},
};

/// `data_dir` is the agent's directory. Containers without a readable record stop first, with the default
/// grace period.
pub async fn stop_containers(
    data_dir: &Path,
    executor: &dyn Executor,
) -> executor::Result<ShutdownResult> {
    let records = store::open(data_dir).map_or_else(
        |error| {
            warn!(%error, "cannot read the tasks; their containers get the default grace period");
            Vec::new()
        },
        |(_, _, records)| records,
    );
    executor.recall(store::Record::containers(&records));
    let published = kept::open::<IngressList>(data_dir, ROUTES_FILE)
        .map(|(routes, _)| routes.get().into_services())
        .unwrap_or_default();
    let mut stages = BTreeMap::<Option<ShutdownStage>, Vec<_>>::new();
    for found in executor.list().await? {
        if !matches!(found.state, ContainerState::Running { .. }) {
            continue;
        }
        let mut assignments = records.iter().map(|record| &record.assignment);
        let assignment = assignments.find(|assignment| assignment.task_id == found.task_id);
        let grace = assignment.map_or(ContainerSpec::STOP_GRACE_PERIOD, |assignment| {
            assignment.template.spec.container.stop_grace_period
        });
        let stage = assignment.map(|assignment| ShutdownStage::of(assignment, &published));
        stages.entry(stage).or_default().push((found, grace));
    }
    let mut stopped = ShutdownResult::default();
    for containers in stages.values() {
        let stops = containers
            .iter()
            .map(|(found, grace)| executor.stop(&found.container, *grace));
        for result in join_all(stops).await {
            match result {
                Ok(()) | Err(ExecutorError::Gone) => stopped.tasks += 1,
                Err(error) => {
                    warn!(%error, "cannot stop a container");
                    stopped.remaining += 1;
                }
            }
        }
    }
    Ok(stopped)
}
