//! No task starts on an older generation of its volume, and none starts empty after the first one without a reset. None
//! starts on a copy that lacks the writes of an earlier task, unless a restore has given them up.
//!
//! Both are judged by the nodes' disks and the users' requests, not by the replicated state. Tasks are ordered by
//! their fences, because a node may receive an assignment late.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    assignment::Assignment,
    version::{Fence, Version},
};

/// The files that a node has under the name of a volume.
#[derive(Clone, Copy, Debug)]
pub struct VolumeData {
    /// The task that found them empty, or freshly restored.
    pub created_by: Fence,
    /// The number of writes that they have.
    pub writes: u64,
}

/// What has happened to one volume.
#[derive(Debug, Default)]
pub struct VolumeHistory {
    /// Includes those whose outcome is unknown.
    resets: usize,
    empty_starts: usize,
    /// Log indexes at which a generation is known to have begun.
    beginnings: BTreeSet<u64>,
    /// The number of writes to any copy, by the task that began the data.
    writes: BTreeMap<Fence, u64>,
}

impl VolumeHistory {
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

    /// Returns the data of a backup, which begins anew with its first task.
    pub fn starts_restored(&mut self, task: &Assignment) -> VolumeData {
        self.beginnings.insert(task.fence.0);
        VolumeData {
            created_by: task.fence,
            writes: 0,
        }
    }

    pub fn write(&mut self, data: &mut VolumeData) -> Result<(), String> {
        let all = self.writes.entry(data.created_by).or_default();
        *all += 1;
        data.writes += 1;
        if *all == data.writes {
            return Ok(());
        }
        Err(format!(
            "a task runs on a copy that lacks writes: it has {} of {all}",
            data.writes
        ))
    }

    pub fn starts_on(&self, task: &Assignment, data: VolumeData) -> Result<(), String> {
        match self.beginnings.range(..task.fence.0).next_back() {
            Some(newer) if *newer > data.created_by.0 => Err(format!(
                "task {} of {} starts on an older generation: its data began at index {}, other data at {newer}",
                task.task_id, task.service_name, data.created_by
            )),
            Some(_) | None => Ok(()),
        }
    }
}
