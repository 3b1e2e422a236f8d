//! Carries out moves, backups, restores and verifications on the leader. Each round sends every node its jobs,
//! collects their statuses, and proposes the commands that [`muster_core::volumes::operations`] decides on.
//!
//! The job of a node outlives the leader that started it. The next leader sends the same job again, and receives its
//! status. Jobs that only access a store, and backups of the cluster's state, run in the leader's own process.

pub(crate) mod choice;
mod engine_images;
mod former_sizes;
pub(crate) mod jobs;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_ca::ClusterKey;
use muster_core::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    images,
    state::{LeftCopy, OperationFailure, State, VolumeOperation},
    volumes::{
        operations::{backups, driver, driver::JobReport, last_round, moves, returns},
        standbys,
    },
};
use muster_proto::v1::{self, volume_request::Request};
use muster_raft::{
    platform::{self, Platform},
    replica::Replica,
    storage::backup,
};
use muster_types::id::{NodeId, OperationId};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::engine_images::EngineImageCopier;
use super::{ids::RandomIds, images::show, leases::Leases};
use crate::{
    dispatcher::{
        sessions::Sessions,
        volume_requests::{confirm_current, expiry},
    },
    preflight::Preflight,
};

/// Interval between two rounds while operations are in progress.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(40);
/// Interval between two checks of schedules and drains.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum age of the report on which a volume gets another node or generation.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);
/// Interval between two attempts to remove the copies that moves have left behind.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(crate) struct OperationRunner {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
    pub(crate) platform: Platform,
    pub(crate) host: Arc<dyn Preflight>,
    pub(crate) cluster_key: ClusterKey,
    /// Notified when there is new work.
    pub(crate) wake: Arc<Notify>,
}

/// The host of a job. `None` stands for the leader's own process.
type JobHost = Option<NodeId>;

/// What the leader keeps in memory during one term.
#[derive(Default)]
struct TermState {
    requests: JoinSet<(JobHost, Vec<v1::VolumeJobStatus>)>,
    /// Nodes that have yet to respond. Each gets one request at a time, which keeps them in order.
    awaited: BTreeSet<NodeId>,
    /// The jobs that run in the leader's own process.
    local_jobs: BTreeMap<OperationId, AbortHandle>,
    reports: BTreeMap<(OperationId, JobHost), JobReport>,
    responded_at: BTreeMap<NodeId, Instant>,
}

