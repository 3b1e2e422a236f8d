//! The logs of a service or a stack, gathered from the nodes that run its tasks.
//!
//! Called by `Control.ServiceLogs`. Each task's log is read through its node's session, and
//! [`merge`] sorts the lines that were written before the call by time. The relay advances as the
//! caller reads. A slow reader holds the agents back by credit (see
//! [`crate::dispatcher::log_streams`]), and nothing is dropped. A notice line reports each log that
//! cannot be read. This module deliberately does not know the contents of a log line.

mod earlier;
mod merge;
mod scope;
mod source;

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use muster_core::state::State;
use muster_proto::v1;
use muster_raft::changes::debounce::Debouncer;
use muster_types::{
    id::TaskId,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::merge::{Merge, MergeMode, SilenceNotice};
pub(crate) use self::scope::LogScope;
use crate::{
    dispatcher::log_streams::{CREDIT_MAX, Options},
    handle::Handle,
    streams::stopping,
};

/// Maximum delay until a new task's log is opened.
const INTERVAL: Duration = Duration::from_millis(50);
/// Maximum logs that are open at a time for one caller. It covers a stack of 100 services with a
/// few replicas each and their recent history.
const TASKS_MAX: usize = 1024;
/// Maximum chunks that all logs of one caller may send ahead, unless there are more logs: each may
/// send one. A chunk has 64 KiB, or a little more if lines are long.
const CHUNKS_MAX: usize = 512;

pub(crate) struct LogRelay {
    scope: LogScope,
    options: Options,
    timestamps: Timestamps,
    handle: Handle,
    debounce: Debouncer,
    stop: CancellationToken,
    /// Existing tasks whose logs were opened, or left out on request or because of [`TASKS_MAX`].
    handled: BTreeSet<TaskId>,
    lines: Merge,
    next: RelayPhase,
    _place: OwnedSemaphorePermit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timestamps {
    Shown,
    Hidden,
}

/// Next activity of the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayPhase {
    /// Discovers tasks and reads the open logs.
    Follow,
    /// Reads the open logs to their end.
    Finish,
    Done,
}

/// Logs that can be read at present.
struct LogScan {
    /// Tasks whose log exists and is not handled yet. Running tasks come first, then the newest.
    new: Vec<LogSubject>,
    /// Number of all tasks in the scope.
    tasks: usize,
    service_exists: bool,
}

/// Task to which a log belongs.
#[derive(Clone, Debug)]
pub(crate) struct LogSubject {
    pub(crate) task: TaskId,
    pub(crate) slot: Slot,
    pub(crate) name: String,
    pub(crate) node: muster_types::id::NodeId,
}

impl LogSubject {
    /// Returns an empty line of the task's log.
    fn line(&self) -> v1::LogLine {
        v1::LogLine {
            task_id: self.task.to_string(),
            task_name: self.name.clone(),
            node_id: self.node.to_string(),
            ..v1::LogLine::default()
        }
    }

    fn notice(&self, text: &str) -> v1::LogLine {
        v1::LogLine {
            text: format!("{}: {text}\n", self.name).into_bytes(),
            notice: true,
            ..self.line()
        }
    }
}

impl LogRelay {
    pub(crate) fn new(
        handle: &Handle,
        scope: LogScope,
        wanted: &v1::ServiceLogsRequest,
        place: OwnedSemaphorePermit,
    ) -> Self {
        let v1::ServiceLogsRequest {
            follow,
            tail,
            since,
            timestamps,
            only_current,
            ..
        } = *wanted;
        let left_out = if only_current {
            let now = handle.platform.clock.now();
            handle
                .replica
                .read(|state| earlier::tasks(state, &scope, now))
        } else {
            BTreeSet::new()
        };
        let watched = scope.clone();
        Self {
            scope,
            options: Options {
                follow,
                tail,
                since,
            },
            timestamps: if timestamps {
                Timestamps::Shown
            } else {
                Timestamps::Hidden
            },
            handle: handle.clone(),
            debounce: Debouncer::new(
                handle
                    .replica
                    .watch_for(move |touched| watched.is_affected_by(touched)),
                INTERVAL,
            ),
            stop: handle.streams.stop().clone(),
            handled: left_out,
            lines: Merge::new(if follow {
                SilenceNotice::Normal
            } else {
                SilenceNotice::Reported
            }),
            next: RelayPhase::Follow,
            _place: place,
        }
    }

    pub(crate) fn stream(self) -> impl Stream<Item = Result<v1::LogLine, Status>> + Send {
        stream::unfold(self, |mut relay| async move {
            relay.line().await.map(|line| (line, relay))
        })
    }

    async fn line(&mut self) -> Option<Result<v1::LogLine, Status>> {
        loop {
            if self.next == RelayPhase::Done
                || (self.next == RelayPhase::Finish && self.lines.is_empty())
            {
                return None;
            }
            tokio::select! {
                () = self.stop.cancelled() => {
                    self.next = RelayPhase::Done;
                    return Some(Err(stopping()));
                }
                line = self.lines.next(), if !self.lines.is_empty() => {
                    // None means that the last log has closed.
                    let Some(mut line) = line else { continue };
                    if self.timestamps == Timestamps::Hidden {
                        line.timestamp.clear();
                    }
                    return Some(Ok(line));
                }
                () = self.debounce.changed(), if self.next == RelayPhase::Follow => self.inspect(),
            }
        }
    }

    fn inspect(&mut self) {
        let scan = self.handle.replica.read(|state| {
            self.handled.retain(|task| state.task(*task).is_some());
            inspect(state, &self.scope, &self.handled)
        });
        let open = self.lines.open_logs();
        let room = TASKS_MAX.saturating_sub(open);
        if scan.new.len() > room {
            self.notice(format!(
                "more than {TASKS_MAX} tasks have logs, so {} are left out; name a service or a \
                 task to read them",
                scan.new.len() - room
            ));
        }
        // The lines of a task that starts later come after all lines that exist at present.
        let place = if open == 0 {
            MergeMode::InOrder
        } else {
            MergeMode::Live
        };
        let credit = credit(open + scan.new.len());
        self.handled
            .extend(scan.new.iter().map(|subject| subject.task));
        for subject in scan.new.into_iter().take(room) {
            let batches = source::open(&self.handle, subject.clone(), self.options, credit).boxed();
            self.lines.add(subject, batches, place);
        }
        if self.handled.is_empty() && !self.options.follow {
            let noun = self.scope.noun();
            self.notice(match scan.tasks {
                0 => format!("the {noun} has no tasks, so there are no logs"),
                _ => format!(
                    "no task has started yet, so there are no logs; `muster {noun} ps` says why"
                ),
            });
        }
        let only = self.scope.only_task();
        let nothing_to_come = (scan.tasks == 0 && !scan.service_exists)
            || only.is_some_and(|only| self.handled.contains(&only));
        if !self.options.follow || nothing_to_come {
            self.next = RelayPhase::Finish;
        }
    }

    fn notice(&mut self, text: String) {
        let line = v1::LogLine {
            text: format!("{text}\n").into_bytes(),
            notice: true,
            ..v1::LogLine::default()
        };
        self.lines.notice(line);
    }
}

/// Returns the number of chunks that each of `logs` logs may send ahead. Many long logs take no
/// more memory than a few.
fn credit(logs: usize) -> u32 {
    u32::try_from(CHUNKS_MAX / logs.max(1))
        .unwrap_or(CREDIT_MAX)
        .clamp(1, CREDIT_MAX)
}

fn inspect(state: &State, scope: &LogScope, handled: &BTreeSet<TaskId>) -> LogScan {
    let mut new = scope.tasks(state);
    let tasks = new.len();
    new.retain(|task| !handled.contains(&task.id));
    new.sort_by_key(|task| (task.status.state.is_final(), Reverse(task.created_at)));
    LogScan {
        new: new.into_iter().filter_map(subject).collect(),
        tasks,
        service_exists: scope.has_service(state),
    }
}

/// Returns None while there is nothing to read: the container does not exist, has not been started,
/// or is removed.
fn subject(task: &Task) -> Option<LogSubject> {
    let status = &task.status;
    let started = status.running_at.is_some()
        || (status.container_id.is_some() && status.state >= TaskState::Starting);
    let kept = task.desired < DesiredState::Remove || !status.state.is_final();
    match task.node_id {
        Some(node) if started && kept && !status.removed => Some(LogSubject {
            task: task.id,
            slot: task.slot,
            name: task.name(),
            node,
        }),
        Some(_) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_logs_share_what_is_held_for_a_caller() {
        assert_eq!(
            [1, 32, 100, TASKS_MAX].map(credit),
            [CREDIT_MAX, CREDIT_MAX, 5, 1]
        );
        assert!((1..=CHUNKS_MAX).all(|logs| logs * credit(logs) as usize <= CHUNKS_MAX));
    }
}
