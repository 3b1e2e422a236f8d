//! Promises that the planner keeps across a whole history. They are tracked beside a [`World`] and
//! checked after every plan.
//!
//! Each promise lists the bugs that were planted to verify it, and the number of random histories
//! until one was caught. [`crate::properties`] generates the histories: `op` those of any kind,
//! `begun_op` those around migrations and rollouts, `crowded_op` those on crowded nodes, and
//! `cut_op` those with broken networks.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::state::State;
use muster_types::{
    id::{ServiceId, TaskId},
    isolation::OnIsolation,
    node::Availability,
    resources::Resources,
    restart::RestartCondition,
    rollout::{RolloutConfidence, RolloutState, UpdateOrder},
    service::{Mode, Service},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    version::{Fence, TemplateVersion},
};

use crate::world::World;

/// Slots with a serving task, by service.
pub(crate) type Serving = BTreeMap<ServiceId, BTreeSet<Slot>>;

#[derive(Debug, Default)]
pub(crate) struct Promises {
    /// The largest parallelism that each service has had. Replacements that began under it may
    /// still be in progress.
    parallelism: BTreeMap<ServiceId, usize>,
    /// Slots whose serving task was stopped by the planner, and that have had no serving task
    /// since.
    given_up: Serving,
    /// Slots that a rollout skipped because they failed. Their new task may continue beside the one
    /// that it should have replaced.
    failed: Serving,
    /// The newest assignment that was at work in each slot that must not run twice.
    fences: BTreeMap<(ServiceId, Slot), (Fence, TaskId)>,
    /// Tasks on a node that was silent at some time. If the node brings them back, that is not the
    /// planner's fault.
    lost: BTreeSet<TaskId>,
    /// The update order of each task, taken from its service when the task was allowed to run, and
    /// whether the previous task had to leave its node at that time.
    orders: BTreeMap<TaskId, (UpdateOrder, bool)>,
    /// Slots of each job that have succeeded in its latest run.
    completed: BTreeMap<(ServiceId, TemplateVersion), BTreeSet<Slot>>,
}

impl Promises {
    pub(crate) fn note_specs(&mut self, state: &State) {
        for service in state.services() {
            for config in [&service.spec.update, &service.spec.rollback] {
                let places = if config.parallelism == 0 {
                    usize::MAX
                } else {
                    config.parallelism as usize
                };
                let most = self.parallelism.entry(service.id).or_default();
                *most = places.max(*most);
            }
            let failed = service
                .rollout
                .iter()
                .flat_map(|rollout| rollout.failed.iter().copied());
            self.failed.entry(service.id).or_default().extend(failed);
        }
    }

    /// Checks the promises after a plan was carried out. `before` contains the slots that served
    /// before it.
    pub(crate) fn planned(&mut self, world: &World, before: &Serving) {
        let after = serving(world);
        for (id, slots) in before {
            let now = after.get(id);
            let lost: Vec<Slot> = slots
                .iter()
                .filter(|slot| !now.is_some_and(|now| now.contains(slot)))
                .copied()
                .collect();
            lost.iter()
                .for_each(|slot| only_what_must_goes_first(world, *id, *slot));
            self.given_up.entry(*id).or_default().extend(lost);
        }
        self.note_orders(&world.state);
        self.availability_is_kept(world, &after);
        self.finished_tasks_never_run_again(world);
    }

    /// Checks that a success in a run of a job is never forgotten, and that no task is wanted in its
    /// slot.
    ///
    /// Planted bug: a planner that finds successes only in the rows of tasks that should run. The
    /// scenario `job_node_lost` catches it, but 300 `op` histories do not.
    fn finished_tasks_never_run_again(&mut self, world: &World) {
        for service in world.state.services() {
            let Some(run) = service.run.as_deref() else {
                continue;
            };
            let known = self.completed.entry((service.id, run.since)).or_default();
            known.retain(|slot| match slot {
                Slot::Number(_) => true,
                Slot::Node(node) => world.state.node(*node).is_some(),
            });
            assert!(
                known.is_subset(&run.completed),
                "{known:?} of {} was forgotten\n{}",
                service.spec.name,
                world.trace_text()
            );
            known.clone_from(&run.completed);
            let mut active = world.state.tasks_of_service(service.id);
            let again = active.find(|task| task.is_active() && run.completed.contains(&task.slot));
            assert!(
                again.is_none(),
                "{again:?} runs again\n{}",
                world.trace_text()
            );
        }
    }

