//! Carries out moves, backups and restores: sends each node its jobs, and proposes the commands that
//! [`muster_core::volumes::operations`] decides on.
//!
//! Jobs of nodes outlive a leader. The next one sends the same jobs, and receives their statuses.

pub(crate) mod choice;
mod engine_images;
mod former_sizes;
pub(crate) mod jobs;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_core::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    images,
    state::{LeftCopy, OperationFailure, State, VolumeOperation},
    volumes::operations::{backups, driver, driver::JobReport, moves, returns},
};
use muster_proto::v1::{self, volume_request::Request};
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
    ca::ClusterKey,
    dispatcher::{
        sessions::Sessions,
        volume_requests::{confirm_current, expiry},
    },
    platform::{self, Platform, preflight::Preflight},
    replica::Replica,
    storage::backup,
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

/// What the leader keeps during one term.
#[derive(Default)]
struct Round {
    requests: JoinSet<(JobHost, Vec<v1::VolumeJobStatus>)>,
    /// Nodes that have yet to respond. Each gets one request at a time, which keeps them in order.
    awaited: BTreeSet<NodeId>,
    own_jobs: BTreeMap<OperationId, AbortHandle>,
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
        let mut round = Round::default();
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
                self.collect(state, &mut round);
                let mut commands: Vec<_> = state
                    .operations()
                    .active
                    .iter()
                    .filter_map(|row| round.next(view, row))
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
                    driver::expired(view).for_each(|copy| self.expire(state, copy, &mut round));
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
                self.start_own_jobs(state, &mut round);
                self.send_jobs(state, &mut round);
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

    fn collect(&self, state: &State, round: &mut Round) {
        while let Some(finished) = round.requests.try_join_next() {
            let Ok((host, statuses)) = finished else {
                continue;
            };
            round.awaited.retain(|node| Some(*node) != host);
            round.responded_at.extend(
                host.filter(|_| !statuses.is_empty())
                    .map(|node| (node, Instant::now())),
            );
            for status in statuses {
                if let Ok(id) = status.id.parse() {
                    round.reports.insert(
                        (id, host),
                        jobs::report(state, &self.cluster_key, host, status),
                    );
                }
            }
        }
        let row = |id: OperationId| {
            state
                .operations()
                .active
                .iter()
                .find(|row| row.spec.id == id)
        };
        round.reports.retain(|(id, _), _| row(*id).is_some());
        round.own_jobs.retain(|id, job| {
            let is_wanted = row(*id).is_some_and(VolumeOperation::runs_on_leader);
            if !is_wanted {
                job.abort();
            }
            is_wanted
        });
    }

    fn start_own_jobs(&self, state: &State, round: &mut Round) {
        for row in state
            .operations()
            .active
            .iter()
            .filter(|row| row.runs_on_leader())
        {
            if round.own_jobs.contains_key(&row.spec.id) {
                continue;
            }
            let Some(job) = self.job(state, row, None, round) else {
                continue;
            };
            let id = job.id.clone();
            let host = Arc::clone(&self.host);
            let of_state = row.spec.volumes.is_empty().then(|| {
                self.back_up_state(job.clone(), row.spec.store().unwrap_or_default().to_owned())
            });
            let sizes = former_sizes::read(state, &self.cluster_key, row, Arc::clone(&host));
            let work = async move {
                let status = match of_state {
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
            round
                .own_jobs
                .insert(row.spec.id, round.requests.spawn(platform::inherit(work)));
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
            let lacking = copier.copy_all().await;
            let state = replica.read(State::clone);
            // The backup has the cluster key.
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
            if let Some(lacking) = lacking.filter(|_| status.error.is_empty()) {
                status.error = lacking;
            }
            status
        }
    }

    /// A job that cannot be made counts as failed.
    fn job(
        &self,
        state: &State,
        row: &VolumeOperation,
        host: JobHost,
        round: &mut Round,
    ) -> Option<v1::VolumeJob> {
        let awaits_permission = round
            .reports
            .get(&(row.spec.id, host))
            .is_some_and(|report| report.awaits_permission);
        let permit = |job: v1::VolumeJob| v1::VolumeJob {
            may_remove: awaits_permission && row.is_current(state),
            ..job
        };
        let job = jobs::of(state, &self.cluster_key, row, host);
        job.map(|job| job.map(permit)).unwrap_or_else(|error| {
            let failure = Some(OperationFailure::Job(error));
            round.reports.insert(
                (row.spec.id, host),
                JobReport {
                    failure,
                    ..JobReport::default()
                },
            );
            None
        })
    }

    fn send_jobs(&self, state: &State, round: &mut Round) {
        let operations = state.operations();
        for session in self.sessions.volumes().into_values() {
            let node = session.node;
            if round.awaited.contains(&node) {
                continue;
            }
            let is_there = |row: &&VolumeOperation| {
                row.reader() == Some(node) || row.spec.writer() == Some(node)
            };
            let jobs: Vec<_> = operations
                .active
                .iter()
                .filter(is_there)
                .filter_map(|row| self.job(state, row, Some(node), round))
                .collect();
            let known = session.latest().settled;
            let news: Vec<_> = operations
                .finished
                .iter()
                .rev()
                .filter(is_there)
                .take_while(|row| Some(row.spec.id) != known)
                .collect();
            if jobs.is_empty() && news.is_empty() {
                continue;
            }
            let settled = news.first().map(|row| row.spec.id).or(known);
            let abandoned = news
                .into_iter()
                .filter(|row| row.failure.is_some())
                .map(|row| jobs::bare(state, row))
                .collect();
            let ids: Vec<String> = jobs.iter().map(|job| job.id.clone()).collect();
            round.awaited.insert(node);
            round.requests.spawn(platform::inherit(async move {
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

    fn expire(&self, state: &State, copy: &LeftCopy, round: &mut Round) {
        let session = self.sessions.volumes_of(copy.node);
        // The files at a path of the host stay, with the record that they are superseded.
        let is_kept = muster_core::volumes::host_storage::of(state, &copy.name).is_some();
        let session = session.filter(|_| !is_kept);
        let request = Request::Expire(expiry(state, copy));
        let is_member = state.node(copy.node).is_some();
        let replica = self.replica.clone();
        let sessions = self.sessions.clone();
        let copy = copy.clone();
        round.requests.spawn(platform::inherit(async move {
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

impl Round {
    fn next(&self, view: ClusterView<'_>, row: &VolumeOperation) -> Option<OperationCommand> {
        let silent = JobReport::default();
        let of = |host: JobHost| self.reports.get(&(row.spec.id, host)).unwrap_or(&silent);
        let of_node = |node: Option<NodeId>| node.map_or(&silent, |node| of(Some(node)));
        let reader = if row.runs_on_leader() {
            of(None)
        } else {
            of_node(row.reader())
        };
        let mut writer = of_node(row.spec.writer());
        let responded_at = row
            .spec
            .writer()
            .and_then(|node| self.responded_at.get(&node));
        if writer.failure.is_none() && responded_at.is_none_or(|at| at.elapsed() > REPORT_AGE_MAX) {
            writer = &silent;
        }
        driver::next(view, row, reader, writer)
    }
}
