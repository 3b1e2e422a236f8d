//! The state as the plan so far will have changed it. Every stage reads and writes this overlay.
//! Each write adds an [`Action`] and takes effect in the overlay at once, so later stages
//! build on earlier decisions.

use super::pins::Pins;
use crate::action::VolumeBinding;
use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    node::Node,
    rollout::Rollout,
    service::Service,
    task::{Slot, Task},
    task_state::DesiredState,
    time::Timestamp,
    version::{Fence, TemplateVersion, Version},
    waiting::WaitingOn,
};

use super::{
    addresses::Allocator,
    output::{ACTIONS_MAX, Step},
};
use crate::{
    action::{Action, AddressGrant},
    services::{task_steps, task_steps::NewTask},
    state::State,
};

/// Maximum number of actions for one slot. A stage begins a slot only if this many still fit so
/// that no plan stops in the middle of a step.
const ACTIONS_PER_SLOT_MAX: usize = 64;

#[derive(Debug)]
pub struct Draft<'a> {
    state: &'a State,
    now: Timestamp,
    actions: Vec<Action>,
    /// Step that each action belongs to.
    steps: Vec<Step>,
    /// Rows that differ from the state. None stands for a deleted row.
    tasks: BTreeMap<TaskId, Option<Box<Task>>>,
    services: BTreeMap<ServiceId, Service>,
    /// Tasks that the state does not have yet, and the index of the action that creates each.
    created: BTreeMap<TaskId, usize>,
    created_by_slot: BTreeSet<(ServiceId, Slot, TaskId)>,
    /// Tasks that got their node in this plan.
    placed_by_node: BTreeMap<NodeId, BTreeSet<TaskId>>,
    /// Ids of written rows in order, with repetitions. The scheduler updates its counts by reading
    /// on from its last position.
    written: Vec<TaskId>,
    allocator: Allocator<'a>,
    pins: Pins<'a>,
}

