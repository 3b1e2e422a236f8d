//! Keeps the replicated state informed of the nodes' volumes, and begins the default backups after an upgrade.
//!
//! A node is surveyed when its session begins, when it has to write a marker, and from time to time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_core::{
    command::{Command, OperationCommand, VolumeCommand},
    volumes::operations::default_backups,
};
use muster_types::id::NodeId;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    dispatcher::{sessions::Sessions, volume_requests::NodeVolumes},
    platform,
    replica::Replica,
};

/// Interval between two checks of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between two surveys of a node. They find volumes that were created or removed by hand.
const INTERVAL: Duration = Duration::from_secs(15);

/// Delay after a survey that failed.
const RETRY: Duration = Duration::from_secs(2);

/// Maximum wait for nodes that do not report after an upgrade or a restore. It covers their search for the managers.
const CONFIRM_MAX: Duration = Duration::from_secs(20);

pub(crate) async fn run(replica: Replica, sessions: Sessions, stop: CancellationToken) {
    let mut leadership = replica.leadership();
    let leading = async {
        while leadership
            .wait_for(|now| now.leading().is_some())
            .await
            .is_ok()
        {
            let mut surveyor = Surveyor {
                replica: replica.clone(),
                sessions: sessions.clone(),
                surveys: JoinSet::new(),
                running: BTreeSet::new(),
                unconfirmed_since: None,
            };
            while replica.leading().is_some() {
                sleep(POLL_INTERVAL).await;
                surveyor.check().await;
            }
        }
    };
    stop.run_until_cancelled(leading).await;
}

struct Surveyor {
    replica: Replica,
    sessions: Sessions,
    surveys: JoinSet<NodeId>,
    running: BTreeSet<NodeId>,
    unconfirmed_since: Option<Instant>,
}

impl Surveyor {
    async fn check(&mut self) {
        let command = self.survey().map(Command::Volumes).or_else(|| {
            let are_due = self.replica.read(default_backups::are_due);
            are_due.then(|| OperationCommand::BeginDefaultBackups.into())
        });
        if let Some(command) = command
            && let Err(error) = self.replica.propose(command).await
        {
            tracing::debug!(%error, "a command about volumes failed; trying again");
        }
    }

    /// Starts the surveys that are due. Returns the command that ends a wait for the nodes, once one is due.
    fn survey(&mut self) -> Option<VolumeCommand> {
        while let Some(Ok(node)) = self.surveys.try_join_next() {
            self.running.remove(&node);
        }
        let sessions = self.sessions.volumes();
        for volumes in sessions.values() {
            if self.running.contains(&volumes.node) {
                continue;
            }
            let Some(names) = self.due(volumes) else {
                continue;
            };
            self.running.insert(volumes.node);
            let volumes = Arc::clone(volumes);
            let replica = self.replica.clone();
            self.surveys.spawn(platform::inherit(async move {
                if let Err(error) = volumes.survey(&replica, names, false).await {
                    tracing::debug!(node = %volumes.node, error, "the node's volumes are unknown");
                    sleep(RETRY).await;
                }
                volumes.node
            }));
        }
        let has_reported = |node: NodeId| {
            sessions
                .get(&node)
                .is_some_and(|volumes| volumes.latest().surveyed_at.is_some())
        };
        let have_all_reported = self.replica.read(|state| {
            state
                .volumes()
                .is_unconfirmed()
                .then(|| state.nodes().all(|node| has_reported(node.id)))
        })?;
        let since = self.unconfirmed_since.get_or_insert_with(Instant::now);
        (have_all_reported || since.elapsed() >= CONFIRM_MAX).then_some(VolumeCommand::Confirm)
    }

    /// Returns the names for the node's next survey if one is due. No names stand for all.
    fn due(&self, volumes: &NodeVolumes) -> Option<Vec<String>> {
        self.replica.read(|state| {
            let known = state.volumes();
            let mut latest = volumes.latest();
            if latest.surveyed_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
                return Some(Vec::new());
            }
            let index = state.applied().index;
            if std::mem::replace(&mut latest.examined, index) == index {
                return None;
            }
            let unclaimed = known
                .unmarked_on(volumes.node)
                .filter(|volume| latest.claimed.get(&volume.name) != Some(&volume.marker()));
            let earlier = known
                .to_supersede_on(volumes.node)
                .filter(|(volume, marker)| latest.superseded.get(&volume.name) != Some(marker));
            let due = unclaimed.chain(earlier.map(|(volume, _)| volume));
            Some(
                due.map(|volume| volume.name.clone())
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect::<Vec<_>>(),
            )
            .filter(|names| !names.is_empty())
        })
    }
}
