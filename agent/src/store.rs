//! Assignments of this node and the progress of each task, on disk. A task begins only once its
//! assignment is durable.
//!
//! Each task has its own file so that damage stays with one task and an operator can read the
//! content. [`open`] reads all files once. After that, [`Writer::run`] is the only writer. It
//! gathers the waiting writes into one batch, and makes every file of the batch durable before it
//! responds to any of the senders. This module knows nothing about containers or managers.

mod files;
pub(crate) mod kept;
mod migrate;
mod sealed;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use muster_types::{assignment::Assignment, health::HealthCheck, id::TaskId, task::TaskStatus};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tracing::error;

pub(crate) use files::StoreError;

use files::Files;

use crate::executor::ContainerId;

/// Maximum number of waiting writes. Senders wait while the queue is full.
const QUEUE_MAX: usize = 256;
/// Maximum number of writes that are made durable together.
const BATCH_MAX: usize = 256;

/// Everything that is stored for one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "migrate::StoredRecord", into = "migrate::StoredRecord")]
pub(crate) struct Record {
    pub(crate) assignment: Arc<Assignment>,
    /// `None` until the task reaches a state that must outlast the daemon: Running or a final
    /// state.
    pub(crate) status: Option<TaskStatus>,
    /// The image's health check at the time when the container was created.
    pub(crate) image_health: Option<HealthCheck>,
}

impl Record {
    pub(crate) fn containers(records: &[Self]) -> BTreeSet<ContainerId> {
        let statuses = records.iter().filter_map(|record| record.status.as_ref());
        statuses
            .filter_map(|status| status.container_id.clone().map(ContainerId))
            .collect()
    }
}

/// Data that a task's actor has to store.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) task_id: TaskId,
    pub(crate) status: Option<TaskStatus>,
    pub(crate) image_health: Option<HealthCheck>,
}

type Done = oneshot::Sender<Result<(), Arc<StoreError>>>;

#[derive(Debug)]
enum WriteRequest {
    Assign(Vec<Arc<Assignment>>, Done),
    Progress(Box<Progress>),
    Forget(TaskId),
}

/// Sends writes to the writer, which exits when the last clone is dropped. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    writes: mpsc::Sender<WriteRequest>,
}

#[derive(Debug)]
pub(crate) struct Writer {
    files: Arc<Files>,
    writes: mpsc::Receiver<WriteRequest>,
    records: BTreeMap<TaskId, Record>,
}

/// Reads every record. Blocking. Damaged files are set aside and logged.
pub(crate) fn open(data_dir: &Path) -> Result<(Store, Writer, Vec<Record>), StoreError> {
    let (files, loaded) = Files::open(data_dir)?;
    let (sender, writes) = mpsc::channel(QUEUE_MAX);
    let records = loaded
        .iter()
        .map(|record| (record.assignment.task_id, record.clone()))
        .collect();
    Ok((
        Store { writes: sender },
        Writer {
            files: Arc::new(files),
            writes,
            records,
        },
        loaded,
    ))
}

impl Store {
    /// Returns once all assignments are durable.
    pub(crate) async fn assign(
        &self,
        assignments: Vec<Arc<Assignment>>,
    ) -> Result<(), Arc<StoreError>> {
        let (done, response) = oneshot::channel();
        if self
            .writes
            .send(WriteRequest::Assign(assignments, done))
            .await
            .is_err()
        {
            return Err(Arc::new(StoreError::Closed));
        }
        response
            .await
            .unwrap_or_else(|_gone| Err(Arc::new(StoreError::Closed)))
    }

    /// Returns before the progress is durable. It can be found out again from the container, though
    /// less exactly.
    pub(crate) async fn progress(&self, progress: Progress) {
        self.put(WriteRequest::Progress(Box::new(progress))).await;
    }

    pub(crate) async fn forget(&self, task: TaskId) {
        self.put(WriteRequest::Forget(task)).await;
    }

    async fn put(&self, write: WriteRequest) {
        if self.writes.send(write).await.is_err() {
            error!("the store has stopped; a change to a task is not saved");
        }
    }
}

impl Writer {
    pub(crate) async fn run(mut self) {
        let mut batch = Vec::new();
        while self.writes.recv_many(&mut batch, BATCH_MAX).await > 0 {
            let mut waiting = Vec::new();
            let touched = self.take_in(batch.drain(..), &mut waiting);
            let result = self.write(touched).await.map_err(Arc::new);
            if let Err(error) = &result {
                error!(%error, cause = ?std::error::Error::source(error), "changes to tasks are not saved");
            }
            for done in waiting {
                // The sender may have been stopped in the meantime.
                let _ = done.send(result.clone());
            }
        }
    }

    fn take_in(
        &mut self,
        batch: impl Iterator<Item = WriteRequest>,
        waiting: &mut Vec<Done>,
    ) -> Vec<TaskId> {
        let mut touched = Vec::new();
        for write in batch {
            match write {
                WriteRequest::Assign(assignments, done) => {
                    for assignment in assignments {
                        touched.push(assignment.task_id);
                        self.records
                            .entry(assignment.task_id)
                            .and_modify(|r| r.assignment = assignment.clone())
                            .or_insert(Record {
                                assignment,
                                status: None,
                                image_health: None,
                            });
                    }
                    waiting.push(done);
                }
                WriteRequest::Progress(progress) => {
                    let Progress {
                        task_id,
                        status,
                        image_health,
                    } = *progress;
                    // Progress of a task that was forgotten in the meantime is not stored.
                    if let Some(record) = self.records.get_mut(&task_id) {
                        record.status = status;
                        record.image_health = image_health;
                        touched.push(task_id);
                    }
                }
                WriteRequest::Forget(task) => {
                    self.records.remove(&task);
                    touched.push(task);
                }
            }
        }
        touched.sort_unstable();
        touched.dedup();
        touched
    }

    async fn write(&self, touched: Vec<TaskId>) -> Result<(), StoreError> {
        let changes: Vec<_> = touched
            .into_iter()
            .map(|task| (task, self.records.get(&task).cloned()))
            .collect();
        let files = self.files.clone();
        match tokio::task::spawn_blocking(move || files.write(&changes)).await {
            Ok(result) => result,
            Err(_panicked) => Err(StoreError::Closed),
        }
    }
}
