//! Assignments that are not on disk yet. They wait here so that a full disk delays neither orders
//! to stop nor changes of the ingress. One write is in flight at a time, with all assignments that
//! waited.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::{assignment::Assignment, id::TaskId};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

use crate::store::{Store, StoreError};

/// Delay before assignments are written again to a disk that rejected them.
const RETRY: Duration = Duration::from_secs(1);

/// Whether the task's actor already knows the assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryState {
    Already,
    /// The actor will also get the number of lease outages at the time of the request. See
    /// [`crate::task::actor::Order`].
    NotYet {
        ordered_after: Option<u64>,
    },
}

/// A write that has completed.
pub(super) struct CompletedWrite {
    batch: Vec<Arc<Assignment>>,
    pub(super) result: Result<(), Arc<StoreError>>,
}

#[derive(Debug, Default)]
pub(super) struct Intake {
    /// Newest assignment of each task.
    waiting: BTreeMap<TaskId, (Arc<Assignment>, DeliveryState)>,
    /// At most one write.
    under_way: JoinSet<CompletedWrite>,
    not_before: Option<Instant>,
}

impl Intake {
    pub(super) fn get(&self, task: TaskId) -> Option<&Assignment> {
        self.waiting.get(&task).map(|(assignment, _)| &**assignment)
    }

    pub(super) fn tasks(&self) -> Vec<TaskId> {
        self.waiting.keys().copied().collect()
    }

    pub(super) fn put(&mut self, assignment: Arc<Assignment>, acted: DeliveryState) {
        self.waiting.insert(assignment.task_id, (assignment, acted));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether an assignment was waiting. It may be on its way to the disk.
    pub(super) fn forget(&mut self, task: TaskId) -> bool {
        self.waiting.remove(&task).is_some()
    }

    /// Writes the waiting assignments and returns the result. Pending while there is nothing to
    /// write. Cancel-safe.
    pub(super) async fn written(&mut self, store: &Store) -> CompletedWrite {
        if self.under_way.is_empty() {
            if self.waiting.is_empty() {
                return std::future::pending().await;
            }
            if let Some(not_before) = self.not_before {
                sleep_until(not_before).await;
                self.not_before = None;
            }
            let batch = self
                .waiting
                .values()
                .map(|(assignment, _)| assignment.clone())
                .collect();
            self.under_way.spawn(write(store.clone(), batch));
        }
        let written = match self.under_way.join_next().await {
            Some(Ok(written)) => written,
            Some(Err(_)) | None => CompletedWrite {
                batch: Vec::new(),
                result: Err(Arc::new(StoreError::Closed)),
            },
        };
        if written.result.is_err() {
            self.not_before = Some(Instant::now() + RETRY);
        }
        written
    }

    /// Returns the written assignments that actors do not know yet. A newer assignment that arrived
    /// during the write keeps waiting.
    pub(super) fn settle(
        &mut self,
        batch: Vec<Arc<Assignment>>,
    ) -> Vec<(Arc<Assignment>, Option<u64>)> {
        let mut undelivered = Vec::new();
        for assignment in batch {
            let Some((waiting, acted)) = self.waiting.get(&assignment.task_id) else {
                continue;
            };
            if !Arc::ptr_eq(waiting, &assignment) {
                continue;
            }
            match acted {
                DeliveryState::Already => {}
                DeliveryState::NotYet { ordered_after } => {
                    undelivered.push((assignment.clone(), *ordered_after))
                }
            }
            self.waiting.remove(&assignment.task_id);
        }
        undelivered
    }
}

impl CompletedWrite {
    pub(super) fn into_batch(self) -> Vec<Arc<Assignment>> {
        self.batch
    }
}

async fn write(store: Store, batch: Vec<Arc<Assignment>>) -> CompletedWrite {
    let result = store.assign(batch.clone()).await;
    CompletedWrite { batch, result }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::fixture::assignment;

    #[test]
    fn an_assignment_that_arrives_during_a_write_waits_for_its_own() {
        let mut intake = Intake::default();
        let older = assignment(1);
        let newer = assignment(1);
        let undelivered = DeliveryState::NotYet {
            ordered_after: None,
        };
        intake.put(older.clone(), undelivered);
        intake.put(newer.clone(), undelivered);
        assert!(intake.settle(vec![older]).is_empty());
        assert_eq!(intake.settle(vec![newer]).len(), 1);
        assert!(intake.is_empty());
    }
}
