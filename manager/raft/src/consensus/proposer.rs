//! The one task that writes to the Raft log. It proposes the waiting commands as one entry, as many
//! as fit: at once when the log is free, and in growing batches while it is busy. A further entry
//! begins beside one that is under way only if it carries as many commands, because each entry
//! costs every manager a write and a message, whatever its size.
//!
//! The task also sets the timestamps. All commands of a batch have the same one, and a later batch
//! never has an earlier one, unless [`Command::SetClockBack`] comes in between.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_core::{
    command::{Command, CommandEntry},
    state::CommandOutcome,
};
use muster_types::{id::RequestId, lock::MutexExt, time::Timestamp};
use openraft::error::{ClientWriteError, Fatal, RaftError};
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{
        Batch, Raft,
        leadership::{Leadership, elsewhere},
        propose_error::ProposeError,
    },
    failure::Failure,
    platform::{clock::Clock, tasks},
};

/// Maximum proposals that wait. Further callers are held back.
pub(crate) const QUEUED_MAX: usize = 1_024;
/// Maximum commands in one entry.
const BATCH_MAX: usize = 256;
/// Maximum size of one command, and of a batch before its last command. With the last command, an
/// entry stays below the transport's limit of 4 MiB.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// In-flight limit for entries: one is being written here, and one is on its way to the others.
pub(crate) const IN_FLIGHT_MAX: usize = 2;

/// Maximum wait for entries in flight when this manager stops. Without a majority they may never be
/// completed.
const STOP_GRACE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) request: Option<RequestId>,
    pub(crate) call: Option<Box<muster_types::audit::AuditedCall>>,
    pub(crate) command: Command,
    /// Encoded size of the command.
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
    pub(crate) response: oneshot::Sender<Result<CommandOutcome, ProposeError>>,
}

type ResponseSenders = Vec<oneshot::Sender<Result<CommandOutcome, ProposeError>>>;

pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) queue: mpsc::Receiver<Proposal>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) failure: Failure,
    /// [`IN_FLIGHT_MAX`] permits. Taking all of them holds back every proposal.
    pub(crate) in_flight: Arc<Semaphore>,
    /// The time of a [`Command::SetClockBack`] that is under way. `clock` still has the wrong time, which an entry
    /// behind that command would bring back.
    pub(crate) set_back_to: Arc<Mutex<Option<Timestamp>>>,
}

/// Returns the encoded size of a command, or rejects a command that is too large.
pub(crate) fn checked_len(command: &Command) -> Result<usize, ProposeError> {
    let bytes = muster_codec::command_len(command);
    let max = COMMAND_BYTES_MAX;
    if bytes > max {
        return Err(ProposeError::TooLarge { bytes, max });
    }
    Ok(bytes)
}

pub(crate) fn stopped(fatal: &Fatal<u64>, failure: &Failure) -> ProposeError {
    match (fatal, failure.get()) {
        (_, Some(why)) => ProposeError::Failed(why),
        (Fatal::Stopped, None) => ProposeError::Stopping,
        (Fatal::StorageError(_) | Fatal::Panicked, None) => {
            ProposeError::Failed(fatal.to_string().into())
        }
    }
}

