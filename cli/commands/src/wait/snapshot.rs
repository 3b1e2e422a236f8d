//! A service, its tasks, and the progress of its change at one moment, as the managers report it.

use std::collections::HashMap;

use muster_proto::{convert, v1};
use muster_types::{
    progress::{ServiceOutcome, SlotPhase},
    task::Slot,
};

use crate::{
    error::Error,
    response::{self, unreadable},
    view::{ServiceView, TaskView},
};

#[derive(Clone, Debug)]
pub struct Snapshot {
    /// `None` once the service was removed.
    pub service: Option<ServiceView>,
    pub tasks: Vec<TaskView>,
    pub progress: ServiceProgress,
}

#[derive(Clone, Debug)]
pub struct ServiceProgress {
    /// `None` while the change is in progress.
    pub outcome: Option<ServiceOutcome>,
    /// A rollout that was paused before the change is still paused.
    pub is_rollout_held: bool,
    /// Tasks of any version count, not only those of the present template.
    pub counts_all_versions: bool,
    slots: Vec<v1::SlotProgress>,
}

/// A slot with the tasks that matter.
#[derive(Clone, Debug)]
pub struct SlotTasks<'a> {
    pub slot: Slot,
    pub phase: SlotPhase,
    /// The task that determines the phase.
    pub task: Option<&'a TaskView>,
    /// The newest task that counts and exited on its own.
    pub last_failure: Option<&'a TaskView>,
    /// A task of another version, which does not count, serves in this slot.
    pub serves_otherwise: bool,
}

impl Snapshot {
    pub fn read(message: v1::WatchServiceResponse) -> Result<Self, Error> {
        let closed_ports = response::all(message.closed_ports)?;
        let service = message.service.map(ServiceView::try_from).transpose()?;
        let service = service.map(|service| ServiceView {
            closed_ports,
            ..service
        });
        let progress = message
            .progress
            .ok_or_else(|| response::missing("the progress of a service"))?;
        Ok(Self {
            service,
            tasks: response::all(message.tasks)?,
            progress: ServiceProgress::read(progress)?,
        })
    }

    /// Returns the slots in order.
    #[must_use]
    pub fn slots(&self) -> Vec<SlotTasks<'_>> {
        let tasks: HashMap<&str, &TaskView> = self
            .tasks
            .iter()
            .map(|task| (task.id.as_str(), task))
            .collect();
        let task = |id: &Option<String>| tasks.get(id.as_deref()?).copied();
        self.progress
            .slots
            .iter()
            .filter_map(|slot| {
                Some(SlotTasks {
                    slot: slot.slot.clone()?.try_into().ok()?,
                    phase: slot.phase().try_into().ok()?,
                    task: task(&slot.task_id),
                    last_failure: task(&slot.last_failure_id),
                    serves_otherwise: slot.serves_otherwise,
                })
            })
            .collect()
    }
}

impl ServiceProgress {
    fn read(message: v1::ServiceProgress) -> Result<Self, Error> {
        Ok(Self {
            outcome: convert::service_outcome(&message)
                .map_err(|why| unreadable("the progress of a service", why))?,
            is_rollout_held: message.rollout_held,
            counts_all_versions: message.counts_all_versions,
            slots: message.slots,
        })
    }
}

#[must_use]
pub fn count(slots: &[SlotTasks<'_>], phase: SlotPhase) -> usize {
    slots.iter().filter(|slot| slot.phase == phase).count()
}
