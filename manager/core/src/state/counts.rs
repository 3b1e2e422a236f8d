//! Tasks of one node and of one service, with the counts that the planner reads. Keeping the counts
//! with each write costs less than counting all tasks in each plan.
//!
//! Invariant: the counts depend only on the rows, and an empty count has no entry. A state that was
//! read from a snapshot therefore equals the state that was written.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    endpoint::PortConfig,
    id::{NodeId, TaskId},
    task::{Slot, Task, Template},
    task_state::{DesiredState, TaskState},
    version::TemplateVersion,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfNode {
    pub(crate) rows: BTreeSet<TaskId>,
    pub(crate) in_use: NodeUse,
}

/// Resources that tasks hold on a node. Sums are wide enough for any reservation so that giving
/// back what was taken leaves nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeUse {
    pub(crate) nano_cpus: u128,
    pub(crate) memory_bytes: u128,
    /// Tasks of all services that should run.
    pub(crate) active: u32,
    /// Number of tasks that hold each port. Two tasks can hold one port for a moment, while one of
    /// them leaves a lost host.
    pub(crate) host_ports: BTreeMap<PortConfig, u32>,
    /// Generic resources, by class.
    pub(crate) devices: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfService {
    /// Shared with the table of all tasks so that reading a service needs no search there.
    pub(crate) rows: BTreeMap<(Slot, TaskId), Arc<Task>>,
    /// Number of tasks that should run on each node.
    pub(crate) active: BTreeMap<NodeId, u32>,
    /// Tasks that failed or were rejected.
    pub(crate) failed: BTreeSet<TaskId>,
    /// Number of slots that exist: they have a task that is not marked for shutdown.
    pub(crate) slots: usize,
    /// Number of tasks of each template that are not marked for shutdown.
    pub(crate) versions: BTreeMap<TemplateVersion, u32>,
}

impl NodeUse {
    pub(crate) fn take(&mut self, template: &Template, is_active: bool) {
        let requested = &template.spec.resources.reservations;
        self.nano_cpus += u128::from(requested.nano_cpus);
        self.memory_bytes += u128::from(requested.memory_bytes);
        self.active += u32::from(is_active);
        self.bind_ports(template);
        for (class, count) in &template.spec.container.options.privileges.resources {
            *self.devices.entry(class.clone()).or_default() += u64::from(*count);
        }
    }

    pub(crate) fn give_back(&mut self, template: &Template, is_active: bool) {
        let requested = &template.spec.resources.reservations;
        self.nano_cpus = self.nano_cpus.saturating_sub(requested.nano_cpus.into());
        self.memory_bytes = self
            .memory_bytes
            .saturating_sub(requested.memory_bytes.into());
        self.active = self.active.saturating_sub(is_active.into());
        self.free_ports(template);
        for (class, count) in &template.spec.container.options.privileges.resources {
            self.devices
                .entry(class.clone())
                .and_modify(|taken| *taken = taken.saturating_sub((*count).into()));
            self.devices.retain(|_, taken| *taken > 0);
        }
    }

    pub(crate) fn bind_ports(&mut self, template: &Template) {
        for port in published(template) {
            *self.host_ports.entry(port.clone()).or_default() += 1;
        }
    }

    pub(crate) fn free_ports(&mut self, template: &Template) {
        for port in published(template) {
            uncount(&mut self.host_ports, port.clone());
        }
    }
}

/// Returns the host ports that the template chooses. For port zero, the engine finds a free one.
fn published(template: &Template) -> impl Iterator<Item = &PortConfig> {
    template
        .host_ports
        .iter()
        .filter(|port| port.published != 0)
}

impl OfNode {
    pub(crate) fn add(&mut self, task: &Task) {
        self.rows.insert(task.id);
        if task.holds_resources() {
            self.in_use.take(&task.template, task.is_active());
        }
    }

    pub(crate) fn remove(&mut self, task: &Task) {
        self.rows.remove(&task.id);
        if task.holds_resources() {
            self.in_use.give_back(&task.template, task.is_active());
        }
    }
}

impl OfService {
    /// `is_alone` indicates whether no other task of the slot makes it exist.
    pub(crate) fn add(&mut self, task: &Arc<Task>, is_alone: bool) {
        self.rows.insert((task.slot, task.id), Arc::clone(task));
        if let Some(node) = task.node_id.filter(|_| task.is_active()) {
            *self.active.entry(node).or_default() += 1;
        }
        if is_failed(task) {
            self.failed.insert(task.id);
        }
        if is_current(task) {
            self.slots += usize::from(is_alone);
            *self.versions.entry(task.template_version).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, task: &Task, is_alone: bool) {
        self.rows.remove(&(task.slot, task.id));
        if let Some(node) = task.node_id.filter(|_| task.is_active()) {
            uncount(&mut self.active, node);
        }
        if is_failed(task) {
            self.failed.remove(&task.id);
        }
        if is_current(task) {
            self.slots -= usize::from(is_alone);
            uncount(&mut self.versions, task.template_version);
        }
    }
}

/// Returns whether the task is not marked for shutdown. It may have exited by itself.
pub(crate) fn is_current(task: &Task) -> bool {
    task.desired <= DesiredState::Running
}

fn is_failed(task: &Task) -> bool {
    let state = task.status.state;
    state.is_failure() && state != TaskState::Orphaned
}

fn uncount<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) {
    if let std::collections::btree_map::Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}
