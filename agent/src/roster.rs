//! All tasks of this node. The roster takes in the managers' messages, has them written to disk,
//! and then informs the actors, one for each task.
//!
//! It gets deltas from the session and the order to leave from the agent's handle. It owns the
//! actors: none outlives it, but their containers keep running. [`accepts`] decides which part of a
//! delta is new, and the task's actor decides what the task does.

mod intake;
pub(crate) mod leave;
mod orphans;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{assignment::Assignment, id::TaskId, task_state::DesiredState};
use orphans::Orphans;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{JoinError, JoinSet},
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::{
    executor::{self, Executor, FoundContainer},
    networks::NetworkList,
    routes::{Extent, IngressList, Routes},
    session::delta::Delta,
    store::{Record, kept::PersistedValue},
    task::{
        Context,
        actor::{Actor, ActorOrigin},
        order::TaskOrder,
    },
};
use intake::{CompletedWrite, DeliveryState, Intake};

/// Delay before an engine that did not respond is queried for its containers again.
const CENSUS_RETRY: Duration = Duration::from_millis(500);

/// Time between two searches for orphaned containers, which belong to no task. For example, an
/// engine may create a container long after the daemon that requested it was killed. Such
/// containers take up a name and some disk space, and run no process.
const CENSUS_PERIOD: Duration = Duration::from_secs(60);

/// Request to remove every container of this node. The response is the number of containers.
pub(crate) type Leave = oneshot::Sender<executor::Result<u32>>;

/// Everything that can wake the roster.
enum RosterEvent {
    Shutdown,
    Delta(Box<Delta>),
    Written(CompletedWrite),
    Leave(Leave),
    CensusTaken,
    ActorExited(Result<TaskId, JoinError>),
    OrphanRemoved(Result<(), JoinError>),
}

#[derive(Debug)]
pub(crate) struct Roster {
    context: Arc<Context>,
    orders: BTreeMap<TaskId, watch::Sender<TaskOrder>>,
    intake: Intake,
    /// The tasks that the managers counted as running when the session began.
    counted_as_running: BTreeSet<TaskId>,
    actors: JoinSet<TaskId>,
    routes: Routes,
    /// The ingress list that a restarted agent begins with.
    kept_routes: PersistedValue<IngressList>,
    kept_networks: PersistedValue<NetworkList>,
    orphans: Orphans,
    store_problem: watch::Sender<Option<String>>,
    deltas: mpsc::Receiver<Delta>,
    leaves: mpsc::Receiver<Leave>,
}

