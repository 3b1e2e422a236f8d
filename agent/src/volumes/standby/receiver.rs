//! The side of a standby that keeps the copy: it takes the primary's connection, and fetches the images.
//!
//! Only the primary that the order names can connect. A newer connection replaces the present one, which may be dead.
//! Without a connection no process runs, and the receiver inspects the copy regularly. So it reports an age only for a
//! copy that a promotion can use, also after a restart or when a disk has gone.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use muster_proto::v1::{self, round_report::Event, volume_job::Action};
use muster_types::{
    assignment::Assignment,
    standby::{CopyReport, StandbyFailure, StandbyOrder, StandbyStep},
    task::Template,
    version::Version,
    volume::Claim,
};
use tokio::{sync::watch, time::sleep};

use super::{
    RoundMoment, StandbyHost, copies::process_failure, other_failure, step_changed, withdrawn,
};
use crate::{
    dial::Stream,
    volumes::{
        blocking,
        jobs::{check_bind_sources, peer},
        process::{VolumeProcess, is_final},
    },
};

/// Interval between two inspections of a copy whose primary is not connected.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(20);
/// Interval at which the node checks that it still has the images.
const IMAGES_INTERVAL: Duration = Duration::from_mins(5);
/// Delay after an image could not be fetched. Registries limit the rate of requests.
const IMAGES_RETRY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct CommittedRound {
    moment: RoundMoment,
    is_age_estimated: bool,
    last_round: Option<Version>,
}

