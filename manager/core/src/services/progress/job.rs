//! Counts the slots of a job for lists of services.

use muster_types::{progress::SlotPhase, service::Service, task::Task};

use super::{
    Down,
    slots::{self, VersionFilter},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    /// Slots that have not succeeded yet.
    pub open: usize,
    /// Slots whose restart policy allows no further attempt. The job cannot succeed.
    pub failed: usize,
}

/// `tasks` must have all tasks of the job.
#[must_use]
pub fn job_counts(service: &Service, tasks: &[&Task], down: &Down) -> JobCounts {
    let slots = slots::of(service, tasks, down, VersionFilter::Present);
    JobCounts {
        open: slots.len() - slots::count(&slots, SlotPhase::Complete),
        failed: slots::count(&slots, SlotPhase::GivenUp),
    }
}
