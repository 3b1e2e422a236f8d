//! The result of a dry run: what a change would do to tasks.

use crate::{task::Slot, waiting::WaitingOn};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Preview {
    /// The services whose `before_update` runs first. Their tasks change as listed if it succeeds.
    pub before_update: Vec<String>,
    /// One entry for each slot that changes, in order of service name and slot. Tasks that keep
    /// their container have no entry.
    pub tasks: Vec<TaskChange>,
    /// The simulation reached its limit of work, so more tasks may change.
    pub is_partial: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct TaskChange {
    /// Name of the service.
    pub service: String,
    pub slot: Slot,
    /// `web.3`, or `web.<hostname>` in a global service.
    pub name: String,
    pub effect: TaskEffect,
    /// Name of the node that has the slot's task before the change.
    pub from: Option<String>,
    /// Name of the node that gets the slot's next task.
    pub to: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TaskEffect {
    Start,
    Stop,
    /// A task with another container takes over, on the same node or on another one.
    Replace,
    /// A task with the same container takes over on another node.
    Move,
    /// The slot's next task cannot start.
    Wait(WaitingOn),
}
