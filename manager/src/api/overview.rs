//! The Overview service. All its streams share one overview, which is computed only while one of them is open.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use muster_core::state::State;
use muster_proto::{
    usage,
    v1::{
        self,
        node_usage_client::NodeUsageClient,
        overview_server::{Overview, OverviewServer},
        stack_change::{Kind, Operation},
        task_overview::Phase,
    },
};
use muster_raft::{
    names::NodeNames,
    platform::{
        Peer,
        connect::{self, Connect, SHORT_PING_MAX},
    },
};
use muster_types::{
    file::FileKind,
    id::NodeId,
    problem::Problem,
    service::{Mode, Service},
    stack::{Release, RevisionStatus, owner},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    waiting::WaitingOn,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult, Streamed,
        exposed_secrets::ExposedSecrets,
        forward::PassedOn,
        handling::listing::{self, Down},
        stacks::show,
    },
    handle::Handle,
};

/// Minimum time between two overviews.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Each overview reads all tasks, and renders all tabs again. So a large cluster gets them at up to twice the interval.
const INTERVAL_PER_TASK: Duration = Duration::from_micros(100);
/// Maximum age of an overview. Some problems arise from time alone.
const INTERVAL_MAX: Duration = Duration::from_secs(3);
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes that one request queries at once.
const QUERIES_MAX: usize = 32;

#[derive(Debug)]
pub struct OverviewService {
    handle: Handle,
    connect: Arc<dyn Connect>,
}

impl PassedOn for OverviewServer<OverviewService> {
    const REQUEST_BYTES_MAX: usize = 128 << 10;
}

impl Handle {
    #[must_use]
    pub fn overview(&self, connect: Arc<dyn Connect>) -> OverviewServer<OverviewService> {
        let connect = self.platform.slowdown.adapt(connect);
        OverviewServer::new(OverviewService {
            handle: self.clone(),
            connect,
        })
    }

    /// Returns an overview of the state at `since` or later.
    async fn overview_since(&self, since: Instant) -> Result<Arc<v1::ClusterOverview>, Status> {
        let mut latest = self.access.overview.lock().await;
        match &*latest {
            Some((at, overview)) if *at >= since => return Ok(Arc::clone(overview)),
            Some((at, overview)) => sleep_until(*at + interval_after(overview)).await,
            None => {}
        }
        let at = Instant::now();
        let state = self.state().await?;
        let problems = self.problems(&state).await?;
        Ok(Arc::clone(
            &latest
                .insert((at, Arc::new(overview(self, &state, &problems))))
                .1,
        ))
    }
}

fn interval_after(overview: &v1::ClusterOverview) -> Duration {
    let tasks: usize = overview
        .services
        .iter()
        .map(|service| service.tasks.len())
        .sum();
    (INTERVAL_PER_TASK * u32::try_from(tasks).unwrap_or(u32::MAX))
        .clamp(INTERVAL_MIN, 2 * INTERVAL_MIN)
}

fn overview(handle: &Handle, state: &State, problems: &[Problem]) -> v1::ClusterOverview {
    let names = NodeNames::new(state);
    let managers = handle.managers();
    let down = handle.leases.down_now();
    let mut nodes: Vec<_> = state.nodes().map(|node| (names.of(node), node)).collect();
    nodes.sort_by(|one, other| one.0.cmp(&other.0));
    let positions = nodes.iter().map(|(_, node)| node.id).zip(0..).collect();
    let nodes = nodes.into_iter().map(|(name, row)| {
        let mut node = listing::node(handle, &managers, row);
        // It would make every overview differ from the last.
        node.last_seen.take_if(|_| !down.contains(&row.id));
        v1::NodeOverview {
            name,
            node: Some(node),
        }
    });
    let stacks = state.stacks().map(|stack| v1::Stack {
        home: None,
        name: stack.name.clone(),
        revisions: stack
            .revisions
            .iter()
            .map(|one| v1::StackRevision {
                changed: Vec::new(),
                ..show::revision(one)
            })
            .collect(),
    });
    let mut services: Vec<_> = state
        .services()
        .map(|service| of_service(state, &down, &positions, service))
        .collect();
    services.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    v1::ClusterOverview {
        applied_index: state.applied().index,
        nodes: nodes.collect(),
        services,
        problems: problems.iter().map(Into::into).collect(),
        stacks: stacks.collect(),
        exposed_credentials: ExposedSecrets::new(&Arc::new(handle.clone()))
            .exposed_credentials(state),
    }
}