/// A part of the agent panicked, which is a bug. The daemon exits, and adopts the running containers
/// when it is started again.
#[derive(Debug, thiserror::Error)]
#[error(
    "a task's actor stopped unexpectedly; its container keeps running, and a restarted daemon adopts it"
)]
pub(crate) struct RosterPanic(#[source] JoinError);

/// Returns whether `new` says anything beyond `known`. Within a fence, the desired state only moves
/// forward. The template may change within a fence too, in settings that the container does not depend
/// on. So may the conditions for its start.
///
/// Deltas arrive in order, and each session begins with the leader's current state. A lower fence therefore
/// comes from a state that has gone back, and the managers accept reports only with that fence.
fn accepts(known: &Assignment, new: &Assignment) -> bool {
    let conditions = |of: &Assignment| {
        let flags = [of.awaits_volumes, of.awaits_writers, of.is_confined];
        (flags, of.data_owner.clone())
    };
    // A volume may get pinned while its task runs. The rounds and the fence of a standby find the task by its claim.
    let has_new_claim = new
        .volumes
        .iter()
        .any(|claim| known.volumes.iter().all(|held| held.name != claim.name));
    // A new leader knows no awaited ports until the nodes have reported, so their absence is no news.
    let has_new_ports = !new.awaited_ports.is_empty() && new.awaited_ports != known.awaited_ports;
    let is_newer = || {
        new.desired > known.desired
            || new.desired == known.desired
                && (new.template != known.template
                    || conditions(new) != conditions(known)
                    || has_new_claim
                    || has_new_ports)
    };
    new.fence != known.fence || is_newer()
}

impl Roster {
    pub(crate) fn new(
        context: Arc<Context>,
        records: Vec<Record>,
        kept_routes: PersistedValue<IngressList>,
        kept_networks: PersistedValue<NetworkList>,
        store_problem: watch::Sender<Option<String>>,
        deltas: mpsc::Receiver<Delta>,
        leaves: mpsc::Receiver<Leave>,
    ) -> Self {
        let mut roster = Self {
            context,
            orders: BTreeMap::new(),
            intake: Intake::default(),
            counted_as_running: BTreeSet::new(),
            actors: JoinSet::new(),
            routes: Routes::default(),
            kept_routes,
            kept_networks,
            orphans: Orphans::default(),
            store_problem,
            deltas,
            leaves,
        };
        for Record {
            assignment,
            status,
            image_health,
        } in records
        {
            let has_finished = status
                .as_ref()
                .is_some_and(|status| status.state.is_final());
            if !has_finished {
                roster.context.networks.attach(&assignment);
                roster.context.files.attach(&assignment);
            }
            roster.begin(
                TaskOrder {
                    assignment,
                    ordered_after: None,
                    forget: false,
                },
                ActorOrigin::Resumed {
                    status,
                    image_health,
                },
            );
        }
        roster.context.files.clean_up();
        roster
    }

    pub(crate) async fn run(mut self, shutdown: CancellationToken) -> Result<(), RosterPanic> {
        let mut census = self.context.census.clone();
        loop {
            let event = tokio::select! {
                biased;
                () = shutdown.cancelled() => RosterEvent::Shutdown,
                Some(leave) = self.leaves.recv() => RosterEvent::Leave(leave),
                Some(finished) = self.actors.join_next() => RosterEvent::ActorExited(finished),
                Some(removed) = self.orphans.removed() => RosterEvent::OrphanRemoved(removed),
                Ok(()) = census.changed() => RosterEvent::CensusTaken,
                written = self.intake.written(&self.context.store) => RosterEvent::Written(written),
                Some(delta) = self.deltas.recv() => RosterEvent::Delta(Box::new(delta)),
            };
            match event {
                RosterEvent::Shutdown => break,
                RosterEvent::Delta(delta) => self.take_in(*delta).await,
                RosterEvent::Written(written) => self.written(written),
                RosterEvent::Leave(leave) => return self.leave(leave, &shutdown).await,
                RosterEvent::CensusTaken => self.remove_orphans(),
                RosterEvent::ActorExited(Ok(task)) => self.forget(task).await,
                RosterEvent::ActorExited(Err(broken)) | RosterEvent::OrphanRemoved(Err(broken)) => {
                    return Err(RosterPanic(broken));
                }
                RosterEvent::OrphanRemoved(Ok(())) => {}
            }
        }
        self.actors.shutdown().await;
        self.orphans.shutdown().await;
        Ok(())
    }

    fn begin(&mut self, order: TaskOrder, beginning: ActorOrigin) {
        let task = order.assignment.task_id;
        if !matches!(&beginning, ActorOrigin::Resumed { status: Some(status), .. } if status.state.is_final())
        {
            let sources = self.context.api_sockets.bind_sources(&order.assignment);
            self.context.ingress.set_mounts(task, sources);
        }
        let (sender, receiver) = watch::channel(order);
        self.orders.insert(task, sender);
        self.actors
            .spawn(Actor::new(self.context.clone(), receiver, beginning).run());
    }

    /// Begins only tasks that a restarted agent would know. Orders to stop do not wait for the
    /// disk, because the managers repeat them after a restart.
    async fn take_in(&mut self, delta: Delta) {
        let Delta {
            extent,
            assign,
            forget,
            running,
            ingress,
            ingress_gone,
            networks,
            received_after,
        } = delta;
        if extent == Extent::Complete {
            self.counted_as_running = running;
        }
        if let Some(list) = self.context.networks.apply(extent, networks) {
            self.kept_networks.set(list);
        }
        if let Some(services) = self.routes.apply(extent, ingress, &ingress_gone) {
            self.kept_routes.set(IngressList::new(&services));
            self.context.ingress.set(services);
        }
        let named: BTreeSet<TaskId> = assign.iter().map(|assignment| assignment.task_id).collect();
        let news: Vec<Arc<Assignment>> = assign
            .into_iter()
            .filter(|new| self.is_news(new))
            .map(|new| Arc::new(self.with_fenced_claims(new)))
            .collect();
        for assignment in news {
            let acted = if assignment.desired >= DesiredState::Shutdown {
                self.order(assignment.clone(), received_after);
                DeliveryState::Already
            } else {
                DeliveryState::NotYet {
                    ordered_after: received_after,
                }
            };
            self.intake.put(assignment, acted);
        }
        let unnamed = match extent {
            Extent::Complete => self.unnamed(&named),
            Extent::Difference => Vec::new(),
        };
        for task in forget.into_iter().chain(unnamed) {
            self.order_to_forget(task).await;
        }
        if extent == Extent::Complete {
            self.orphans.may_be_removed();
            self.remove_orphans();
        }
    }

    fn unnamed(&self, named: &BTreeSet<TaskId>) -> Vec<TaskId> {
        let known = self.orders.keys().copied().chain(self.intake.tasks());
        known.filter(|task| !named.contains(task)).collect()
    }

    /// The managers withdraw a task's claims when its volumes are promoted on another node. The fence needs them until
    /// the task has finished, also after a restart of the daemon.
    fn with_fenced_claims(&self, mut new: Assignment) -> Assignment {
        let fence = &self.context.fence;
        if let Some(waiting) = self.intake.get(new.task_id) {
            fence.keep_claims(waiting, &mut new);
        }
        if let Some(known) = self.orders.get(&new.task_id) {
            let known = known.borrow().assignment.clone();
            fence.keep_claims(&known, &mut new);
        }
        new
    }

    fn is_news(&self, new: &Assignment) -> bool {
        if let Some(waiting) = self.intake.get(new.task_id) {
            return accepts(waiting, new);
        }
        self.orders.get(&new.task_id).is_none_or(|known| {
            let known = known.borrow();
            known.forget || accepts(&known.assignment, new)
        })
    }

    fn written(&mut self, written: CompletedWrite) {
        match &written.result {
            Ok(()) => {
                self.store_problem
                    .send_if_modified(|problem| problem.take().is_some());
                for (assignment, ordered_after) in self.intake.settle(written.into_batch()) {
                    self.order(assignment, ordered_after);
                }
            }
            // The assignments that could not be written may no longer be wanted.
            Err(_unwanted) if self.intake.is_empty() => {}
            Err(error) => {
                self.store_problem.send_replace(Some(error.to_string()));
            }
        }
    }

    fn order(&mut self, assignment: Arc<Assignment>, ordered_after: Option<u64>) {
        let order = TaskOrder {
            assignment,
            ordered_after,
            forget: false,
        };
        match self.orders.get(&order.assignment.task_id) {
            Some(known) => {
                known.send_replace(order);
            }
            None => {
                let beginning = self.beginning_of(order.assignment.task_id);
                self.begin(order, beginning);
            }
        }
    }

    /// A task whose record was lost may have a container. The actor must search for it before it
    /// decides anything.
    fn beginning_of(&self, task: TaskId) -> ActorOrigin {
        if self.counted_as_running.contains(&task) {
            return ActorOrigin::RunningWithoutRecord;
        }
        let census = self.context.census.borrow();
        match census.as_deref() {
            Some(found) if found.iter().all(|found| found.task_id != task) => ActorOrigin::New,
            Some(_) | None => ActorOrigin::Resumed {
                status: None,
                image_health: None,
            },
        }
    }

    async fn order_to_forget(&mut self, task: TaskId) {
        let waited = self.intake.forget(task);
        if waited && self.intake.is_empty() {
            // The next write shows whether the problem still exists.
            self.store_problem
                .send_if_modified(|problem| problem.take().is_some());
        }
        match self.orders.get(&task) {
            Some(known) => {
                known.send_if_modified(|order| !std::mem::replace(&mut order.forget, true));
            }
            // No actor knows the task, but its file may just be written.
            None if waited => self.context.store.forget(task).await,
            None => {}
        }
    }

    async fn forget(&mut self, task: TaskId) {
        let Some(order) = self
            .orders
            .remove(&task)
            .map(|order| order.borrow().clone())
        else {
            return;
        };
        if !order.forget {
            // The task was assigned anew while it was finishing.
            return self.begin(order, ActorOrigin::New);
        }
        info!(%task, "task forgotten");
        self.context.store.forget(task).await;
        self.context.outbox.forget(task);
    }

    fn remove_orphans(&mut self) {
        if let Some(found) = self.context.census.borrow().clone() {
            let orders = &self.orders;
            let intake = &self.intake;
            let known = |found: &FoundContainer| {
                orders
                    .get(&found.task_id)
                    .is_some_and(|order| order.borrow().assignment.fence == found.fence)
                    || intake
                        .get(found.task_id)
                        .is_some_and(|waiting| waiting.fence == found.fence)
            };
            self.orphans.remove(&self.context.executor, &found, known);
        }
    }
}

/// Queries the executor for its containers, however long the engine takes to respond, and repeats this
/// from time to time.
pub(crate) async fn take_census(
    executor: Arc<dyn Executor>,
    census: watch::Sender<Option<Arc<Vec<FoundContainer>>>>,
    shutdown: CancellationToken,
) {
    let mut is_logged = false;
    loop {
        let listed = tokio::select! {
            () = shutdown.cancelled() => return,
            listed = executor.list() => listed,
        };
        let delay = match listed {
            Ok(found) => {
                census.send_replace(Some(Arc::new(found)));
                is_logged = false;
                CENSUS_PERIOD
            }
            Err(error) if !is_logged => {
                error!(%error, "cannot list this node's containers; trying again");
                is_logged = true;
                CENSUS_RETRY
            }
            Err(_same) => CENSUS_RETRY,
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = sleep(delay) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::id::{ClusterId, NodeId};

    use super::*;
    use crate::{
        executor::{Identity, sim::Sim},
        task::fixture,
    };

    #[test]
    fn a_task_learns_that_it_need_not_wait_for_its_volumes_any_more() {
        let known = Assignment {
            awaits_volumes: true,
            ..Assignment::clone(&fixture::assignment(1))
        };
        let confirmed = Assignment {
            awaits_volumes: false,
            ..known.clone()
        };
        let shared = Assignment {
            awaits_writers: true,
            ..known.clone()
        };
        let accepted = [&known, &confirmed, &shared].map(|new| accepts(&known, new));
        assert_eq!(accepted, [false, true, true]);
    }

    #[test]
    fn a_state_that_went_back_may_assign_a_lower_fence_but_revives_no_task() {
        let running = fixture::assignment(1);
        let stopped = Assignment {
            desired: DesiredState::Shutdown,
            ..Assignment::clone(&running)
        };
        assert!(!accepts(&stopped, &running));
        let reassigned = Assignment {
            fence: muster_types::version::Fence(running.fence.0 - 1),
            ..Assignment::clone(&running)
        };
        assert!(accepts(&running, &reassigned));
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_that_appears_late_is_seen_too() {
        let identity = Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(1),
        };
        let sim = Arc::new(Sim::new(identity));
        let (census, mut seen) = watch::channel(None);
        let shutdown = CancellationToken::new();
        let taking = tokio::spawn(take_census(sim.clone(), census, shutdown.clone()));
        let first = seen.wait_for(Option::is_some).await.unwrap().clone();
        assert_eq!(first.as_deref(), Some(&Vec::new()));

        sim.prepare(&fixture::assignment(1), &|_| {}).await.unwrap();
        let is_there = |found: &Option<Arc<Vec<FoundContainer>>>| {
            found.as_ref().is_some_and(|found| !found.is_empty())
        };
        tokio::time::timeout(CENSUS_PERIOD * 2, seen.wait_for(is_there))
            .await
            .expect("seen in time")
            .unwrap();
        shutdown.cancel();
        taking.await.unwrap();
    }
}