    fn note_lost(&mut self, world: &World) {
        self.lost.retain(|task| world.state.task(*task).is_some());
        let is_silent = |task: &&Task| task.node_id.is_some_and(|node| world.is_silent(node));
        self.lost
            .extend(world.state.tasks().filter(is_silent).map(|task| task.id));
    }

    fn note_orders(&mut self, state: &State) {
        self.orders.retain(|task, _| state.task(*task).is_some());
        for task in state
            .tasks()
            .filter(|task| task.desired == DesiredState::Running)
        {
            if let Some(service) = state.service(task.service_id) {
                let leaves = || {
                    state
                        .tasks_of_slot(service.id, task.slot)
                        .any(|other| leaves(state, other))
                };
                self.orders
                    .entry(task.id)
                    .or_insert_with(|| (order(service), leaves()));
            }
        }
    }

    pub(crate) fn observe(&mut self, world: &World) {
        self.note_lost(world);
        self.availability_is_kept(world, &serving(world));
        self.no_more_run_than_the_surge_allows(world);
        self.only_what_may_runs_beside_another(world);
        at_most_one_is_one(world);
        self.fences_only_grow(world);
    }

    /// Checks that the planner never leaves more slots of a service without a serving task than the
    /// service's parallelism allows. This includes drained nodes and the whole history.
    ///
    /// Planted bugs: a rollout that treats a slot as unfinished while the slot's new task is on a
    /// drained node (caught after 106 `begun_op` histories), and a migration that counts only while
    /// its successor is sound. The second one is caught by the scenario `drain_fails`, and by
    /// [`Self::no_more_run_than_the_surge_allows`] after 90 `begun_op` and 376 `crowded_op`
    /// histories.
    fn availability_is_kept(&mut self, world: &World, serving: &Serving) {
        for (id, slots) in &mut self.given_up {
            let Some(service) = world.state.service(*id) else {
                slots.clear();
                continue;
            };
            let wanted = |slot: &Slot| {
                world
                    .state
                    .tasks_of_slot(*id, *slot)
                    .any(|task| task.desired <= DesiredState::Running)
            };
            let failed = |slot: &Slot| {
                service
                    .rollout
                    .as_ref()
                    .is_some_and(|rollout| rollout.failed.contains(slot))
            };
            let serves = |slot: &Slot| {
                serving
                    .get(id)
                    .is_some_and(|serving| serving.contains(slot))
            };
            let out_of_reach = |slot: &Slot| match slot {
                Slot::Node(node) => world.is_silent(*node),
                Slot::Number(_) => false,
            };
            // Even without the planner, the slot's task would be gone by now, or might be.
            let lost = &self.lost;
            let exited_by_itself = |slot: &Slot| {
                let ran = world
                    .state
                    .tasks_of_slot(*id, *slot)
                    .filter(|task| task.status.running_at.is_some());
                let last = ran.max_by_key(|task| (task.created_at, task.id));
                last.is_some_and(|task| {
                    lost.contains(&task.id)
                        || task.status.checks.is_unready
                        || matches!(task.status.state, TaskState::Failed | TaskState::Complete)
                })
            };
            let is_excused =
                |slot: &Slot| failed(slot) || out_of_reach(slot) || exited_by_itself(slot);
            slots.retain(|slot| wanted(slot) && !serves(slot) && !is_excused(slot));
            // Within a disruption budget, an update goes past a member that a drain has stopped.
            let budget = service.spec.update.max_unavailable.unwrap_or(0) as usize;
            let allowed = self
                .parallelism
                .get(id)
                .copied()
                .unwrap_or_default()
                .max(budget);
            assert!(
                slots.len() <= allowed,
                "{slots:?} of {} were given up\n{}",
                service.spec.name,
                world.trace_text()
            );
        }
    }