fn of_service(
    state: &State,
    down: &Down,
    positions: &BTreeMap<NodeId, u32>,
    service: &Service,
) -> v1::ServiceOverview {
    // A periodic service also waits between its tasks.
    let follows_success = |task: &Task| {
        let former = state
            .tasks_of_slot(service.id, task.slot)
            .filter(|one| one.status.state.is_final());
        former
            .max_by_key(|one| one.created_at)
            .is_some_and(|last| last.status.state == TaskState::Complete)
    };
    let waits = |task: &Task| {
        task.template.spec.restart.delay.is_some()
            && service.run.is_none()
            && (task.desired == DesiredState::Ready && task.start_after.is_some()
                || matches!(task.waiting, Some(WaitingOn::RestartDelay { .. })))
            && task.desired <= DesiredState::Running
            && follows_success(task)
    };
    let count = |has: &dyn Fn(&Task) -> bool| {
        state
            .tasks_of_service(service.id)
            .map(|task| u32::from(has(task)))
            .sum::<u32>()
    };
    // No other node takes the task of a global service.
    let is_without_node = |task: &Task| {
        service.spec.mode == Mode::Global && task.is_active() && listing::is_lost(task, down)
    };
    let waiting = count(&waits);
    let unwanted = count(&|task| waits(task) || is_without_node(task));
    let limits = &service.template.spec.resources.limits;
    let phase = |task: &Task| match (task.is_active(), task.status.is_ready()) {
        _ if listing::is_lost(task, down) => Phase::Lost,
        (false, _) => Phase::Stopping,
        (true, true) if task.template_version == service.template_version => Phase::Running,
        (true, true) => Phase::Outdated,
        (true, false) if task.start_after.is_some() && !follows_success(task) => Phase::Restarting,
        (true, false) => Phase::Starting,
    };
    let tasks = state
        .tasks_of_service(service.id)
        .filter(|task| !task.status.state.is_final() && !waits(task))
        .map(|task| v1::TaskOverview {
            node: task.node_id.and_then(|node| positions.get(&node).copied()),
            slot: match task.slot {
                Slot::Number(number) => number,
                Slot::Node(_) => 0,
            },
            phase: phase(task).into(),
        });
    let completed = service
        .run
        .as_ref()
        .map(|run| u32::try_from(run.completed.len()).unwrap_or(u32::MAX));
    v1::ServiceOverview {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        stack: owner(&service.spec.labels).map(str::to_owned),
        image: service.spec.task.container.image.clone(),
        running: completed.unwrap_or_else(|| listing::running(state, down, service)),
        desired: match service.spec.mode {
            _ if service.is_dormant() => completed.unwrap_or(0),
            Mode::ReplicatedJob { completions, .. } => completions,
            Mode::Replicated { .. } | Mode::Global | Mode::GlobalJob => {
                listing::desired(state, down, service).saturating_sub(unwanted)
                    + completed.unwrap_or(0)
            }
        },
        is_job: completed.is_some(),
        is_updating: service
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state.is_moving()),
        deployed_at: service
            .rollout
            .as_ref()
            .map_or(service.created_at, |rollout| rollout.started_at)
            .millis(),
        tasks: tasks.collect(),
        waiting,
        has_schedule: service.schedule().is_some(),
        ports: service.ports.iter().map(Into::into).collect(),
        nano_cpus_limit: limits.nano_cpus,
        memory_bytes_limit: state.cluster().map_or(limits.memory_bytes, |cluster| {
            muster_core::assign::limits_in_service(
                state,
                &cluster.spec,
                service.id,
                &service.spec.task,
            )
            .memory_bytes
        }),
    }
}

fn changes(before: &Release, after: &Release) -> Vec<v1::StackChange> {
    fn change<T: PartialEq>(
        kind: Kind,
        name: &str,
        both: [Option<T>; 2],
        updated: Operation,
    ) -> Option<v1::StackChange> {
        let operation = match both {
            [before, after] if before == after => return None,
            [None, _] => Operation::Create,
            [_, None] => Operation::Remove,
            [Some(_), Some(_)] => updated,
        };
        Some(v1::StackChange {
            kind: kind.into(),
            name: name.to_owned(),
            operation: operation.into(),
            ..v1::StackChange::default()
        })
    }
    let both = [before, after];
    let mut changes = Vec::new();
    for name in both
        .iter()
        .flat_map(|release| release.services.keys())
        .collect::<BTreeSet<_>>()
    {
        let specs = both.map(|release| release.services.get(name).map(|service| &service.spec));
        changes.extend(
            change(Kind::Service, name, specs, Operation::Update).map(|change| v1::StackChange {
                before: specs[0].map(Into::into),
                after: specs[1].map(Into::into),
                ..change
            }),
        );
    }
    for (kind, name) in both
        .iter()
        .flat_map(|release| &release.files)
        .map(|file| file.key())
        .collect::<BTreeSet<_>>()
    {
        let pins = both.map(|release| release.file(kind, name).map(|file| file.pin));
        changes.extend(change(
            if kind == FileKind::Secret {
                Kind::Secret
            } else {
                Kind::Config
            },
            name,
            pins,
            Operation::NewContent,
        ));
    }
    for name in both
        .iter()
        .flat_map(|release| release.networks.keys())
        .collect::<BTreeSet<_>>()
    {
        changes.extend(change(
            Kind::Network,
            name,
            both.map(|release| release.networks.get(name)),
            Operation::Update,
        ));
    }
    changes
}

