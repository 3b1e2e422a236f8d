//! Streams that follow services, nodes and moves: first as they are, and then after every change.

use std::{sync::Arc, time::Duration};

use futures_util::stream;
use muster_core::{
    apply::TouchedObjects,
    cluster::drain::DrainJudge,
    plan::rebalance::MOVES_MAX,
    services::progress::{MovesJudge, ServiceJudge, ServiceView},
    state::State,
};
use muster_proto::v1;
use muster_raft::{changes::debounce::Debouncer, replica::Replica};
use muster_types::{
    id::{NodeId, ServiceId},
    node::{Node, NodeState, Role},
    progress::{ProgressState, ServiceChange, ServiceOutcome, ServiceProgress, TaskMove},
    task::Task,
};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, Interval, MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    api::{
        Streamed,
        handling::{
            closed_ports,
            listing::{self, Down},
            lookup,
        },
    },
    dispatcher::sessions::ClosedPorts,
    handle::Handle,
    leases::Leases,
    status,
    streams::stopping,
};

/// Minimum interval between responses. The reader is a person, or a script that waits for completion.
const INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two checks without changes, because some judgements depend on time.
const TICK: Duration = Duration::from_millis(500);

/// Reason for a check of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckCause {
    News,
    Time,
}

/// The result of a check. `None` means that there is nothing new to say.
type WatchCheck<A> = Box<dyn FnMut(&State, &ClosedPorts, &Down, CheckCause) -> Option<A> + Send>;

pub(super) struct Watch<A> {
    replica: Replica,
    news: Debouncer,
    down: watch::Receiver<Arc<Down>>,
    closed_ports: watch::Receiver<ClosedPorts>,
    ticks: Interval,
    stop: CancellationToken,
    check: WatchCheck<A>,
    is_last: fn(&A) -> bool,
    /// Returns the time after a check with this result in which news cause no other check.
    delay_after: fn(&A) -> Duration,
    sent: Option<A>,
    finished: bool,
    _place: OwnedSemaphorePermit,
}

impl<A: Clone + PartialEq + Send + 'static> Watch<A> {
    /// Advances as the caller reads: a slow caller gets fewer and newer responses.
    pub(super) fn stream(
        handle: &Handle,
        place: OwnedSemaphorePermit,
        concerns: impl Fn(&TouchedObjects) -> bool + Send + Sync + 'static,
        is_last: fn(&A) -> bool,
        delay_after: fn(&A) -> Duration,
        check: WatchCheck<A>,
    ) -> Streamed<A> {
        let replica = handle.replica.clone();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let watch = Self {
            news: Debouncer::new(replica.watch_for(concerns), INTERVAL),
            replica,
            down: handle.leases.down(),
            closed_ports: handle.sessions.closed_ports(),
            ticks,
            stop: handle.streams.stop().clone(),
            check,
            is_last,
            delay_after,
            sent: None,
            finished: false,
            _place: place,
        };
        Box::pin(stream::unfold(watch, |mut watch| async move {
            watch.next().await.map(|response| (response, watch))
        }))
    }

    async fn next(&mut self) -> Option<Result<A, Status>> {
        while !self.finished {
            let cause = tokio::select! {
                () = self.stop.cancelled() => {
                    self.finished = true;
                    return Some(Err(stopping()));
                }
                Ok(()) = self.closed_ports.changed() => {
                    self.news.wake();
                    continue;
                }
                () = self.news.changed() => CheckCause::News,
                // The state does not change when a task's node goes down or comes back.
                Ok(()) = self.down.changed() => CheckCause::News,
                _ = self.ticks.tick(), if self.sent.is_some() => CheckCause::Time,
            };
            let closed = self.closed_ports.borrow().clone();
            let down = self.down.borrow().clone();
            let check = &mut self.check;
            let Some(now) = self
                .replica
                .read(|state| check(state, &closed, &down, cause))
            else {
                continue;
            };
            // A manager that has lost its leadership knows no node as down any more.
            if self.replica.leading().is_none() {
                self.finished = true;
                return Some(Err(stopping()));
            }
            self.finished = (self.is_last)(&now);
            self.news.hold_for((self.delay_after)(&now));
            if self.sent.as_ref() != Some(&now) {
                self.sent = Some(now.clone());
                return Some(Ok(now));
            }
        }
        None
    }
}

