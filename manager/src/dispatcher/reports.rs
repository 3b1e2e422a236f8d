//! Gathers the agents' reports about their tasks into few log entries. Reports are proposed at once
//! if nothing is under way, and otherwise together with all others that arrive until the last batch
//! is committed. Agents repeat all reports in each session, and those that the state has are left out.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::try_join_all;
use muster_core::{apply, command::Command, state::State};
use muster_raft::{
    consensus::proposer,
    replica::{ProposeError, Replica},
};
use muster_types::{assignment::TaskReport, id::NodeId};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// Maximum submissions that wait. The sessions of further ones are held back.
const QUEUED_MAX: usize = 1_024;
/// Number of reports at which a command is full.
const REPORTS_MAX: usize = 500;
/// Maximum size of one submission, and of the reports in a command before its last submission. It
/// is half of what a command may hold, so both together fit.
const BYTES_MAX: usize = (proposer::COMMAND_BYTES_MAX - COMMAND_OVERHEAD_BYTES) / 2;
/// Maximum size of a command apart from its submissions: an id and an envelope for each report, and
/// the command's own.
const COMMAND_OVERHEAD_BYTES: usize = 64 << 10;
/// Maximum reports in one submission. A report with evidence takes up to 8 KiB, so two full
/// submissions fit in a command.
const SUBMISSION_REPORTS_MAX: usize = 50;
const DISK_RETRY: Duration = Duration::from_millis(250);

type CommitSender = oneshot::Sender<Result<(), ProposeError>>;

#[derive(Debug)]
struct Submission {
    node: NodeId,
    reports: Vec<TaskReport>,
    bytes: usize,
    committed: CommitSender,
}

/// Accepts reports from the dispatcher.
#[derive(Clone, Debug)]
pub struct ReportBatcher(mpsc::Sender<Submission>);

pub(crate) struct Service {
    queue: mpsc::Receiver<Submission>,
    replica: Replica,
}

pub(crate) fn new(replica: Replica) -> (ReportBatcher, Service) {
    let (sender, queue) = mpsc::channel(QUEUED_MAX);
    (ReportBatcher(sender), Service { queue, replica })
}

impl ReportBatcher {
    /// Returns once all reports are committed. A report that the state rejects (superseded, or of a
    /// task that is gone) is committed all the same. It is settled and need not be sent again.
    pub async fn submit(&self, node: NodeId, reports: Vec<TaskReport>) -> Result<(), ProposeError> {
        let parts = reports
            .chunks(SUBMISSION_REPORTS_MAX)
            .map(|part| self.submit_part(node, part.to_vec()));
        try_join_all(parts).await.map(|_| ())
    }

    /// Rejects a submission that is too large by itself. Otherwise its whole batch would be
    /// rejected, with the reports of other nodes.
    async fn submit_part(
        &self,
        node: NodeId,
        reports: Vec<TaskReport>,
    ) -> Result<(), ProposeError> {
        let bytes = muster_codec::reports_len(&reports);
        if bytes > BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                max: BYTES_MAX,
            });
        }
        let (committed, waiter) = oneshot::channel();
        let submission = Submission {
            node,
            reports,
            bytes,
            committed,
        };
        self.0
            .send(submission)
            .await
            .map_err(|_closed| ProposeError::Stopping)?;
        waiter.await.unwrap_or(Err(ProposeError::Stopping))
    }
}

impl Service {
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            let first = tokio::select! {
                () = stop.cancelled() => return,
                first = self.queue.recv() => first,
            };
            let Some(first) = first else { return };
            let (mut reports, waiter) = self.gather(first);
            // The previous batch is applied, so the state has all earlier reports.
            self.replica.read(|state| retain_news(state, &mut reports));
            let Some(outcome) = stop.run_until_cancelled(self.commit(reports)).await else {
                return;
            };
            for caller in waiter {
                // A session that closed no longer waits.
                let _ = caller.send(outcome.clone());
            }
        }
    }

    /// Waits for room on the disk. An error would close the sessions, which carry the heartbeats too.
    async fn commit(&self, reports: Vec<(NodeId, TaskReport)>) -> Result<(), ProposeError> {
        if reports.is_empty() {
            return Ok(());
        }
        let command = Command::ReportTasks { reports };
        loop {
            match self.replica.propose(command.clone()).await {
                Err(ProposeError::DiskFull) => sleep(DISK_RETRY).await,
                outcome => return outcome.map(drop),
            }
        }
    }

    fn gather(&mut self, first: Submission) -> (Vec<(NodeId, TaskReport)>, Vec<CommitSender>) {
        let mut reports = Vec::new();
        let mut waiter = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(submission) = next {
            bytes += submission.bytes;
            reports.extend(
                submission
                    .reports
                    .into_iter()
                    .map(|report| (submission.node, report)),
            );
            waiter.push(submission.committed);
            let full = reports.len() >= REPORTS_MAX || bytes >= BYTES_MAX;
            next = if full {
                None
            } else {
                self.queue.try_recv().ok()
            };
        }
        (reports, waiter)
    }
}

/// Removes the reports that would change nothing. A report stays if an earlier one of the batch changes its task.
fn retain_news(state: &State, reports: &mut Vec<(NodeId, TaskReport)>) {
    let mut changed = BTreeSet::new();
    reports.retain(|(node, report)| {
        if !apply::is_report_recorded(state, *node, report) {
            changed.insert(report.task_id);
        }
        changed.contains(&report.task_id)
    });
}
