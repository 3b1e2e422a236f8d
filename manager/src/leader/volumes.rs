//! Keeps the replicated state informed of the nodes' volumes, and begins the default backups after an upgrade.
//!
//! A node is surveyed when its session begins, when it has to write a marker, and from time to time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_core::{
    command::{Command, OperationCommand, VolumeCommand},
    volumes::operations::default_backups,
};
use muster_raft::{platform, replica::Replica};
use muster_types::id::NodeId;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::dispatcher::{sessions::Sessions, volume_requests::NodeVolumes};

/// Interval between two checks of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between two surveys of a node. They find volumes that were created or removed by hand.
const SURVEY_INTERVAL: Duration = Duration::from_secs(15);

/// Delay after a survey that failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);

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
        let command = self.start_surveys().map(Command::Volumes).or_else(|| {
            let are_due = self.replica.read(default_backups::are_due);
            are_due.then(|| OperationCommand::BeginDefaultBackups.into())
        });
        if let Some(command) = command
            && let Err(error) = self.replica.propose(command).await
        {
            tracing::debug!(%error, "a command about volumes failed; trying again");
        }
    }

    /// Starts the surveys that are due. While the volumes are unconfirmed, returns the command that confirms them
    /// once all nodes have reported or [`CONFIRM_MAX`] has passed.
    fn start_surveys(&mut self) -> Option<VolumeCommand> {
        while let Some(Ok(node)) = self.surveys.try_join_next() {
            self.running.remove(&node);
        }
        let sessions = self.sessions.volumes();
        for session in sessions.values() {
            if self.running.contains(&session.node) {
                continue;
            }
            let Some(names) = self.due_names(session) else {
                continue;
            };
            self.running.insert(session.node);
            let session = Arc::clone(session);
            let replica = self.replica.clone();
            self.surveys.spawn(platform::inherit(async move {
                if let Err(error) = session.survey(&replica, names, false).await {
                    tracing::debug!(node = %session.node, error, "the node's volumes are unknown");
                    sleep(RETRY_DELAY).await;
                }
                session.node
            }));
        }
        let has_reported = |node: NodeId| {
            sessions
                .get(&node)
                .is_some_and(|session| session.latest().surveyed_at.is_some())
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

    /// Returns the names for the node's next survey, or `None` if no survey is due. An empty list stands for all
    /// volumes.
    fn due_names(&self, session: &NodeVolumes) -> Option<Vec<String>> {
        self.replica.read(|state| {
            let volume_table = state.volumes();
            let mut latest = session.latest();
            if latest
                .surveyed_at
                .is_none_or(|at| at.elapsed() >= SURVEY_INTERVAL)
            {
                return Some(Vec::new());
            }
            let index = state.applied().index;
            if std::mem::replace(&mut latest.examined, index) == index {
                return None;
            }
            let unclaimed = volume_table
                .unmarked_on(session.node)
                .filter(|volume| latest.claimed.get(&volume.name) != Some(&volume.marker()));
            let to_supersede = volume_table
                .to_supersede_on(session.node)
                .filter(|(volume, marker)| latest.superseded.get(&volume.name) != Some(marker));
            let due = unclaimed.chain(to_supersede.map(|(volume, _)| volume));
            let names: BTreeSet<_> = due.map(|volume| volume.name.clone()).collect();
            if names.is_empty() {
                return None;
            }
            Some(names.into_iter().collect())
        })
    }
}