/// Serves the streams that follow services, nodes and moves.
#[derive(Debug)]
pub(super) struct WatchApi {
    handle: Arc<Handle>,
}

impl WatchApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn follow_service(
        &self,
        request: v1::WatchServiceRequest,
    ) -> Result<Streamed<v1::WatchServiceResponse>, Status> {
        let change = request.change.map(ServiceChange::try_from).transpose();
        let change = change.map_err(|error| status::malformed(&error))?;
        self.handle.up_to_date().await?;
        let id = self
            .handle
            .replica
            .read(|state| lookup::service_or_remains(state, &request.service))?;
        let place = self.handle.streams.admit()?;
        Ok(service(&self.handle, id, change, place))
    }

    pub(super) async fn follow_node(
        &self,
        request: v1::WatchNodeRequest,
    ) -> Result<Streamed<v1::WatchNodeResponse>, Status> {
        let goal = match request.goal() {
            v1::NodeGoal::Drained => NodeGoal::Drained,
            v1::NodeGoal::Manager => NodeGoal::Role(Role::Manager),
            v1::NodeGoal::Worker => NodeGoal::Role(Role::Worker),
            v1::NodeGoal::Unspecified => {
                return Err(Status::invalid_argument(
                    "the request names no goal that this version knows; request drained, manager or worker",
                ));
            }
        };
        self.handle.up_to_date().await?;
        let id = self
            .handle
            .replica
            .read(|state| lookup::node_id(state, &request.node))?;
        let place = self.handle.streams.admit()?;
        Ok(node(&self.handle, id, goal, place))
    }

    pub(super) async fn follow_moves(
        &self,
        request: v1::WatchMovesRequest,
    ) -> Result<Streamed<v1::WatchMovesResponse>, Status> {
        let all = request.moves.into_iter().map(TaskMove::try_from);
        let all: Vec<TaskMove> = all
            .collect::<Result<_, _>>()
            .map_err(|error| status::malformed(&error))?;
        if all.len() > MOVES_MAX {
            return Err(Status::invalid_argument(format!(
                "{} moves cannot be followed at once; name at most {MOVES_MAX}",
                all.len()
            )));
        }
        self.handle.up_to_date().await?;
        let place = self.handle.streams.admit()?;
        Ok(moves(&self.handle, all, place))
    }
}

/// Streams a service and its tasks, and the progress of a change if one is named. The stream closes
/// after a response that has neither service nor tasks.
fn service(
    handle: &Handle,
    id: ServiceId,
    change: Option<ServiceChange>,
    place: OwnedSemaphorePermit,
) -> Streamed<v1::WatchServiceResponse> {
    let began = Instant::now();
    let mut judge = change.map(ServiceJudge::new);
    let leases = handle.leases.clone();
    let mut reported = None;
    Watch::stream(
        handle,
        place,
        move |touched| touched.services.contains(&id),
        |response: &v1::WatchServiceResponse| {
            response.service.is_none() && response.tasks.is_empty()
        },
        |_| Duration::ZERO,
        Box::new(move |state, closed, down, cause| {
            let progress = judge
                .as_mut()
                .map(|judge| progress(judge, state, closed, down, id, began.elapsed()));
            let progress = progress.map(|progress| confirmed(progress, state, &leases, id));
            if cause == CheckCause::Time && progress == reported {
                return None;
            }
            reported.clone_from(&progress);
            Some(v1::WatchServiceResponse {
                progress: progress.as_ref().map(Into::into),
                ..check(state, closed, down, id)
            })
        }),
    )
}

fn progress(
    judge: &mut ServiceJudge,
    state: &State,
    closed: &ClosedPorts,
    down: &Down,
    id: ServiceId,
    elapsed: Duration,
) -> ServiceProgress {
    let Some(service) = state.service(id) else {
        return ServiceProgress {
            outcome: Some(ServiceOutcome::Removed),
            ..ServiceProgress::default()
        };
    };
    let view = ServiceView {
        service,
        tasks: state.tasks_of_service(id).collect(),
        down,
        has_closed_ports: !closed_ports::of_service(state, closed, service).is_empty(),
    };
    judge.progress(&view, elapsed)
}