impl CommittedRound {
    fn of(report: &v1::RoundReport) -> Self {
        Self {
            moment: RoundMoment::of(report),
            is_age_estimated: report.is_age_estimated || report.age_ms.is_none(),
            last_round: (report.token != 0).then_some(Version(report.token)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ReceiverStatus {
    committed: Option<CommittedRound>,
    /// The directories of the copy exist.
    is_prepared: bool,
    sealed: Option<Version>,
    failure: Option<StandbyFailure>,
    /// The tasks whose images and bind mounts this node has.
    ready_for: Vec<Arc<Template>>,
    tasks_failure: Option<StandbyFailure>,
}

impl ReceiverStatus {
    /// Returns the report without its `silence`.
    pub(super) fn report(&self, order: &StandbyOrder) -> CopyReport {
        CopyReport {
            age: self.committed.map(|round| round.moment.age()),
            is_age_estimated: self.committed.is_some_and(|round| round.is_age_estimated),
            is_ready: self.is_prepared && self.ready_for == templates(&order.tasks),
            last_round: self.committed.and_then(|round| round.last_round),
            sealed: self.sealed,
            // The managers must not fail over to a node that cannot start the tasks.
            failure: self.tasks_failure.clone().or_else(|| self.failure.clone()),
            ..CopyReport::default()
        }
    }
}

fn templates(tasks: &[Assignment]) -> Vec<Arc<Template>> {
    tasks.iter().map(|task| task.template.clone()).collect()
}

struct RoundReceiver {
    host: StandbyHost,
    order: watch::Receiver<StandbyOrder>,
    status: watch::Sender<ReceiverStatus>,
}

/// Receives rounds until the order is withdrawn, or until a claim takes the copy.
pub(super) async fn run(
    host: StandbyHost,
    order: watch::Receiver<StandbyOrder>,
    status: watch::Sender<ReceiverStatus>,
) {
    let id = order.borrow().id;
    let access = host.volumes.copies.access(id);
    let receiver = RoundReceiver {
        host,
        order: order.clone(),
        status,
    };
    let _in_use = access.in_use.lock().await;
    tokio::select! {
        biased;
        () = withdrawn(order) => {}
        () = access.claimed.cancelled() => {}
        never = receiver.keep_receiving() => match never {},
        never = receiver.keep_tasks_ready() => match never {},
    }
}

impl RoundReceiver {
    fn order(&self) -> StandbyOrder {
        self.order.borrow().clone()
    }

    /// Announces the primary's next connection, and returns a future for it.
    fn expect_primary(&self) -> impl Future<Output = Result<Stream, String>> + use<> {
        let order = self.order();
        let expected = &self.host.volumes.expected;
        expected.expect(order.id.upload(), &order.peer.to_string())
    }

    async fn keep_receiving(&self) -> Infallible {
        loop {
            let step = self.order().step;
            let seal = match step {
                StandbyStep::Seal(version) => Some(version),
                StandbyStep::Rounds | StandbyStep::LastRound(_) => None,
            };
            let expected = self.expect_primary();
            self.inspect().await;
            self.status.send_modify(|status| status.sealed = seal);
            let mut next_connection = tokio::select! {
                connection = expected, if seal.is_none() => connection.ok(),
                () = step_changed(self.order.clone(), step) => None,
                () = sleep(INSPECTION_INTERVAL) => None,
            };
            while let Some(connection) = next_connection {
                next_connection = tokio::select! {
                    biased;
                    () = self.sealed() => None,
                    received = self.receive(connection) => {
                        if let Err(failure) = received {
                            self.status.send_modify(|status| status.failure = Some(failure));
                        }
                        None
                    }
                    newer = self.newer_connection() => Some(newer),
                };
            }
        }
    }

    /// Resolves once the order has a seal.
    async fn sealed(&self) {
        loop {
            let step = self.order().step;
            if matches!(step, StandbyStep::Seal(_)) {
                return;
            }
            step_changed(self.order.clone(), step).await;
        }
    }

    async fn newer_connection(&self) -> Stream {
        loop {
            if let Ok(connection) = self.expect_primary().await {
                return connection;
            }
        }
    }

    /// Finds out which round the disk has.
    async fn inspect(&self) {
        let id = self.order().id;
        let inspected = self.host.volumes.copies.inspect(id).await;
        self.status.send_modify(|status| match inspected {
            Ok(round) => {
                status.committed = round.as_ref().map(CommittedRound::of);
                if round.is_some() && status.failure == Some(StandbyFailure::DiskMissing) {
                    status.failure = None;
                }
            }
            Err(failure) => {
                status.committed = None;
                status.is_prepared = false;
                status.failure = Some(failure);
            }
        });
    }

    /// Receives rounds through one connection. Its loss is no error here, because the primary reports that.
    async fn receive(&self, mut connection: Stream) -> Result<(), StandbyFailure> {
        let order = self.order();
        let volumes = &self.host.volumes;
        let has_missed_files = self.status.borrow().failure == Some(StandbyFailure::DiskMissing);
        let record = volumes.prepare_copy(&order, has_missed_files).await?;
        self.status.send_modify(|status| {
            // An earlier failure was then one of the preparation, and the first round may take hours.
            if !status.is_prepared {
                status.failure = None;
            }
            status.is_prepared = true;
        });
        let job = volumes.copies.job(order.id, &record, Action::ReceiveRounds);
        let (mut process, data) = VolumeProcess::start(&job).await.map_err(other_failure)?;
        let connection_lost = async {
            // If the process has exited, its last status has the cause.
            if peer::carry(&mut connection, data).await.is_ok() {
                pending::<()>().await;
            }
        };
        let result = tokio::select! {
            biased;
            failure = self.follow(&mut process) => Err(failure),
            () = connection_lost => Ok(()),
        };
        drop(connection);
        process.stop().await;
        result
    }

    /// Records the commits of the process, until it fails.
    async fn follow(&self, process: &mut VolumeProcess) -> StandbyFailure {
        // The process begins with a report about the round that the disk already has. That clears no failure.
        let mut is_new_round = self.status.borrow().committed.is_none();
        loop {
            let process_status = process.status().await;
            if is_final(&process_status) {
                return process_failure(process_status);
            }
            if let Some(report) = process_status.round
                && report.event() == Event::Committed
            {
                self.status.send_modify(|status| {
                    status.committed = Some(CommittedRound::of(&report));
                    if is_new_round {
                        status.failure = None;
                    }
                });
                is_new_round = true;
            }
        }
    }

    /// Keeps this node ready to start the stack's tasks, so a promotion needs no registry.
    async fn keep_tasks_ready(&self) -> Infallible {
        loop {
            let tasks = self.order().tasks;
            let wanted = templates(&tasks);
            let failure = self.prepare_tasks(&tasks).await.err();
            let delay = match failure {
                Some(_) => IMAGES_RETRY,
                None => IMAGES_INTERVAL,
            };
            self.status.send_modify(|status| {
                status.ready_for.clear();
                if failure.is_none() {
                    status.ready_for.clone_from(&wanted);
                }
                status.tasks_failure = failure;
            });
            let mut order = self.order.clone();
            let has_changed = async {
                let changed = order.wait_for(|order| templates(&order.tasks) != wanted);
                changed.await.is_ok()
            };
            tokio::select! {
                () = sleep(delay) => {}
                true = has_changed => {}
            }
        }
    }

    async fn prepare_tasks(&self, tasks: &[Assignment]) -> Result<(), StandbyFailure> {
        for task in tasks {
            let fetched = self.host.images.fetch(task, &|_| {}).await;
            fetched.map_err(|error| StandbyFailure::Image(error.to_string()))?;
        }
        let Some(store) = self.host.volumes.executor.volumes() else {
            return Ok(());
        };
        let claims = self.order().claims;
        for task in tasks {
            // The pinned paths come with the task.
            let pinned_paths: Vec<&str> = claims
                .iter()
                .chain(&task.volumes)
                .filter_map(|claim| Some(claim.storage.as_ref()?.path()))
                .collect();
            check_bind_sources(store, task, &pinned_paths).map_err(StandbyFailure::Other)?;
            for claim in &task.volumes {
                if claims.iter().all(|copied| copied.name != claim.name) {
                    self.check_empty_start(claim).await?;
                }
            }
        }
        Ok(())
    }

    /// A path that is not copied starts empty after a promotion. Fails if other files here would prevent that.
    async fn check_empty_start(&self, claim: &Claim) -> Result<(), StandbyFailure> {
        let Some(storage) = &claim.storage else {
            return Ok(());
        };
        if storage.file_system().is_some() {
            return Ok(());
        }
        let found = self.host.volumes.find_on_host(&claim.name, storage).await;
        let Some(directory) = found.map_err(other_failure)? else {
            return Ok(());
        };
        let occupied = blocking(move || directory.has_other_files()).await;
        if occupied.map_err(other_failure)?.map_err(other_failure)? {
            return Err(StandbyFailure::Other(format!(
                "{} is not copied, and cannot start empty because the standby's node has other files there; move \
                 them away",
                storage.path()
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::{NodeId, StandbyId},
        standby::StandbySettings,
    };

    use super::*;
    use crate::task::fixture;

    #[test]
    fn a_new_image_makes_the_node_unready_until_it_is_fetched() {
        let mut order = StandbyOrder {
            id: StandbyId::from_bits(7),
            stack: "shop".to_owned(),
            peer: NodeId::from_bits(1),
            peer_address: String::new(),
            claims: Vec::new(),
            settings: StandbySettings::default(),
            fence: None,
            step: StandbyStep::Rounds,
            tasks: vec![Arc::unwrap_or_clone(fixture::assignment(1))],
        };
        let status = ReceiverStatus {
            is_prepared: true,
            ready_for: templates(&order.tasks),
            ..ReceiverStatus::default()
        };
        assert!(status.report(&order).is_ready);
        let template = Arc::make_mut(&mut order.tasks[0].template);
        template.spec.container = muster_types::container::ContainerSpec::new("web:2");
        assert!(!status.report(&order).is_ready);
    }

    #[test]
    fn a_round_without_an_age_is_never_taken_for_a_young_one() {
        let round = CommittedRound::of(&v1::RoundReport::default());
        assert!(round.is_age_estimated);
        assert_eq!(round.last_round, None);
    }
}