impl OperationRunner {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut leadership = self.replica.leadership();
        let leading = async {
            while leadership
                .wait_for(|now| now.leading().is_some())
                .await
                .is_ok()
            {
                // An outdated state would cancel jobs.
                let term = self.replica.leading();
                if !self.replica.read(|state| state.operations().is_empty())
                    && self.replica.barrier().await.is_ok()
                {
                    self.lead(term).await;
                }
                let _timed_out = timeout(IDLE_INTERVAL, self.wake.notified()).await;
            }
        };
        stop.run_until_cancelled(leading).await;
    }

    async fn lead(&self, term: Option<muster_types::version::Term>) {
        let mut ids = RandomIds(Arc::clone(&self.platform.random));
        let mut term_state = TermState::default();
        let mut check_at = Instant::now();
        let mut expire_at = Instant::now() + EXPIRY_INTERVAL;
        while term.is_some() && self.replica.leading() == term {
            let liveness = self.leases.liveness();
            let now = self.platform.clock.now();
            let commands = self.replica.read(|state| {
                let view = ClusterView {
                    state,
                    liveness: &liveness,
                    now,
                };
                self.collect_reports(state, &mut term_state);
                let mut commands: Vec<_> = state
                    .operations()
                    .active
                    .iter()
                    .filter_map(|operation| term_state.next_command(view, operation))
                    .collect();
                if check_at <= Instant::now() {
                    check_at = Instant::now() + IDLE_INTERVAL;
                    commands.extend(backups::due(view, &mut ids));
                    commands.extend(returns::due(view).map(OperationCommand::Return));
                    commands
                        .extend(moves::next_of_drains(view, &mut ids).map(OperationCommand::Begin));
                }
                if expire_at <= Instant::now() {
                    expire_at = Instant::now() + EXPIRY_INTERVAL;
                    driver::expired(view)
                        .for_each(|copy| self.expire(state, copy, &mut term_state));
                }
                commands
            });
            for command in commands {
                if let Err(error) = self.replica.propose(command.into()).await {
                    tracing::warn!(%error, "a step of a move or a backup could not be saved; trying again");
                    sleep(IDLE_INTERVAL).await;
                    break;
                }
            }
            let is_active = self.replica.read(|state| {
                self.start_local_jobs(state, &mut term_state);
                self.send_jobs(state, &mut term_state);
                !state.operations().active.is_empty()
            });
            let interval = if is_active {
                ACTIVE_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            if timeout(interval, self.wake.notified()).await.is_ok() {
                check_at = Instant::now();
            }
        }
    }

    /// Stores the statuses that have arrived, and drops the reports and local jobs of operations that have finished.
    fn collect_reports(&self, state: &State, term_state: &mut TermState) {
        while let Some(finished) = term_state.requests.try_join_next() {
            let Ok((host, statuses)) = finished else {
                continue;
            };
            term_state.awaited.retain(|node| Some(*node) != host);
            if let Some(node) = host
                && !statuses.is_empty()
            {
                term_state.responded_at.insert(node, Instant::now());
            }
            for status in statuses {
                if let Ok(id) = status.id.parse() {
                    term_state.reports.insert(
                        (id, host),
                        jobs::report(state, &self.cluster_key, host, status),
                    );
                }
            }
        }
        let active = &state.operations().active;
        let find_active = |id: OperationId| active.iter().find(|operation| operation.spec.id == id);
        term_state
            .reports
            .retain(|(id, _), _| find_active(*id).is_some());
        term_state.local_jobs.retain(|id, job| {
            let is_wanted = find_active(*id).is_some_and(VolumeOperation::runs_on_leader);
            if !is_wanted {
                job.abort();
            }
            is_wanted
        });
    }

    fn start_local_jobs(&self, state: &State, term_state: &mut TermState) {
        for operation in state
            .operations()
            .active
            .iter()
            .filter(|operation| operation.runs_on_leader())
        {
            if term_state.local_jobs.contains_key(&operation.spec.id) {
                continue;
            }
            let Some(job) = self.job(state, operation, None, term_state) else {
                continue;
            };
            let id = job.id.clone();
            let host = Arc::clone(&self.host);
            let state_backup = operation.spec.volumes.is_empty().then(|| {
                self.back_up_state(
                    job.clone(),
                    operation.spec.store().unwrap_or_default().to_owned(),
                )
            });
            let sizes = former_sizes::read(state, &self.cluster_key, operation, Arc::clone(&host));
            let work = async move {
                let status = match state_backup {
                    Some(backup) => backup.await,
                    None => host.access_store(job, Vec::new()).await,
                };
                (
                    None,
                    vec![v1::VolumeJobStatus {
                        id,
                        expected_bytes: sizes.await,
                        ..status
                    }],
                )
            };
            term_state.local_jobs.insert(
                operation.spec.id,
                term_state.requests.spawn(platform::inherit(work)),
            );
        }
    }

    fn back_up_state(
        &self,
        mut job: v1::VolumeJob,
        store: String,
    ) -> impl Future<Output = v1::VolumeJobStatus> + use<> {
        let replica = self.replica.clone();
        let host = Arc::clone(&self.host);
        let key = self.cluster_key.clone();
        let down = self.leases.down_now();
        let now = self.platform.clock.now();
        async move {
            let copier = EngineImageCopier {
                replica: &replica,
                host: &*host,
                down,
                now,
            };
            let missing_image_error = copier.copy_all().await;
            let state = replica.read(State::clone);
            // The backup contains the cluster key, so it must not go to a store whose password may be known.
            if state
                .operations()
                .stores
                .get(&store)
                .is_none_or(|store| state.keys().is_exposed(store.password.bytes()))
            {
                return jobs::failed(
                    &job.id,
                    "the store still has a former password; run `muster cluster rotate-keys`",
                );
            }
            job.images = images::needed(&state)
                .into_iter()
                .map(|image| show(&state, image))
                .collect::<Vec<_>>();
            let encode = move || {
                let mut bytes = Vec::new();
                backup::write(&mut bytes, &state, &key, now)
                    .ok()
                    .map(|_| bytes)
            };
            let Ok(Some(input)) = tokio::task::spawn_blocking(encode).await else {
                return jobs::failed(
                    &job.id,
                    "the cluster's state could not be encoded; check the leader's log",
                );
            };
            let mut status = host.access_store(job, input).await;
            if let Some(missing_image_error) = missing_image_error
                && status.error.is_empty()
            {
                status.error = missing_image_error;
            }
            status
        }
    }

    /// Returns the job of a host, if it has one now. If the job cannot be built, this records a failed report for it.
    fn job(
        &self,
        state: &State,
        operation: &VolumeOperation,
        host: JobHost,
        term_state: &mut TermState,
    ) -> Option<v1::VolumeJob> {
        let awaits_permission = term_state
            .reports
            .get(&(operation.spec.id, host))
            .is_some_and(|report| report.awaits_permission);
        match jobs::for_host(state, &self.cluster_key, operation, host) {
            Ok(None) => None,
            Ok(Some(job)) => Some(v1::VolumeJob {
                may_remove: awaits_permission && operation.is_current(state),
                ..job
            }),
            Err(error) => {
                let failure = Some(OperationFailure::Job(error));
                term_state.reports.insert(
                    (operation.spec.id, host),
                    JobReport {
                        failure,
                        ..JobReport::default()
                    },
                );
                None
            }
        }
    }

    /// Sends each node its current jobs, and the failed operations that it has to clean up. A node whose last request
    /// is still open is skipped.
    fn send_jobs(&self, state: &State, term_state: &mut TermState) {
        let operations = state.operations();
        for session in self.sessions.volumes().into_values() {
            let node = session.node;
            if term_state.awaited.contains(&node) {
                continue;
            }
            let involves_node = |operation: &&VolumeOperation| {
                operation.reader() == Some(node) || operation.spec.writer() == Some(node)
            };
            let jobs: Vec<_> = operations
                .active
                .iter()
                .filter(involves_node)
                .filter_map(|operation| self.job(state, operation, Some(node), term_state))
                .collect();
            let last_settled = session.latest().settled;
            let newly_finished: Vec<_> = operations
                .finished
                .iter()
                .rev()
                .filter(involves_node)
                .take_while(|operation| Some(operation.spec.id) != last_settled)
                .collect();
            if jobs.is_empty() && newly_finished.is_empty() {
                continue;
            }
            let settled = newly_finished
                .first()
                .map(|operation| operation.spec.id)
                .or(last_settled);
            let abandoned = newly_finished
                .into_iter()
                .filter(|operation| operation.failure.is_some())
                .map(|operation| jobs::common_fields(state, operation))
                .collect();
            let ids: Vec<String> = jobs.iter().map(|job| job.id.clone()).collect();
            term_state.awaited.insert(node);
            term_state.requests.spawn(platform::inherit(async move {
                let request = Request::Jobs(v1::volume_request::Jobs { jobs, abandoned });
                let response = session.exchange(request).await.unwrap_or_default();
                session.latest().settled = settled;
                let statuses = match response.error {
                    Some(error) => ids.iter().map(|id| jobs::failed(id, &error)).collect(),
                    None => response.jobs,
                };
                (Some(node), statuses)
            }));
        }
    }

    /// Deletes the copy that a move has left behind, if the current data is confirmed, and then removes it from the
    /// state.
    fn expire(&self, state: &State, copy: &LeftCopy, term_state: &mut TermState) {
        let session = self.sessions.volumes_of(copy.node);
        // The files at a path of the host stay, with the record that they are superseded.
        let is_kept = muster_core::volumes::host_storage::of(state, &copy.name).is_some();
        let session = session.filter(|_| !is_kept);
        let request = Request::Expire(expiry(state, copy));
        let is_member = state.node(copy.node).is_some();
        let replica = self.replica.clone();
        let sessions = self.sessions.clone();
        let copy = copy.clone();
        term_state.requests.spawn(platform::inherit(async move {
            let is_gone = match session {
                Some(session) => {
                    confirm_current(&replica, &sessions, &copy.name)
                        .await
                        .is_ok()
                        && session.call(request).await.is_ok()
                }
                None => is_kept || !is_member,
            };
            if is_gone
                && let Err(error) = replica
                    .propose(OperationCommand::ForgetCopy(copy).into())
                    .await
            {
                tracing::debug!(
                    %error,
                    "the removal of a former copy could not be saved; trying again"
                );
            }
            (None, Vec::new())
        }));
    }
}

