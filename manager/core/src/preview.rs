//! Dry runs: applies commands to a copy of the state, and runs the planner until it comes to rest.
//!
//! The manager's API calls this module. [`plan`] and [`apply`] are the real ones. The agents are
//! ideal ([`agents`]), and the clock jumps over delays and monitor windows ([`timers`]).
//!
//! Invariants:
//! - The result depends only on the arguments.
//! - Only dirty services and slots are planned, so the work does not grow with the rest of the
//!   cluster. It is limited by [`WORK_MAX`].
//! - No rollout reaches its progress deadline. A task that fits nowhere is reported as waiting.
//! - The result leaves out what happens to other services without the commands too.

mod agents;
mod changes;
pub(crate) mod pending;
mod timers;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    preview::Preview,
    runs::HookState,
    service::Service,
    task::{Slot, Task},
    task_state::TaskState,
    time::Timestamp,
    version::Version,
};

use self::{changes::SlotChanges, timers::Timers};
use crate::{
    apply::{TouchedObjects, apply},
    cluster::liveness::{ClusterView, Liveness},
    command::{Command, CommandEntry, OperationCommand, RunCommand, VolumeCommand},
    plan::{
        DirtySet, IdSource, PlanInput,
        affected::{OutageWatch, slots_of_nodes},
        plan,
    },
    rejection::Rejection,
    services::{runs, runs::single},
    state::{CommandOutcome, LogPosition, State},
    volumes::operations::{
        driver,
        driver::{JobReport, JobState},
        moves,
    },
};

/// Maximum work of a simulation, in planned slots. A slot takes about two microseconds.
const WORK_MAX: usize = 600_000;

/// Work for one action or report, in planned slots.
const WRITE_WORK: usize = 2;

/// Number of nodes that cost a plan as much as one slot.
const NODES_PER_SLOT: usize = 8;

/// Time between two entries. The planner orders the tasks of a slot by their times.
const TICK: Duration = Duration::from_millis(1);

/// Ascending ids, above those that tests count and far below random ones.
#[derive(Debug)]
struct SequentialIds(u128);

impl IdSource for SequentialIds {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        // The search for a free address starts at the id, so consecutive ids would make it quadratic.
        let scattered = self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 16 & 0xFFFF_FFFF_FFFF;
        TaskId::from_bits(self.0 << 64 | scattered)
    }
}

fn awaits_hook(service: &Service) -> bool {
    service.hook() == Some(&HookState::Pending) && !service.is_dormant()
}

/// Returns whether a task that is about to stop still runs, and its slot has a next task that does not.
fn precedes_successor(state: &State, task: &Task) -> bool {
    let mut of_slot = state.tasks_of_slot(task.service_id, task.slot);
    task.status.state == TaskState::Running
        && of_slot.any(|next| next.is_active() && next.status.state != TaskState::Running)
}

/// A cluster that exists only in memory.
#[derive(Debug)]
pub struct Simulation {
    first: State,
    started_at: Timestamp,
    state: State,
    liveness: Liveness,
    now: Timestamp,
    ids: SequentialIds,
    dirty: DirtySet,
    outage: OutageWatch,
    timers: Timers,
    /// Services that the applied commands changed themselves.
    targets: BTreeSet<ServiceId>,
    changed_nodes: BTreeSet<NodeId>,
    changed_services: BTreeSet<ServiceId>,
    /// The last task that completed in each slot of a job. The planner may delete its row.
    completed: BTreeMap<(ServiceId, Slot), Task>,
    /// The job of `before_update` for each target that runs one.
    hooks: BTreeMap<ServiceId, ServiceId>,
    /// Those of the first state. The tasks of later ones are new in any case.
    sidecars: agents::Sidecars,
    /// Services in which a running task has stopped before its successor ran.
    stopped_first: BTreeSet<String>,
    work_left: usize,
    is_partial: bool,
}

impl Simulation {
    #[must_use]
    pub fn new(state: State, liveness: &Liveness, now: Timestamp) -> Self {
        let now = now.max(state.stamped());
        let mut outage = OutageWatch::default();
        outage.changed(&state, liveness, now);
        Self {
            sidecars: agents::sidecars(&state),
            first: state.clone(),
            started_at: now,
            state,
            liveness: liveness.clone(),
            now,
            ids: SequentialIds(0),
            dirty: DirtySet::default(),
            outage,
            timers: Timers::default(),
            targets: BTreeSet::new(),
            changed_nodes: BTreeSet::new(),
            changed_services: BTreeSet::new(),
            completed: BTreeMap::new(),
            hooks: BTreeMap::new(),
            stopped_first: BTreeSet::new(),
            work_left: WORK_MAX,
            is_partial: false,
        }
    }

    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns whether the work has reached its limit.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Returns the names of the services in which a running task has stopped before its successor ran.
    #[must_use]
    pub fn stopped_first(&self) -> &BTreeSet<String> {
        &self.stopped_first
    }