impl Proposer {
    /// Runs until shutdown, or until the last [`crate::replica::Replica`] is gone. Entries in
    /// flight are completed first. After [`STOP_GRACE`] the rest is reported as unconfirmed.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut waiting = VecDeque::new();
        // Each task returns the number of its commands.
        let mut under_way: JoinSet<usize> = JoinSet::new();
        let mut commands_under_way = 0;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                permit = self.in_flight.clone().acquire_owned(),
                    if is_worth_an_entry(waiting.len(), commands_under_way) => {
                    let batch = take_batch(&mut waiting);
                    let commands = batch.len();
                    let written = self.write(batch, stop.clone());
                    commands_under_way += commands;
                    under_way.spawn(tasks::inherit(async move {
                        written.await;
                        drop(permit);
                        commands
                    }));
                }
                Some(done) = under_way.join_next(), if !under_way.is_empty() => match done {
                    Ok(commands) => commands_under_way = commands_under_way.saturating_sub(commands),
                    // The task panicked. Its callers learn this when their channels close.
                    Err(_panic) => commands_under_way = 0,
                },
                received = self.queue.recv(), if waiting.len() < BATCH_MAX => match received {
                    Some(proposal) => {
                        waiting.push_back(proposal);
                        while waiting.len() < BATCH_MAX && let Ok(more) = self.queue.try_recv() {
                            waiting.push_back(more);
                        }
                    }
                    None => break,
                },
            }
        }
        // Dropping the waiting proposals notifies their callers that the manager stops.
        drop(waiting);
        while under_way.join_next().await.is_some() {}
    }

    fn write(
        &self,
        proposals: Vec<Proposal>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<> {
        let deadline = proposals
            .iter()
            .map(|proposal| proposal.deadline)
            .max()
            .unwrap_or_else(Instant::now);
        let own_target = proposals
            .iter()
            .find_map(|proposal| target_of(&proposal.command));
        let set_back_to = Arc::clone(&self.set_back_to);
        if own_target.is_some() {
            *set_back_to.locked() = own_target;
        }
        let target = *set_back_to.locked();
        let at = target.unwrap_or_else(|| self.clock.now());
        let mut entries = Vec::new();
        let mut responses = ResponseSenders::new();
        for Proposal {
            call,
            request,
            command,
            response,
            bytes: _,
            deadline: _,
        } in proposals
        {
            entries.push(CommandEntry {
                call,
                ..CommandEntry::new(at, request, command)
            });
            responses.push(response);
        }
        let batch = Batch::new(entries);
        debug_assert!(batch.survives_encoding(), "{batch:?} does not come back");
        let raft = self.raft.clone();
        let leadership = self.leadership.clone();
        let failure = self.failure.clone();
        async move {
            let written = tokio::select! {
                biased;
                written = write(raft, leadership, failure, deadline, batch) => written,
                () = sleep_until(deadline) => Err(ProposeError::Unconfirmed),
                () = async { stop.cancelled().await; sleep(STOP_GRACE).await } => Err(ProposeError::Unconfirmed),
            };
            if own_target.is_some() {
                *set_back_to.locked() = None;
            }
            respond(responses, written);
        }
    }
}

/// Returns the time to which the command sets the state's time back.
fn target_of(command: &Command) -> Option<Timestamp> {
    if let Command::SetClockBack { to, .. } = command {
        Some(*to)
    } else {
        None
    }
}

fn is_worth_an_entry(waiting: usize, under_way: usize) -> bool {
    waiting > 0 && waiting >= under_way.min(BATCH_MAX)
}

fn take_batch(waiting: &mut VecDeque<Proposal>) -> Vec<Proposal> {
    let mut bytes = 0;
    let fitting = waiting
        .iter()
        .take(BATCH_MAX)
        .take_while(|proposal| {
            let fits = bytes < COMMAND_BYTES_MAX;
            bytes += proposal.bytes;
            fits
        })
        .count();
    waiting.drain(..fitting).collect()
}

/// Writes a batch, and repeats it if openraft rejects it. Openraft nearly always rejects before it
/// touches the log. However, an entry that was overwritten by a new leader's entry is rejected in
/// the same way, and may survive on another manager and be committed later. Each command must
/// therefore tolerate being committed twice: a user's command carries its request id, a plan its
/// term, and a report its fence.
async fn write(
    raft: Raft,
    mut leadership: watch::Receiver<Leadership>,
    failure: Failure,
    deadline: Instant,
    batch: Batch,
) -> Result<Vec<CommandOutcome>, ProposeError> {
    loop {
        let rejected = match raft.client_write(batch.clone()).await {
            Ok(written) => return Ok(written.data.0),
            Err(rejected) => rejected,
        };
        match rejected {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                elsewhere(&mut leadership, forward.leader_node, deadline).await?;
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(_)) => {
                return Err(ProposeError::Unconfirmed);
            }
            RaftError::Fatal(fatal) => return Err(stopped(&fatal, &failure)),
        }
    }
}

fn respond(responses: ResponseSenders, written: Result<Vec<CommandOutcome>, ProposeError>) {
    match written {
        Ok(outcomes) => {
            debug_assert_eq!(
                responses.len(),
                outcomes.len(),
                "one outcome for each command"
            );
            for (caller, outcome) in responses.into_iter().zip(outcomes) {
                // A caller that gave up has dropped its receiver.
                let _ = caller.send(Ok(outcome));
            }
        }
        Err(why) => {
            for caller in responses {
                let _ = caller.send(Err(why.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_begins_if_the_log_is_idle_or_it_is_as_large_as_those_in_flight() {
        assert!(is_worth_an_entry(1, 0) && !is_worth_an_entry(0, 0));
        assert!(
            is_worth_an_entry(1, 1),
            "two clients do not wait for each other"
        );
        assert!(!is_worth_an_entry(31, 32) && is_worth_an_entry(32, 32));
        assert!(
            is_worth_an_entry(BATCH_MAX, 2 * BATCH_MAX),
            "no more can wait"
        );
    }
}