impl<'a> Draft<'a> {
    #[must_use]
    pub fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            actions: Vec::new(),
            steps: Vec::new(),
            tasks: BTreeMap::new(),
            services: BTreeMap::new(),
            created: BTreeMap::new(),
            created_by_slot: BTreeSet::new(),
            placed_by_node: BTreeMap::new(),
            written: Vec::new(),
            allocator: Allocator::new(state),
            pins: Pins::new(state),
        }
    }

    /// Returns the state that the plan started from.
    #[must_use]
    pub fn state(&self) -> &'a State {
        self.state
    }

    #[must_use]
    pub fn pins(&self) -> &Pins<'a> {
        &self.pins
    }

    pub(super) fn knowing(mut self, liveness: &crate::cluster::liveness::Liveness) -> Self {
        self.pins.down = liveness.all_down().map(|(node, _)| node).collect();
        self
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&'a Node> {
        self.state.node(id)
    }

    /// Returns the nodes in order of id.
    pub fn nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.state.nodes()
    }

    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Service> {
        self.services.get(&id).or_else(|| self.state.service(id))
    }

    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        match self.tasks.get(&id) {
            Some(row) => row.as_deref(),
            None => self.state.task(id),
        }
    }

    /// Returns whether the plan creates the task.
    #[must_use]
    pub fn creates(&self, id: TaskId) -> bool {
        self.created.contains_key(&id)
    }

    /// Returns the state's tasks on this node, then those that this plan placed there.
    pub fn tasks_of_node(&self, id: NodeId) -> impl Iterator<Item = &Task> {
        let placed = self.placed_by_node.get(&id).into_iter().flatten();
        self.state
            .tasks_of_node(id)
            .map(|task| task.id)
            .chain(placed.copied())
            .filter_map(|id| self.task(id))
    }

    /// Returns the tasks of a slot that the state has, then those that this plan creates there.
    /// `stored` has the slot's rows in the state.
    pub(crate) fn tasks_of_slot<'s>(
        &'s self,
        stored: &'s [&'s Task],
    ) -> impl Iterator<Item = &'s Task> {
        let created = stored.first().into_iter().flat_map(|task| {
            let id = TaskId::from_bits;
            let of_slot = |bits| (task.service_id, task.slot, id(bits));
            self.created_by_slot.range(of_slot(0)..=of_slot(u128::MAX))
        });
        let stored = stored
            .iter()
            .filter_map(|task| match self.tasks.get(&task.id) {
                Some(row) => row.as_deref(),
                None => Some(*task),
            });
        stored.chain(created.filter_map(|(.., id)| self.task(*id)))
    }

    /// Returns every task that still needs a node.
    pub fn tasks_without_node(&self) -> impl Iterator<Item = &Task> {
        self.state
            .tasks_without_node()
            .map(|task| task.id)
            .chain(self.created.keys().copied())
            .filter_map(|id| self.task(id))
            .filter(|task| task.node_id.is_none() && task.is_active())
    }

    /// Returns the rows written after the first `count` writes.
    #[must_use]
    pub fn written_since(&self, count: usize) -> &[TaskId] {
        self.written.get(count..).unwrap_or_default()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    /// Returns whether the plan has no room for another slot.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.actions.len() + ACTIONS_PER_SLOT_MAX > ACTIONS_MAX
    }

    #[must_use]
    pub(super) fn into_actions(self) -> (Vec<Action>, Vec<Step>) {
        (self.actions, self.steps)
    }

    fn act(&mut self, service: ServiceId, slot: Option<Slot>, action: Action) {
        self.actions.push(action);
        self.steps.push((service, slot));
    }

    /// Returns a row to change it.
    fn row(&mut self, id: TaskId) -> Option<&mut Task> {
        let state = self.state;
        self.written.push(id);
        let stored = || state.task(id).cloned().map(Box::new);
        self.tasks.entry(id).or_insert_with(stored).as_deref_mut()
    }

    /// Adds an action for the version of a row, and changes the row like the action.
    fn edit(
        &mut self,
        id: TaskId,
        action: impl FnOnce(Version) -> Action,
        change: impl FnOnce(&mut Task),
    ) {
        if let Some(task) = self.row(id) {
            change(task);
            let service = task.service_id;
            let slot = task.slot;
            let version = task.version;
            self.act(service, Some(slot), action(version));
        }
    }

    /// Creates a task, which has no node until [`Draft::place`]. Does nothing if the service does
    /// not know the template.
    pub(crate) fn create(&mut self, new: &NewTask) {
        let Some(service) = self.service(new.service_id) else {
            return;
        };
        let Some(template) = task_steps::template_of(service, new.template_version) else {
            return;
        };
        let task = task_steps::create(service, template, new, self.now);
        self.created.insert(new.id, self.actions.len());
        self.created_by_slot
            .insert((new.service_id, new.slot, new.id));
        let action = Action::CreateTask {
            id: new.id,
            service_id: new.service_id,
            slot: new.slot,
            slot_version: self.state.slot_version(new.service_id, new.slot),
            template_version: new.template_version,
            desired: new.desired,
            start_after: new.start_after,
            restarts: new.restarts.clone(),
            placement: Err(WaitingOn::NoNodes),
            grants: Vec::new(),
            volumes: Vec::new(),
        };
        self.act(new.service_id, Some(new.slot), action);
        self.tasks.insert(new.id, Some(Box::new(task)));
        self.written.push(new.id);
    }

    /// Records the scheduler's decision for a task without a node. An unchanged reason adds no
    /// action. The task keeps waiting if one of its networks has no free address.
    pub fn place(&mut self, id: TaskId, placement: Result<NodeId, WaitingOn>) {
        let placement = placement.and_then(|node| {
            let task = match self.tasks.get(&id) {
                Some(row) => row.as_deref(),
                None => self.state.task(id),
            };
            let grants = task.map_or(Ok(Vec::new()), |task| self.allocator.grant(task, node))?;
            Ok((node, grants))
        });
        let volumes = placement
            .as_ref()
            .map(|(node, _)| self.take_volumes(id, *node))
            .unwrap_or_default();
        match (self.created.get(&id), &placement) {
            (Some(at), _) => {
                if let Some(Action::CreateTask {
                    placement: decision,
                    grants: given,
                    volumes: bound,
                    ..
                }) = self.actions.get_mut(*at)
                {
                    match &placement {
                        Ok((node, grants)) => {
                            *decision = Ok(*node);
                            given.clone_from(grants);
                            *bound = volumes;
                        }
                        Err(waiting) => *decision = Err(waiting.clone()),
                    }
                }
            }
            (None, Err(waiting)) => return self.explain(id, Some(waiting.clone())),
            (None, Ok((node_id, grants))) => {
                let node_id = *node_id;
                let grants = grants.clone();
                let assign = |version| Action::AssignTask {
                    id,
                    version,
                    node_id,
                    grants,
                    volumes,
                };
                self.edit(id, assign, |_| {});
            }
        }
        let now = self.now;
        let Some(task) = self.row(id) else { return };
        match placement {
            Ok((node, grants)) => {
                let addresses = grants.iter().map(AddressGrant::address).collect();
                task_steps::assign(task, node, addresses, Fence::default(), now);
                self.placed_by_node.entry(node).or_default().insert(id);
            }
            Err(waiting) => task.waiting = Some(waiting),
        }
    }

    fn take_volumes(&mut self, id: TaskId, node: NodeId) -> Vec<VolumeBinding> {
        // The fields are read directly, because `pins` is borrowed to change.
        let task = match self.tasks.get(&id) {
            Some(row) => row.as_deref(),
            None => self.state.task(id),
        };
        let Some(task) = task.filter(|task| !task.template.spec.container.mounts.is_empty()) else {
            return Vec::new();
        };
        let service = self
            .services
            .get(&task.service_id)
            .or_else(|| self.state.service(task.service_id));
        service
            .map(|service| self.pins.bind(service, task, node))
            .unwrap_or_default()
    }

    /// Pins the volumes of a running task that are not pinned yet.
    pub(crate) fn bind_volumes(&mut self, service: &Service, task: &Task) {
        let volumes = self.pins.bind_late(service, task);
        if !volumes.is_empty() {
            self.act(
                service.id,
                Some(task.slot),
                Action::BindVolumes {
                    id: task.id,
                    version: task.version,
                    volumes,
                },
            );
        }
    }

    /// Advances the desired state. Does nothing if the task already has this state or a later one.
    pub(crate) fn desire(&mut self, id: TaskId, desired: DesiredState) {
        if self.task(id).is_some_and(|task| task.desired < desired) {
            let action = |version| Action::SetDesired {
                id,
                version,
                desired,
            };
            self.edit(id, action, |task| task_steps::desire(task, desired));
        }
    }

    pub(crate) fn explain(&mut self, id: TaskId, waiting: Option<WaitingOn>) {
        if self.task(id).is_some_and(|task| task.waiting != waiting) {
            let reason = waiting.clone();
            let action = |version| Action::SetWaiting {
                id,
                version,
                waiting: reason,
            };
            self.edit(id, action, |task| task.waiting = waiting);
        }
    }

    pub(crate) fn keep(&mut self, id: TaskId) {
        if self.task(id).is_some_and(|task| task.moves_to.is_some()) {
            let action = |version| Action::KeepTask { id, version };
            self.edit(id, action, |task| task.moves_to = None);
        }
    }

    pub(crate) fn set_claim(&mut self, id: TaskId, since: Option<Timestamp>) {
        let action = |version| Action::SetClaim { id, version, since };
        self.edit(id, action, |task| task_steps::set_claim(task, since));
    }

    /// Does nothing if the service does not know the template.
    pub(crate) fn change_template(&mut self, id: TaskId, template_version: TemplateVersion) {
        let service = self.task(id).and_then(|task| self.service(task.service_id));
        let template =
            service.and_then(|service| task_steps::template_of(service, template_version));
        let Some(template) = template.cloned() else {
            return;
        };
        let action = |version| Action::ChangeTemplate {
            id,
            version,
            template_version,
        };
        self.edit(id, action, |task| {
            task_steps::change_template(task, template_version, &template)
        });
    }

    pub(crate) fn orphan(&mut self, id: TaskId) {
        let now = self.now;
        let action = |version| Action::OrphanTask { id, version };
        self.edit(id, action, |task| task_steps::orphan(task, now));
    }

    pub(crate) fn forget(&mut self, id: TaskId) {
        self.edit(id, |version| Action::ForgetTask { id, version }, |_| {});
        self.tasks.insert(id, None);
    }

    pub(crate) fn set_rollout(&mut self, id: ServiceId, rollout: Rollout) {
        let Some(mut service) = self.service(id).cloned() else {
            return;
        };
        let rollout = Box::new(rollout);
        let action = Action::SetRollout {
            service_id: id,
            version: service.version,
            rollout: rollout.clone(),
        };
        self.act(id, None, action);
        service.rollout = Some(rollout);
        self.services.insert(id, service);
    }

    /// `restored` is the service as [`crate::apply`] derives it from the same action.
    pub(crate) fn start_rollback(&mut self, restored: Service, rollout: Rollout) {
        let action = Action::StartRollback {
            service_id: restored.id,
            version: restored.version,
            rollout: Box::new(rollout),
        };
        self.act(restored.id, None, action);
        self.services.insert(restored.id, restored);
    }

    /// Marks a task for shutdown and keeps it as history. A row that never had a node is deleted.
    pub(crate) fn retire(&mut self, id: TaskId) {
        match self.task(id).map(|task| task.node_id) {
            Some(Some(_)) => self.desire(id, DesiredState::Shutdown),
            Some(None) => self.forget(id),
            None => {}
        }
    }

    /// Marks a task for removal: it stops and leaves nothing behind.
    pub(crate) fn discard(&mut self, id: TaskId) {
        let Some(task) = self.task(id) else { return };
        if self.is_unheld(task) {
            self.forget(id)
        } else {
            self.desire(id, DesiredState::Remove)
        }
    }

    /// Returns whether no node holds anything for the row: it never had a node, its agent has
    /// cleaned up, or its node is gone.
    pub(crate) fn is_unheld(&self, task: &Task) -> bool {
        task.status.removed || task.node_id.is_none_or(|node| self.node(node).is_none())
    }
}
