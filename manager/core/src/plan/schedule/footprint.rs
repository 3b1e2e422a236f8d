//! Resources that one task holds on its node, and its place in the counts of its service.

use std::sync::Arc;

use muster_types::{
    id::{NodeId, ServiceId},
    task::{Slot, Task, Template},
};

#[derive(Clone, Debug)]
pub(super) struct Footprint {
    pub service: ServiceId,
    pub slot: Slot,
    pub node: NodeId,
    /// The reservations and host ports are held as long as the footprint exists.
    pub template: Arc<Template>,
    /// The task should run. Otherwise it is leaving.
    pub active: bool,
}

impl Footprint {
    /// Returns None if the task has no node yet or has terminated.
    pub(super) fn of(task: &Task) -> Option<Self> {
        let node = task.node_id.filter(|_| task.holds_resources())?;
        Some(Self {
            service: task.service_id,
            slot: task.slot,
            node,
            template: Arc::clone(&task.template),
            active: task.is_active(),
        })
    }

    pub(super) fn has_ports(&self) -> bool {
        !self.template.host_ports.is_empty()
    }
}
