//! The primary's side of a standby: it connects to the node with the copy, and has a volume process send rounds.
//!
//! Each connection has its own process. After any error the sender reports it, waits, and connects again. It freezes
//! the tasks only for the last pass of a round, which does not use the network. It never claims a volume, so an
//! outdated order changes no data, and it sends only data that still has the order's marker.

use std::{
    convert::Infallible,
    future::pending,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use muster_proto::v1::{self, round_report::Event, round_request::Step, volume_job::Action};
use muster_types::{
    assignment::Assignment,
    mount::Mount,
    standby::{SenderReport, StandbyFailure, StandbyOrder, StandbyStep},
    version::Version,
    volume::Claim,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{
    RoundMoment, StandbyHost, job, other_failure,
    pacing::{self, NextRound},
    step_changed, withdrawn,
};
use crate::{
    executor::ContainerId,
    volumes::{
        blocking,
        directory::VolumeDirectory,
        freeze::Freeze,
        jobs::{peer, record_last_pass},
        process::{VolumeProcess, is_final},
        writers::Purpose,
    },
};

/// Delay before the first new connection after an error. It doubles with each further error.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval at which a last round checks whether the tasks have stopped, and at which it is repeated after a failure.
const LAST_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which the sender checks that the other node can still be reached. The connection has no
/// timeout, because a receiver that waits for its disk reads nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct SenderStatus {
    committed: Option<RoundMoment>,
    /// The report without its age.
    report: SenderReport,
}

impl SenderStatus {
    pub(super) fn report(&self) -> SenderReport {
        SenderReport {
            age: self.committed.map(RoundMoment::age),
            ..self.report.clone()
        }
    }
}

struct RoundSender {
    host: StandbyHost,
    order: watch::Receiver<StandbyOrder>,
    status: watch::Sender<SenderStatus>,
    /// The start of the latest ordinary round. It outlasts connections, so errors cause no additional freezes.
    round_began: Option<Instant>,
    /// The length of that round's freeze. It is zero if the round had none.
    freeze: Duration,
    /// The number of freezes since the latest commit.
    wasted_freezes: u32,
    retry_delay: Duration,
    /// Set during a freeze. It outlasts the process, so the tasks are thawed even if that has to be killed.
    frozen_tasks: Option<Freeze>,
}

/// Sends rounds until the order is withdrawn.
pub(super) async fn run(
    host: StandbyHost,
    order: watch::Receiver<StandbyOrder>,
    status: watch::Sender<SenderStatus>,
) {
    let mut sender = RoundSender {
        host,
        order: order.clone(),
        status,
        round_began: None,
        freeze: Duration::ZERO,
        wasted_freezes: 0,
        retry_delay: RETRY_MIN,
        frozen_tasks: None,
    };
    tokio::select! {
        () = withdrawn(order) => {}
        never = sender.keep_connecting() => match never {},
    }
}

/// Returns whether the task may write to one of the volumes.
fn may_write(task: &Assignment, claims: &[Claim]) -> bool {
    let has_volume = task
        .volumes
        .iter()
        .any(|used| claims.iter().any(|claim| claim.name == used.name));
    let mounts = &task.template.spec.container.mounts;
    has_volume && mounts.iter().any(Mount::is_exclusive)
}

fn path_string(path: PathBuf) -> String {
    path.to_string_lossy().into_owned()
}

impl RoundSender {
    fn order(&self) -> StandbyOrder {
        self.order.borrow().clone()
    }

    async fn keep_connecting(&mut self) -> Infallible {
        loop {
            let Err(failure) = self.connect_and_send().await;
            self.report_failure(failure);
            self.status
                .send_modify(|status| status.report.is_caught_up = false);
            let step = self.order().step;
            tokio::select! {
                () = sleep(self.retry_delay) => {}
                () = step_changed(self.order.clone(), step) => {}
            }
            self.retry_delay = (self.retry_delay * 2).min(RETRY_MAX);
        }
    }

    /// Sends rounds through one connection, until an error ends it.
    async fn connect_and_send(&mut self) -> Result<Infallible, StandbyFailure> {
        let order = self.order();
        let sources = self.find_sources().await?;
        let names = sources.iter().map(|(claim, _)| claim.name.clone());
        let paths = sources.iter().map(|(_, source)| source.data().to_owned());
        let job = v1::VolumeJob {
            peer_id: order.peer.to_string(),
            peer_address: order.peer_address,
            data_paths: paths.map(path_string).collect(),
            ..job(order.id, Action::SendRounds, names.collect())
        };
        let mut connection = peer::connect(&*self.host.dial, order.id.upload(), &job)
            .await
            .map_err(|_error| StandbyFailure::Unreachable)?;
        let (mut process, data) = VolumeProcess::start(&job).await.map_err(other_failure)?;
        // A round shows at once whether the new connection works, unless the latest freeze was in vain.
        if self.wasted_freezes == 0 {
            self.round_began = None;
        }
        let connection_lost = async {
            // If the process has exited, its last status has the cause.
            if peer::carry(&mut connection, data).await.is_ok() {
                pending::<()>().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = self.send_rounds(&mut process) => result,
            () = connection_lost => Err(StandbyFailure::Unreachable),
        };
        drop(connection);
        process.stop().await;
        self.frozen_tasks = None;
        result
    }

    /// Returns the directory of each volume. Fails unless they all have the data that the order names. Simulated
    /// containers have no data, so their rounds are empty.
    async fn find_sources(&self) -> Result<Vec<(Claim, VolumeDirectory)>, StandbyFailure> {
        let volumes = &self.host.volumes;
        let mut sources = Vec::new();
        let Some(store) = volumes.executor.volumes() else {
            return Ok(sources);
        };
        for claim in self.order().claims {
            let directory = match &claim.storage {
                Some(storage) => volumes.find_on_host(&claim.name, storage).await,
                None => {
                    let volume = store.find(&claim.name).await;
                    volume.map(|volume| volume?.data.map(VolumeDirectory::new))
                }
            };
            let directory = directory.map_err(other_failure)?;
            let marker = claim.marker;
            let current = blocking(move || directory.filter(|source| source.is_current(marker)));
            let Some(directory) = current.await.map_err(other_failure)? else {
                return Err(StandbyFailure::SourceMissing(claim.name));
            };
            sources.push((claim, directory));
        }
        Ok(sources)
    }

    async fn send_rounds(
        &mut self,
        process: &mut VolumeProcess,
    ) -> Result<Infallible, StandbyFailure> {
        loop {
            let order = self.order();
            let delay = pacing::delay(&order.settings, self.freeze, self.wasted_freezes);
            let due_at = self.round_began.map(|began| began + delay);
            let is_due = due_at.is_none_or(|due_at| due_at <= Instant::now());
            let finished = self.status.borrow().report.last_round;
            let has_writers = !self.writers().is_empty();
            match pacing::next_round(order.step, finished, has_writers, is_due) {
                NextRound::Ordinary => self.ordinary_round(process).await?,
                NextRound::Last(version) => self.last_round(process, version).await?,
                NextRound::NotYet => {}
            }
            let wake_at = match order.step {
                StandbyStep::LastRound(_) => Instant::now() + LAST_ROUND_INTERVAL,
                StandbyStep::Rounds | StandbyStep::Seal(_) => due_at.unwrap_or_else(Instant::now),
            };
            tokio::select! {
                () = sleep_until(wake_at) => {}
                // The step or the settings may have changed.
                Ok(()) = self.order.changed() => {}
                status = process.status() => {
                    if is_final(&status) {
                        return Err(self.failure_of(status));
                    }
                }
            }
        }
    }

    /// Copies beside the tasks, and then freezes them for the last pass if anything has changed.
    async fn ordinary_round(&mut self, process: &mut VolumeProcess) -> Result<(), StandbyFailure> {
        self.find_sources().await?;
        let has_commit = self.status.borrow().committed.is_some();
        if has_commit {
            self.enforce_fence().await?;
        }
        let began = Instant::now();
        let max_pause = self.order().settings.max_pause;
        let mut request = v1::RoundRequest {
            step: Step::Prepare.into(),
            max_pause_ms: u64::try_from(max_pause.as_millis()).unwrap_or(u64::MAX),
            ..v1::RoundRequest::default()
        };
        self.status
            .send_modify(|status| status.report.last_round = None);
        process.request_round(&request).await;
        let mut report = self.next_report(process).await?;
        self.round_began = Some(began);
        self.freeze = Duration::ZERO;
        self.status.send_modify(|status| {
            status.report.is_caught_up = true;
            // The passes have overcome any earlier failure, except one of the freeze.
            let failure = &mut status.report.failure;
            failure.take_if(|failure| *failure != StandbyFailure::PauseTooLong);
        });
        let mut is_fence_new = false;
        if report.event() == Event::Prepared {
            is_fence_new = self.enforce_fence().await?;
            let volumes = &self.host.volumes;
            let prepared = volumes
                .freezes
                .prepare(&*volumes.executor, self.writers(), &self.host.agent_dir)
                .await;
            if prepared.is_err() && is_fence_new {
                self.host.fence.withdraw(self.order().id);
            }
            let freeze = prepared.map_err(|error| {
                other_failure(format!("a container cannot be frozen ({error})"))
            })?;
            request.set_step(Step::Capture);
            request.freezers.clone_from(&freeze.freezers);
            self.frozen_tasks = Some(freeze);
            process.request_round(&request).await;
            report = self.next_report(process).await?;
            self.frozen_tasks = None;
        }
        if report.event() == Event::Thawed {
            let freeze = Duration::from_millis(report.frozen_ms);
            self.freeze = freeze;
            self.wasted_freezes = self.wasted_freezes.saturating_add(1);
            self.status
                .send_modify(|status| status.report.pause = freeze);
            report = self.next_report(process).await?;
        }
        self.conclude(&report, is_fence_new).await;
        Ok(())
    }

    /// Sends everything that the stopped tasks have written.
    async fn last_round(
        &mut self,
        process: &mut VolumeProcess,
        version: Version,
    ) -> Result<(), StandbyFailure> {
        let sources = self.find_sources().await?;
        self.check_writers().await?;
        let is_fence_new = self.enforce_fence().await?;
        let began = SystemTime::now();
        let request = v1::RoundRequest {
            step: Step::Finish.into(),
            token: version.0,
            ..v1::RoundRequest::default()
        };
        process.request_round(&request).await;
        let report = self.next_report(process).await?;
        self.conclude(&report, is_fence_new).await;
        if report.event() != Event::Committed {
            return Ok(());
        }
        // The record says that the other node has all writes. It must follow the commit, because an earlier round is
        // promoted if this host is lost before that.
        let sources = sources.into_iter().map(|(_, source)| source).collect();
        record_last_pass(&self.host.volumes, sources, began).await;
        self.status.send_modify(|status| {
            status.report.is_caught_up = true;
            status.report.last_round = Some(version);
        });
        Ok(())
    }

    /// Returns the containers that may write to the volumes.
    fn writers(&self) -> Vec<ContainerId> {
        if self.host.volumes.executor.volumes().is_none() {
            return Vec::new();
        }
        let claims = self.order().claims;
        let tasks = self.host.volumes.containers.may_run().into_iter();
        tasks
            .filter(|(task, _)| may_write(task, &claims))
            .map(|(_, container)| container)
            .collect()
    }

    /// Fails if something other than a task of this node writes to a volume.
    async fn check_writers(&self) -> Result<(), StandbyFailure> {
        let claims = self.order().claims.into_iter();
        let volumes: Vec<_> = claims.map(|claim| (claim.name, claim.storage)).collect();
        let checked = self
            .host
            .volumes
            .check_writers(&volumes, Purpose::Replacement)
            .await;
        checked.map_err(other_failure)
    }

    /// The managers take a committed round as proof that the tasks are fenced, so this precedes each commit.
    /// Returns whether the fence was not enforced before.
    async fn enforce_fence(&self) -> Result<bool, StandbyFailure> {
        let order = self.order();
        let enforced = self.host.fence.enforce(&order).await;
        enforced.map_err(StandbyFailure::Other)
    }

    /// Waits for the next event of a round, and reports the progress meanwhile.
    async fn next_report(
        &self,
        process: &mut VolumeProcess,
    ) -> Result<v1::RoundReport, StandbyFailure> {
        loop {
            let process_status = tokio::select! {
                status = process.status() => status,
                () = self.peer_lost() => return Err(StandbyFailure::Unreachable),
            };
            if is_final(&process_status) {
                return Err(self.failure_of(process_status));
            }
            self.status.send_modify(|status| {
                status.report.done_bytes = process_status.done_bytes;
                status.report.total_bytes = process_status.total_bytes;
                // The first round may take hours, and its progress shows that the nodes are connected.
                if process_status.done_bytes > 0 {
                    let failure = &mut status.report.failure;
                    failure.take_if(|failure| *failure == StandbyFailure::Unreachable);
                }
            });
            if let Some(report) = process_status.round {
                return Ok(report);
            }
        }
    }

    /// Resolves once the other node accepts no new connection.
    async fn peer_lost(&self) {
        loop {
            sleep(STALL_TIMEOUT).await;
            let order = self.order();
            let connection = self.host.dial.volume(order.peer, &order.peer_address);
            if connection.await.is_err() {
                return;
            }
        }
    }

    /// Records how a round has ended. `is_fence_new` is true if no earlier round can have been committed.
    async fn conclude(&mut self, report: &v1::RoundReport, is_fence_new: bool) {
        let failure = match report.event() {
            Event::Committed => return self.note_commit(RoundMoment::of(report)),
            Event::PauseExceeded | Event::SpoolFull => StandbyFailure::PauseTooLong,
            // The scan is too expensive for each round. Here it only finds the name of the writer.
            Event::OtherWriter => match self.check_writers().await {
                Err(failure) => failure,
                Ok(()) => {
                    other_failure("a volume has changed while its tasks were frozen or stopped")
                }
            },
            Event::Unspecified | Event::Prepared | Event::Thawed => {
                let failure = other_failure("the volume process has sent an unexpected report");
                return self.report_failure(failure);
            }
        };
        // Without a copy, a fence would stop the tasks and protect nothing.
        if is_fence_new {
            self.host.fence.withdraw(self.order().id);
        }
        self.report_failure(failure);
    }

    fn note_commit(&mut self, moment: RoundMoment) {
        self.wasted_freezes = 0;
        self.retry_delay = RETRY_MIN;
        self.status.send_modify(|status| {
            let previous = status.committed.replace(moment);
            status.report.age_peak = previous.map_or(Duration::ZERO, RoundMoment::age);
            status.report.failure = None;
        });
    }

    fn failure_of(&self, status: v1::VolumeJobStatus) -> StandbyFailure {
        match self.order().claims.as_slice() {
            [only] if status.is_data_missing => StandbyFailure::SourceMissing(only.name.clone()),
            // With several volumes, only the message says which one it is.
            _ => StandbyFailure::Other(status.error),
        }
    }

    fn report_failure(&self, failure: StandbyFailure) {
        let StandbyOrder { stack, peer, .. } = self.order();
        self.status.send_modify(|status| {
            if status.report.failure.as_ref() != Some(&failure) {
                let (reason, _) = failure.describe(&self.host.node.to_string(), &peer.to_string());
                tracing::warn!(stack, reason, "a standby round has failed; trying again");
            }
            status.report.failure = Some(failure);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        id::VolumeId,
        volume::{ExpectedContent, Marker},
    };

    use super::*;
    use crate::task::fixture;

    fn claim(name: &str) -> Claim {
        Claim {
            name: name.to_owned(),
            marker: Marker {
                id: VolumeId::from_bits(1),
                generation: 1,
            },
            content: ExpectedContent::Marked,
            storage: None,
        }
    }

    #[test]
    fn only_tasks_that_write_to_the_copied_volumes_are_frozen() {
        for (volume, options, is_frozen) in
            [("db", "", true), ("db", ",ro", false), ("cache", "", false)]
        {
            let mount = format!("source={volume},target=/data{options}");
            let mut task = Arc::unwrap_or_clone(fixture::assignment(1));
            task.volumes.push(claim(volume));
            let mounts = &mut Arc::make_mut(&mut task.template).spec.container.mounts;
            mounts.push(muster_types::parse::mount(&mount).unwrap());
            assert_eq!(may_write(&task, &[claim("db")]), is_frozen, "{mount}");
        }
    }
}