#[tonic::async_trait]
impl Overview for OverviewService {
    type WatchOverviewStream = Streamed<v1::ClusterOverview>;

    async fn watch_overview(
        &self,
        _: Request<v1::WatchOverviewRequest>,
    ) -> RpcResult<Self::WatchOverviewStream> {
        let handle = self.handle.clone();
        let place = handle.streams.admit()?;
        let mut changes = handle.replica.changes();
        let down = handle.leases.down();
        // A recent overview comes at once, and the present one follows it.
        changes.mark_changed();
        let first = handle
            .overview_since(Instant::now() - 2 * INTERVAL_MIN)
            .await?;
        let rest = stream::try_unfold(
            (handle, place, changes, down, Arc::clone(&first)),
            |(handle, place, mut changes, mut down, sent)| async move {
                loop {
                    let waiting_since = Instant::now();
                    let since = tokio::select! {
                        Ok(()) = changes.changed() => Instant::now(),
                        Ok(()) = down.changed() => Instant::now(),
                        () = sleep(INTERVAL_MAX) => waiting_since,
                    };
                    let next = handle.overview_since(since).await?;
                    if next != sent {
                        return Ok(Some((
                            (*next).clone(),
                            (handle, place, changes, down, next),
                        )));
                    }
                }
            },
        );
        Ok(Response::new(Box::pin(self.handle.streams.until_stopped(
            stream::iter([Ok((*first).clone())]).chain(rest),
        ))))
    }

    async fn compare_revision(
        &self,
        request: Request<v1::CompareRevisionRequest>,
    ) -> RpcResult<v1::CompareRevisionResponse> {
        let v1::CompareRevisionRequest { stack, revision } = request.into_inner();
        let state = self.handle.state().await?;
        let found = state
            .stack(&stack)
            .and_then(|row| Some((row, row.revision(revision)?)));
        let (row, after) = found.ok_or_else(|| {
            Status::not_found(format!(
                "the stack has no revision {revision}; `muster stack history` lists them"
            ))
        })?;
        let before = row
            .revisions
            .iter()
            .rfind(|one| one.number < revision && one.status == RevisionStatus::Deployed);
        Ok(Response::new(v1::CompareRevisionResponse {
            basis: before.map_or(0, |before| before.number),
            changes: changes(
                before.map_or(&Release::default(), |before| &before.release),
                &after.release,
            ),
        }))
    }

    async fn get_usage(&self, request: Request<v1::UsageRequest>) -> RpcResult<v1::UsageHistory> {
        let request = request.into_inner();
        let down = self.handle.leases.down_now();
        let queries: Vec<_> = self.handle.replica.read(|state| {
            let names = NodeNames::new(state);
            let nodes = state.nodes().filter(|node| {
                request.node_id.is_empty() || request.node_id.parse() == Ok(node.id)
            });
            nodes
                .map(|node| {
                    let peer = Peer {
                        node_id: node.id,
                        address: node.address.clone(),
                    };
                    let name = names.of(node);
                    let is_up = !down.contains(&node.id);
                    let request = request.clone();
                    let mut client = NodeUsageClient::new(connect::channel(
                        &self.connect,
                        &peer,
                        SHORT_PING_MAX,
                    ));
                    async move {
                        let response = if is_up {
                            timeout(USAGE_TIMEOUT, client.get_usage(request))
                                .await
                                .ok()
                                .and_then(Result::ok)
                        } else {
                            None
                        };
                        (peer.node_id, response.map(Response::into_inner).ok_or(name))
                    }
                })
                .collect()
        });
        let mut responses = stream::iter(queries).buffered(QUERIES_MAX);
        let mut sum = v1::UsageHistory::default();
        let now = self.handle.platform.clock.now();
        let span = usage::step_and_span(request.is_day).1;
        while let Some((node, response)) = responses.next().await {
            // A node that has restarted lacks the time before.
            let first = response
                .iter()
                .flat_map(|own| &own.points)
                .next()
                .map_or(u64::MAX, |point| point.at);
            let mut copied = self.handle.node_copies.points(node, &request);
            copied.retain(|point| {
                point.at < first && now.since(Timestamp::from_millis(point.at)) < span
            });
            sum.points = usage::sum(sum.points.into_iter().chain(copied));
            match response {
                Err(name) => sum.unreachable_nodes.push(name),
                Ok(of_node) => {
                    sum.points = usage::sum(sum.points.into_iter().chain(of_node.points));
                    sum.nodes.extend(of_node.nodes);
                    of_node
                        .services
                        .into_iter()
                        .for_each(|(id, point)| sum.services.entry(id).or_default().add(&point));
                }
            }
        }
        Ok(Response::new(sum))
    }
}
