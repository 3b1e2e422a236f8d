//! No task starts on an older generation of its volume, and none starts empty after the first one without a reset.
//!
//! Both are judged by the nodes' disks and the users' requests, not by the replicated state. Tasks are ordered by
//! their fences, because a node may receive an assignment late.

use std::collections::BTreeSet;

use muster_types::{
    assignment::Assignment,
    version::{Fence, Version},
};

/// The files that a node has under the name of a volume.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    /// The task that found them empty.
    pub created_by: Fence,
}

/// What has happened to one volume.
#[derive(Debug, Default)]
pub struct History {
    /// Includes those whose outcome is unknown.
    resets: usize,
    empty_starts: usize,
    /// Log indexes at which a generation is known to have begun.
    beginnings: BTreeSet<u64>,
}

impl History {
    pub fn reset_requested(&mut self) {
        self.resets += 1;
    }

    pub fn reset_acknowledged(&mut self, version: Version) {
        self.beginnings.insert(version.0);
    }

    pub fn starts_empty(&mut self, task: &Assignment) -> Result<(), String> {
        self.empty_starts += 1;
        self.beginnings.insert(task.fence.0);
        if self.empty_starts <= self.resets + 1 {
            return Ok(());
        }
        Err(format!(
            "task {} of {} starts empty without a reset: {} empty starts, {} resets",
            task.task_id, task.service_name, self.empty_starts, self.resets
        ))
    }

    pub fn starts_on(&self, task: &Assignment, data: Data) -> Result<(), String> {
        match self.beginnings.range(..task.fence.0).next_back() {
            Some(newer) if *newer > data.created_by.0 => Err(format!(
                "task {} of {} starts on an older generation: its data began at index {}, other data at {newer}",
                task.task_id, task.service_name, data.created_by
            )),
            Some(_) | None => Ok(()),
        }
    }
}