    /// Checks the number of wanted containers at work, ready or not, on nodes that were never
    /// silent. The limit is the number of replicas, plus one for each slot that may be between two
    /// tasks. Failed slots are not counted: a rollout with the failure action `continue` goes past
    /// them, and their new task stays beside the one that serves.
    ///
    /// Planted bugs: a drain that takes no turn, i.e. ignores the limit on slots between two tasks
    /// (caught after 1 `begun_op` and 4 `crowded_op` histories), and a migration without a node
    /// that keeps its turn beside the rollout's. The second one is caught by the scenario
    /// `drain_meets_rollout`, but not by 1,000 `crowded_op` histories.
    fn no_more_run_than_the_surge_allows(&self, world: &World) {
        // Its tasks take no turns.
        let is_shutting_down = |node| world.liveness().shutting_down().contains(&node);
        for service in world.state.services() {
            let Some(replicas) = replicas_max(service) else {
                continue;
            };
            let wanted = |task: &&Task| {
                task.service_id == service.id
                    && task.desired == DesiredState::Running
                    && !self.lost.contains(&task.id)
                    && !task.node_id.is_some_and(is_shutting_down)
            };
            let at_work = world
                .agents
                .at_work()
                .filter_map(|work| world.state.task(work.task))
                .filter(wanted)
                .count();
            let surge = self
                .parallelism
                .get(&service.id)
                .copied()
                .unwrap_or_default();
            let failed = self.failed.get(&service.id).map_or(0, BTreeSet::len);
            let most = replicas.saturating_add(surge).saturating_add(failed);
            assert!(
                at_work <= most,
                "{at_work} of {} run, {replicas} are wanted\n{}",
                service.spec.name,
                world.trace_text()
            );
        }
    }

    /// Checks slots that stop first or cannot run twice. Their newest wanted task must not be at
    /// work beside an older one, even if the older one was marked for shutdown. The exception is an
    /// older task that has to leave its node, because a drain is start-first if the slot can run twice.
    ///
    /// Planted bugs: a drain that never stops first (caught after 15 `begun_op` and 93 `crowded_op`
    /// histories), and a default order that only checks the new version (caught by the first
    /// `begun_op` history, and after 33 `crowded_op` histories).
    ///
    /// Real bugs that this check found: a task that can run twice was started beside an exclusive
    /// one on a drained node (after 695 histories), and beside an exclusive one that was still
    /// stopping (after 32 `begun_op` histories).
    fn only_what_may_runs_beside_another(&self, world: &World) {
        let mut slots: BTreeMap<(ServiceId, Slot), Vec<&Task>> = BTreeMap::new();
        for task in world
            .agents
            .at_work()
            .filter_map(|work| world.state.task(work.task))
        {
            if !self.lost.contains(&task.id) {
                slots
                    .entry((task.service_id, task.slot))
                    .or_default()
                    .push(task);
            }
        }
        for tasks in slots.values_mut().filter(|tasks| tasks.len() > 1) {
            tasks.sort_by_key(|task| (task.created_at, task.id));
            let is_wanted = |task: &&Task| task.desired <= DesiredState::Running;
            let Some(at) = tasks.iter().rposition(is_wanted) else {
                continue;
            };
            let newest = tasks[at];
            let older = &tasks[..at];
            let is_job = |id| world.state.service(id).is_some_and(|one| one.run.is_some());
            let is_exclusive =
                tasks.iter().any(|task| is_exclusive(task)) || is_job(newest.service_id);
            let alone = match self.orders.get(&newest.id) {
                Some((UpdateOrder::StopFirst, has_to_leave)) => is_exclusive || !has_to_leave,
                Some((UpdateOrder::Auto, _)) => is_exclusive,
                Some((UpdateOrder::StartFirst, _)) | None => false,
            };
            let beside = older
                .iter()
                .find(|task| is_exclusive || !is_wanted(task) || !leaves(&world.state, task));
            let trace_text = || world.trace_text();
            assert!(
                !alone || beside.is_none(),
                "{} runs beside {beside:?}\n{}",
                newest.id,
                trace_text()
            );
        }
    }

    /// Checks slots that must not run twice. No task starts there under an older fence than the
    /// previous task had.
    ///
    /// Planted bug: fences that decrease with each assignment (caught by the first `cut_op`
    /// history).
    fn fences_only_grow(&mut self, world: &World) {
        for work in world
            .agents
            .at_work()
            .filter(|work| work.on_isolation == OnIsolation::Stop)
        {
            let now = (work.fence, work.task);
            let Some(before) = self.fences.insert((work.service, work.slot), now) else {
                continue;
            };
            assert!(
                before == now || before.0 < now.0,
                "{now:?} runs after {before:?}\n{}",
                world.trace_text()
            );
        }
    }
}