impl TermState {
    /// Returns the next command for the operation, based on the latest reports of its hosts. An old report of the
    /// writer counts only if it is a failure.
    fn next_command(
        &self,
        view: ClusterView<'_>,
        operation: &VolumeOperation,
    ) -> Option<OperationCommand> {
        let no_report = JobReport::default();
        let report_of = |host: JobHost| {
            self.reports
                .get(&(operation.spec.id, host))
                .unwrap_or(&no_report)
        };
        let report_of_node =
            |node: Option<NodeId>| node.map_or(&no_report, |node| report_of(Some(node)));
        let reader = if operation.runs_on_leader() {
            report_of(None)
        } else {
            report_of_node(operation.reader())
        };
        let mut writer = report_of_node(operation.spec.writer());
        let responded_at = operation
            .spec
            .writer()
            .and_then(|node| self.responded_at.get(&node));
        if writer.failure.is_none() && responded_at.is_none_or(|at| at.elapsed() > REPORT_AGE_MAX) {
            writer = &no_report;
        }
        if let Some(standby) = standbys::of_move(view.state, operation) {
            let (reader, writer) = last_round::reports(view, operation, standby, reader, writer);
            return driver::next(view, operation, &reader, &writer);
        }
        driver::next(view, operation, reader, writer)
    }
}
