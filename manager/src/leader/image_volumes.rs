//! Has the nodes keep the data that running tasks have in a `VOLUME` of their image, and adds those volumes to the
//! services. [`muster_core::volumes::image_volumes`] says which tasks it concerns.
//!
//! A node's part can be repeated, so the next leader completes what this one has begun. If a node fails to keep the
//! data, the failure is a problem of the service, and the request is repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use muster_core::{
    command::{Command, VolumeCommand},
    state::CommandOutcome,
    volumes::image_volumes::{self, FailedPin},
};
use muster_proto::v1::volume_request::{KeepImageVolumes, Request};
use muster_raft::replica::Replica;
use muster_types::{
    id::{NodeId, TaskId},
    validate,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::dispatcher::{sessions::Sessions, volume_requests::NodeVolumes};

/// Minimum time between two passes over the services, and the delay after a failure.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of tasks in one request. The node inspects the container of each.
const TASKS_MAX: usize = 64;
/// Maximum time for a node's response. Its engine may hang.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn run(replica: Replica, sessions: Sessions, stop: CancellationToken) {
    let mut changes = replica.changes();
    let mut checked = BTreeSet::new();
    stop.run_until_cancelled(async {
        loop {
            sleep(INTERVAL).await;
            changes.mark_unchanged();
            let has_work =
                replica.leading().is_some() && pass(&replica, &sessions, &mut checked).await;
            if !has_work && changes.changed().await.is_err() {
                return;
            }
        }
    })
    .await;
}

/// Sends the nodes the tasks that may have data in a volume of their image. `checked` collects the tasks that turned
/// out to have none, which later passes skip. Returns whether any task was left to check.
async fn pass(replica: &Replica, sessions: &Sessions, checked: &mut BTreeSet<TaskId>) -> bool {
    let mut by_node = BTreeMap::<NodeId, Vec<TaskId>>::new();
    replica.read(|state| {
        checked.retain(|id| state.task(*id).is_some());
        for task in image_volumes::candidates(state).filter(|task| !checked.contains(&task.id)) {
            let node = task.node_id.and_then(|node| state.node(node));
            let has_files = |node: &&muster_types::node::Node| {
                let description = node.description.as_ref();
                description.is_some_and(|description| !description.is_simulated())
            };
            if let Some(node) = node.filter(has_files) {
                by_node.entry(node.id).or_default().push(task.id);
            }
        }
    });
    let sessions = sessions.volumes();
    for (node, session) in &sessions {
        let tasks = by_node.get(node).map_or(&[][..], Vec::as_slice);
        let failed_pins = &mut session.latest().failed_pins;
        failed_pins.retain(|task, _| tasks.contains(task));
    }
    let mut requests = Vec::new();
    for (node, tasks) in &by_node {
        if let Some(session) = sessions.get(node) {
            let parts = tasks.chunks(TASKS_MAX);
            requests.extend(parts.map(|tasks| keep_on_node(replica, session, tasks)));
        }
    }
    for result in join_all(requests).await {
        match result {
            Ok(tasks) => checked.extend(tasks),
            Err(error) => tracing::debug!(error, "the volumes of an image are not pinned yet"),
        }
    }
    !by_node.is_empty()
}

/// Has one node keep the image volumes of these tasks, and adds those volumes to their services. Returns the tasks
/// that have no such volumes.
async fn keep_on_node(
    replica: &Replica,
    node: &NodeVolumes,
    tasks: &[TaskId],
) -> Result<Vec<TaskId>, String> {
    let request = Request::KeepImageVolumes(KeepImageVolumes {
        task_ids: tasks.iter().map(ToString::to_string).collect(),
    });
    let response = timeout(RESPONSE_MAX, node.exchange(request)).await;
    let response = response.map_err(|_elapsed| "its engine does not respond")??;
    let mut without_data = Vec::new();
    for kept in response.kept {
        let Some(task) = kept.task_id.parse().ok().filter(|id| tasks.contains(id)) else {
            continue;
        };
        if let Some(error) = kept.errors.values().next() {
            let targets = kept.errors.keys().chain(kept.names.keys());
            let failed_pin = FailedPin {
                targets: targets.cloned().collect(),
                error: error.clone(),
            };
            node.latest().failed_pins.insert(task, failed_pin);
            continue;
        }
        node.latest().failed_pins.remove(&task);
        if kept.names.is_empty() {
            without_data.push(task);
        } else if kept.names.iter().all(is_valid) {
            add_to_service(replica, node, task, kept.names).await?;
        }
    }
    Ok(without_data)
}

fn is_valid((target, name): (&String, &String)) -> bool {
    target.starts_with('/') && !name.starts_with('/') && validate::volume_or_path(name).is_ok()
}

async fn add_to_service(
    replica: &Replica,
    node: &NodeVolumes,
    task: TaskId,
    volumes: BTreeMap<String, String>,
) -> Result<(), String> {
    // A volume that its node has not reported would count as missing.
    let names = volumes.values().cloned().collect();
    node.survey(replica, names, false).await?;
    let command = VolumeCommand::KeepImageVolumes { task, volumes };
    propose(replica, Command::Volumes(command)).await
}

async fn propose(replica: &Replica, command: Command) -> Result<(), String> {
    match replica.propose(command).await {
        Ok(CommandOutcome::Rejected(rejection)) => Err(rejection.to_string()),
        Ok(CommandOutcome::Done { .. } | CommandOutcome::Partly { .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}