/// Checks slots that can run two tasks at once. The planner never stops the serving task there
/// before another one has served, in any rollout, drain or move. The order in force decides, so the
/// check is exact whatever the earlier specs were.
///
/// Planted bugs: a drain that stops first, and a default order that does. Both are caught by the
/// first `begun_op` history, and after 138 and 54 `op` histories.
fn only_what_must_goes_first(world: &World, service: ServiceId, slot: Slot) {
    let Some(service) = world.state.service(service) else {
        return;
    };
    let rows = || world.state.tasks_of_slot(service.id, slot);
    let is_wanted = rows().any(|task| task.desired <= DesiredState::Running);
    let must = match order(service) {
        UpdateOrder::StopFirst => true,
        // The default order also stops the old task first if its successor finds no room otherwise.
        UpdateOrder::Auto => rows().any(|task| is_exclusive(task) || needs_room(task)),
        // A user who explicitly requests start-first accepts the risk, except on a drained node.
        UpdateOrder::StartFirst => rows().any(is_exclusive),
    };
    let writes_on_stopping_host = |task: &Task| {
        let mut mounts = task.template.spec.container.mounts.iter();
        let is_shutting_down = |node| world.liveness().shutting_down().contains(&node);
        task.node_id.is_some_and(is_shutting_down) && mounts.any(|mount| mount.is_exclusive())
    };
    let has_served_and_finished = |task: &Task| {
        task.desired == DesiredState::Running
            && task.template_version == service.template_version
            && task.template.spec.restart.condition != RestartCondition::Any
            && task.status.state == TaskState::Complete
            && task.status.running_at.is_some()
    };
    assert!(
        !is_wanted
            || must
            || rows().any(has_served_and_finished)
            || rows().any(writes_on_stopping_host),
        "slot {slot} of {} was given up\n{}",
        service.spec.name,
        world.trace_text()
    );
}

/// Checks that a slot with `isolation=stop` has at most one container, whatever happens to nodes,
/// leaders and clocks.
///
/// Planted bug: a lost task that is replaced before its grace period is over (caught by the first
/// `cut_op` history).
fn at_most_one_is_one(world: &World) {
    let mut seen: BTreeMap<(ServiceId, Slot), TaskId> = BTreeMap::new();
    for work in world
        .agents
        .at_work()
        .filter(|work| work.on_isolation == OnIsolation::Stop)
    {
        if let Some(other) = seen.insert((work.service, work.slot), work.task) {
            panic!(
                "{} runs beside {other} in slot {}\n{}",
                work.task,
                work.slot,
                world.trace_text()
            );
        }
    }
}

/// Returns the maximum number of slots of a replicated service. An update with fewer replicas
/// removes none before its canaries are promoted.
pub(crate) fn replicas_max(service: &Service) -> Option<usize> {
    let replicas = match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { max_concurrent, .. } => return Some(max_concurrent? as usize),
        Mode::Global | Mode::GlobalJob => return None,
    };
    let waits = service.rollout.as_ref().is_some_and(|rollout| {
        let is_update = matches!(rollout.state, RolloutState::Updating | RolloutState::Paused);
        is_update && rollout.trust < RolloutConfidence::Promoted && service.spec.update.canary > 0
    });
    let before = match service
        .previous
        .as_ref()
        .filter(|_| waits)
        .map(|previous| previous.spec.mode)
    {
        Some(Mode::Replicated { replicas }) => replicas,
        Some(Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob) | None => 0,
    };
    Some(replicas.max(before) as usize)
}

/// Returns the order in force. A rollback follows its own settings.
fn order(service: &Service) -> UpdateOrder {
    if service.run.is_some() {
        return UpdateOrder::StopFirst;
    }
    match service.rollout.as_ref().map(|rollout| rollout.state) {
        Some(RolloutState::RollbackStarted | RolloutState::RollbackPaused) => {
            service.spec.rollback.order
        }
        None
        | Some(
            RolloutState::Updating
            | RolloutState::Paused
            | RolloutState::Completed
            | RolloutState::RollbackCompleted,
        ) => service.spec.update.order,
    }
}

/// Returns true if the task serves and has to leave its node.
fn leaves(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|node| state.node(node));
    let service = state.service(task.service_id);
    let is_marked = task.moves_to.is_some()
        || service.is_some_and(|service| {
            muster_core::volumes::homes::is_called_home(state, service, task)
        })
        || node.is_none_or(|node| node.spec.availability == Availability::Drain);
    is_marked && task.is_active() && task.status.state == TaskState::Running
}

fn is_exclusive(task: &Task) -> bool {
    let template = &task.template;
    template.spec.on_isolation == OnIsolation::Stop
        || !template.host_ports.is_empty()
        || template
            .spec
            .container
            .mounts
            .iter()
            .any(|mount| mount.is_exclusive())
}

fn needs_room(task: &Task) -> bool {
    let spec = &task.template.spec;
    let reserved = &spec.resources.reservations;
    reserved.nano_cpus > 0
        || reserved.memory_bytes > 0
        || spec.placement.max_replicas_per_node.is_some()
        || !spec.networks.is_empty()
}