/// Withholds a success while some task is on a node that this leader has not seen yet. The
/// node may have been lost together with the last leader.
fn confirmed(
    progress: ServiceProgress,
    state: &State,
    leases: &Leases,
    id: ServiceId,
) -> ServiceProgress {
    let is_unseen = |task: &Task| {
        let state = task.node_id.map(|node| leases.state(node));
        task.is_active() && state == Some(NodeState::Unknown)
    };
    let is_open = progress.outcome.is_some_and(ServiceOutcome::is_success)
        && state.tasks_of_service(id).any(is_unseen);
    ServiceProgress {
        outcome: progress.outcome.filter(|_| !is_open),
        ..progress
    }
}

fn check(
    state: &State,
    closed: &ClosedPorts,
    down: &Down,
    id: ServiceId,
) -> v1::WatchServiceResponse {
    let service = state.service(id);
    v1::WatchServiceResponse {
        service: service.map(Into::into),
        tasks: state
            .tasks_of_service(id)
            .map(|task| listing::task(state, task, down))
            .collect(),
        closed_ports: service
            .map(|service| closed_ports::of_service(state, closed, service))
            .unwrap_or_default(),
        progress: None,
    }
}

/// The state that a node is to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeGoal {
    Drained,
    Role(Role),
}

/// Streams the progress of a node towards its goal. The stream closes if the node is removed.
fn node(
    handle: &Handle,
    id: NodeId,
    goal: NodeGoal,
    place: OwnedSemaphorePermit,
) -> Streamed<v1::WatchNodeResponse> {
    let own = handle.clone();
    let began = Instant::now();
    let mut drain = DrainJudge::new(id);
    Watch::stream(
        handle,
        place,
        // A task that leaves the node and its replacement belong to any service.
        |_| true,
        |response: &v1::WatchNodeResponse| response.node.is_none(),
        |_| Duration::ZERO,
        Box::new(move |state, _, down, _| {
            let Some(node) = state.node(id) else {
                return Some(v1::WatchNodeResponse::default());
            };
            let shown = listing::node(&own, &own.managers(), node);
            let (progress, tasks) = match goal {
                NodeGoal::Drained => drain.progress(state, down, began.elapsed()),
                NodeGoal::Role(role) => (role_progress(node, &shown, role), Vec::new()),
            };
            Some(v1::WatchNodeResponse {
                state: v1::ProgressState::from(progress).into(),
                node: Some(shown),
                tasks: tasks.iter().map(Into::into).collect(),
            })
        }),
    )
}

/// Compares the node's vote with the role. The role in the state shows only what is intended.
fn role_progress(node: &Node, shown: &v1::Node, role: Role) -> ProgressState {
    let has_role = match (role, &shown.manager) {
        (Role::Manager, Some(manager)) => manager.voter,
        (Role::Manager, None) | (Role::Worker, Some(_)) => false,
        (Role::Worker, None) => true,
    };
    if node.spec.role != role {
        ProgressState::Stuck
    } else if has_role {
        ProgressState::Converged
    } else {
        ProgressState::Underway
    }
}

/// Streams the progress of moves.
fn moves(
    handle: &Handle,
    moves: Vec<TaskMove>,
    place: OwnedSemaphorePermit,
) -> Streamed<v1::WatchMovesResponse> {
    let services: Vec<ServiceId> = moves.iter().map(|one| one.service).collect();
    let mut judge = MovesJudge::new(moves);
    Watch::stream(
        handle,
        place,
        move |touched| services.iter().any(|id| touched.services.contains(id)),
        |_| false,
        |_| Duration::ZERO,
        Box::new(move |state, _, down, _| {
            let (progress, tasks) = judge.progress(state, down);
            Some(v1::WatchMovesResponse {
                state: v1::ProgressState::from(progress).into(),
                tasks: tasks.iter().map(Into::into).collect(),
            })
        }),
    )
}