    /// Returns the cluster before the commands.
    #[must_use]
    pub fn start(&self) -> ClusterView<'_> {
        ClusterView {
            state: &self.first,
            liveness: &self.liveness,
            now: self.started_at,
        }
    }

    /// Applies a command as the next entry of the log. Tasks follow in [`Simulation::settle`].
    pub fn apply(&mut self, command: Command) -> Result<Version, Rejection> {
        let (outcome, touched) = self.commit(command);
        let entry = Version(self.state.applied().index);
        if touched.capacity {
            let is_changed = |id: &NodeId| self.state.node(*id).is_none_or(|n| n.version == entry);
            let known = self.first.nodes().chain(self.state.nodes());
            let nodes = known.map(|node| node.id).filter(is_changed).collect();
            self.dirty.add(slots_of_nodes(&self.state, &nodes));
            self.changed_nodes.extend(nodes);
        }
        let is_target = |id: &ServiceId| {
            let service = self.state.service(*id);
            service.is_none_or(|service| service.version == entry)
        };
        let targets: Vec<_> = touched.services.into_iter().filter(is_target).collect();
        for service in targets.iter().filter_map(|id| self.state.service(*id)) {
            if awaits_hook(service) {
                self.hooks.insert(service.id, single::hook_id(service));
            }
        }
        self.targets.extend(targets);
        match outcome {
            CommandOutcome::Done { version } | CommandOutcome::Partly { version, .. } => {
                Ok(version)
            }
            CommandOutcome::Rejected(rejection) => Err(rejection),
        }
    }

    /// Lets the tasks of services that are already removed stop. Such a task would otherwise block its volumes for the
    /// whole simulation, because no command makes its service dirty.
    pub(crate) fn stop_removed_services(&mut self) {
        let removed: DirtySet = self
            .state
            .service_ids()
            .filter(|id| self.state.service(*id).is_none())
            .collect();
        self.run_agents(&removed);
    }

    /// Lets the leases of the nodes expire, and settles. Takes its work from `budget`, and returns `None` if that does
    /// not suffice.
    pub(crate) fn lose(mut self, nodes: &BTreeSet<NodeId>, budget: &mut usize) -> Option<State> {
        for node in nodes {
            self.liveness.down(*node, self.now);
        }
        // The state may have the tasks of a dry run, and of the changes that were pending after it.
        self.ids = SequentialIds(2 * WORK_MAX as u128);
        self.dirty.add(slots_of_nodes(&self.state, nodes));
        self.work_left = *budget;
        self.settle();
        *budget = self.work_left;
        (!self.is_partial).then_some(self.state)
    }

    /// Plans, and lets agents and time follow, until nothing more happens without a user.
    pub fn settle(&mut self) {
        if self.state.volumes().is_unconfirmed() {
            self.commit(Command::Volumes(VolumeCommand::Confirm));
        }
        let mut planned = DirtySet::default();
        while !self.is_partial {
            if !self.dirty.is_nothing() {
                planned.add(self.plan_dirty());
            } else if !planned.is_nothing() {
                self.run_agents(&mem::take(&mut planned));
            } else if self.run_hooks() {
                // Their commands have made services dirty.
            } else if let Some((at, due)) = self.timers.next_due(&self.state) {
                self.now = self.now.max(at);
                self.dirty = due;
            } else if !self.move_volumes() {
                break;
            }
        }
    }

    /// Takes the next step of each `before_update`, whose command succeeds. Returns false if none is due.
    fn run_hooks(&mut self) -> bool {
        let mut services = self.hooks.keys().filter_map(|id| self.state.service(*id));
        if !services.any(|service| service.hook() == Some(&HookState::Pending)) {
            return false;
        }
        let down = self.liveness.all_down().map(|(node, _)| node).collect();
        let mut has_stepped = false;
        for command in runs::agenda(&self.state, &down, self.now).commands {
            let is_hook = matches!(&command, Command::Run { service, command }
                if self.hooks.contains_key(service)
                    && matches!(**command, RunCommand::StartHook | RunCommand::FinishHook { .. }));
            has_stepped |=
                is_hook && !matches!(self.commit(command).0, CommandOutcome::Rejected(_));
        }
        has_stepped
    }

    /// Takes the next step of the moves that a drain causes. Every copy succeeds. Returns false if none is left.
    fn move_volumes(&mut self) -> bool {
        let operations = self.state.operations();
        if !self
            .changed_nodes
            .iter()
            .any(|node| operations.evacuates(*node))
        {
            return false;
        }
        let view = ClusterView {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
        };
        let done = JobReport {
            state: JobState::Done,
            ..JobReport::default()
        };
        let step = operations
            .active
            .iter()
            .find_map(|row| driver::next(view, row, &done, &done));
        let command = step
            .or_else(|| moves::next_of_drains(view, &mut self.ids).map(OperationCommand::Begin));
        command.is_some_and(|command| {
            !matches!(self.commit(command.into()).0, CommandOutcome::Rejected(_))
        })
    }

    /// Returns why volumes stay on a drained node.
    #[must_use]
    pub fn stuck_volumes(&self, node: NodeId) -> Vec<String> {
        moves::stuck(
            ClusterView {
                state: &self.state,
                liveness: &self.liveness,
                now: self.now,
            },
            node,
        )
    }

    /// Returns the difference between the first and the present state.
    #[must_use]
    pub fn finish(mut self) -> Preview {
        let mut changes = changes::of(&self);
        // The job of a `before_update` is listed only if it cannot start.
        let jobs: BTreeSet<_> = self.hooks.values().collect();
        changes.retain(|(id, _), _| !jobs.contains(id) || self.state.service(*id).is_some());
        self.remove_unrelated(&mut changes);
        let with_hook = self.hooks.keys().filter_map(|id| self.state.service(*id));
        Preview {
            before_update: with_hook.map(|service| service.spec.name.clone()).collect(),
            tasks: changes::named(&self, changes),
            is_partial: self.is_partial,
        }
    }

    /// Removes the changes of other services that happen without the commands too, such as the rest
    /// of a rollout. A second simulation finds them.
    fn remove_unrelated(&mut self, changes: &mut SlotChanges) {
        let services = changes.keys().map(|(service, _)| *service);
        let others: DirtySet = services.filter(|id| !self.targets.contains(id)).collect();
        if others.is_nothing() {
            return;
        }
        let mut baseline = Self::new(self.first.clone(), &self.liveness, self.started_at);
        baseline.dirty = others;
        baseline.work_left = WORK_MAX / 2;
        baseline.settle();
        self.is_partial |= baseline.is_partial;
        for (key, anyway) in changes::of(&baseline) {
            let is_unrelated = !self.targets.contains(&key.0)
                && changes
                    .get(&key)
                    .is_some_and(|change| change.is_like(&anyway, &self.changed_nodes));
            if is_unrelated {
                changes.remove(&key);
            }
        }
    }

    /// Makes one plan and applies it. Returns what was planned.
    fn plan_dirty(&mut self) -> DirtySet {
        let mut dirty = mem::take(&mut self.dirty);
        dirty.add(self.outage.changed(&self.state, &self.liveness, self.now));
        // Every plan also checks the nodes and all waiting tasks.
        let shared = self.state.nodes.len() / NODES_PER_SLOT + self.state.tasks_without_node.len();
        let work = dirty.slot_count(&self.state).saturating_add(shared + 1);
        if work > self.work_left {
            self.is_partial = true;
            return dirty;
        }
        for (service, _) in agents::scopes(&self.state, &dirty) {
            timers::postpone_deadline(&mut self.state, service, self.now);
        }
        let input = PlanInput {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
            dirty: &dirty,
        };
        let mut plan = plan(input, &mut self.ids);
        self.spend(work + plan.actions.len() * WRITE_WORK);
        let wake = mem::take(&mut plan.wake);
        self.dirty = mem::take(&mut plan.again).into_iter().collect();
        let term = self.state.applied().term;
        for actions in plan.into_entries() {
            self.commit(Command::Execute { term, actions });
        }
        self.timers.add(&self.state, wake);
        dirty
    }

    fn run_agents(&mut self, planned: &DirtySet) {
        let mut reports = agents::reports(&self.state, &self.liveness, planned, self.now);
        if reports.is_empty() {
            return;
        }
        self.spend(reports.len() * WRITE_WORK);
        for (_, report) in &reports {
            if let Some(task) = self.state.task(report.task_id)
                && agents::completes(&self.state, task)
            {
                let slot = (task.service_id, task.slot);
                self.completed.insert(slot, task.clone());
            }
            if report.status.state == TaskState::Shutdown
                && let Some(task) = self.state.task(report.task_id)
                && precedes_successor(&self.state, task)
            {
                self.stopped_first.insert(task.service_name.clone());
            }
        }
        agents::stop_sidecars(&self.state, &self.sidecars, &mut reports);
        self.commit(Command::ReportTasks { reports });
    }

    fn spend(&mut self, work: usize) {
        self.work_left = self.work_left.saturating_sub(work);
    }

    /// Applies one entry. The dirty set of the result has been taken over.
    fn commit(&mut self, command: Command) -> (CommandOutcome, TouchedObjects) {
        let last = self.state.applied();
        let position = LogPosition {
            index: last.index.saturating_add(1),
            ..last
        };
        let entry = CommandEntry::new(self.now, None, command);
        let (outcome, mut touched) = apply(&mut self.state, position, &entry);
        self.now = self.now + TICK;
        self.dirty.add(mem::take(&mut touched.dirty));
        self.changed_services.extend(&touched.services);
        (outcome, touched)
    }
}