/// Returns the slots with a wanted, running task on a node that is not known to be down.
pub(crate) fn serving(world: &World) -> Serving {
    let mut serving = Serving::new();
    for task in world.state.tasks() {
        let stands = task
            .node_id
            .is_some_and(|node| world.state.node(node).is_some() && !world.is_down(node));
        if stands
            && task.desired == DesiredState::Running
            && task.status.state == TaskState::Running
        {
            serving
                .entry(task.service_id)
                .or_default()
                .insert(task.slot);
        }
    }
    serving
}

/// Checks after every entry that the tasks on a node fit there, and that each host port has one
/// owner. A successor that is only prepared binds its port after the slot's previous task has
/// terminated.
///
/// Planted bugs: resources that only count while their task runs, and host ports that are ignored
/// (caught after 56 `crowded_op` histories).
pub(crate) fn nothing_is_given_out_twice(state: &State) {
    for node in state.nodes() {
        let Some(total) = node
            .description
            .as_ref()
            .map(|description| description.resources)
        else {
            continue;
        };
        let mut reserved = Resources {
            nano_cpus: 0,
            memory_bytes: 0,
        };
        let mut owners: BTreeMap<u16, (ServiceId, Slot)> = BTreeMap::new();
        let mut bound: BTreeSet<u16> = BTreeSet::new();
        for task in state
            .tasks_of_node(node.id)
            .filter(|task| task.holds_resources())
        {
            let requested = &task.template.spec.resources.reservations;
            reserved.nano_cpus += requested.nano_cpus;
            reserved.memory_bytes += requested.memory_bytes;
            let binds =
                task.desired == DesiredState::Running || task.status.state >= TaskState::Starting;
            for port in task
                .template
                .host_ports
                .iter()
                .map(|port| port.published)
                .filter(|port| *port != 0)
            {
                let owner = owners.insert(port, (task.service_id, task.slot));
                let same = owner.is_none_or(|owner| owner == (task.service_id, task.slot));
                assert!(
                    same,
                    "port {port} of {} is given out to {}",
                    node.id,
                    task.name()
                );
                assert!(
                    !binds || bound.insert(port),
                    "{} binds port {port} beside another",
                    task.id
                );
            }
        }
        assert!(
            reserved.nano_cpus <= total.nano_cpus && reserved.memory_bytes <= total.memory_bytes,
            "{reserved:?} are reserved on {}, which has {total:?}",
            node.id
        );
    }
}

/// Checks that a rollout that has finished or is paused gives a reason.
///
/// Planted bug: no message if a rollout finds no task to replace (caught after 16 histories).
pub(crate) fn every_finished_rollout_has_a_reason(service: &Service) {
    if let Some(rollout) = service
        .rollout
        .as_deref()
        .filter(|rollout| !rollout.state.is_moving())
    {
        assert!(
            !rollout.message.is_empty(),
            "{} finished silently",
            service.spec.name
        );
    }
}

/// Checks that drains, moves and rollouts finish once every node is reachable again, the nodes that
/// accept tasks have room, and time has passed. Drains and moves are not checked for global
/// services, nor for services with a task that no node takes or whose image does not stay up.
///
/// Planted bugs: a successor that was cancelled before it ran and still counts as a migration in
/// progress, and a rollout that treats a slot as unfinished while the slot's new task is on a
/// drained node.
pub(crate) fn started_operations_finish(world: &World, works: impl Fn(&str) -> bool) {
    for service in world.state.services() {
        let current = || {
            world
                .state
                .tasks_of_service(service.id)
                .filter(|task| task.desired <= DesiredState::Running)
        };
        let has_terminated = service
            .rollout
            .as_ref()
            .is_none_or(|rollout| !rollout.state.is_moving());
        assert!(
            has_terminated,
            "the rollout of {} goes on for ever\n{}",
            service.spec.name,
            world.trace_text()
        );
        let could =
            |task: &Task| task.node_id.is_some() && works(&task.template.spec.container.image);
        if !current().all(could) || service.spec.mode.is_global() {
            continue;
        }
        for task in current() {
            let node = task.node_id.and_then(|node| world.state.node(node));
            let left = node.is_some_and(|node| node.spec.availability != Availability::Drain);
            assert!(
                left,
                "{} never leaves its drained node\n{}",
                task.name(),
                world.trace_text()
            );
            assert!(
                task.moves_to.is_none(),
                "{} never moves\n{}",
                task.name(),
                world.trace_text()
            );
        }
    }
}
