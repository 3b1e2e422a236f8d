//! The logs of a service, gathered from the nodes that run its tasks.
//!
//! Called by `Control.ServiceLogs`. Each task's log is read through its node's session, and
//! [`merge`] sorts the lines that were written before the call by time. The relay advances as the
//! caller reads. A slow reader holds the agents back by credit (see
//! [`crate::dispatcher::log_streams`]), and nothing is dropped. A notice line reports each log that
//! cannot be read. This module deliberately does not know the contents of a log line.

mod merge;
mod source;

use std::{collections::BTreeSet, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    id::TaskId,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::merge::{Merge, MergeMode, Silence};
use crate::{
    api::{control::LogScope, streams::stopping},
    changes::debounce::Debounce,
    dispatcher::log_streams::{CREDIT_MAX, Options},
    manager::Handle,
};

/// Maximum delay until a new task's log is opened.
const INTERVAL: Duration = Duration::from_millis(50);
/// Maximum logs read for one caller.
const TASKS_MAX: usize = 512;
/// Maximum chunks that all logs of one caller may send ahead. A chunk has 64 KiB, or a little more
/// if lines are long.
const CHUNKS_MAX: usize = 512;

pub(crate) struct Relay {
    scope: LogScope,
    options: Options,
    timestamps: Timestamps,
    handle: Handle,
    debounce: Debounce,
    stop: CancellationToken,
    opened: BTreeSet<TaskId>,
    lines: Merge,
    next: Next,
    _place: OwnedSemaphorePermit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timestamps {
    Shown,
    Hidden,
}

/// Next activity of the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Looks for tasks and reads the open logs.
    Follow,
    /// Reads the open logs to their end.
    Finish,
    End,
}

/// Logs that can be read at present.
struct LogScan {
    /// Tasks whose log exists and is not open yet.
    new: Vec<Subject>,
    /// Number of all tasks in the scope.
    tasks: usize,
    service_exists: bool,
}

/// Task to which a log belongs.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) task: TaskId,
    pub(crate) slot: Slot,
    pub(crate) name: String,
    pub(crate) node: muster_types::id::NodeId,
}

impl Subject {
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

impl Relay {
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
            ..
        } = *wanted;
        let service = scope.service;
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
            debounce: Debounce::new(handle.replica.watch(), INTERVAL, move |touched| {
                touched.services.contains(&service)
            }),
            stop: handle.streams.stop().clone(),
            opened: BTreeSet::new(),
            lines: Merge::new(if follow {
                Silence::Normal
            } else {
                Silence::Told
            }),
            next: Next::Follow,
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
            if self.next == Next::End || (self.next == Next::Finish && self.lines.is_empty()) {
                return None;
            }
            tokio::select! {
                () = self.stop.cancelled() => {
                    self.next = Next::End;
                    return Some(Err(stopping()));
                }
                line = self.lines.next(), if !self.lines.is_empty() => {
                    // None means that the last log has ended.
                    let Some(mut line) = line else { continue };
                    if self.timestamps == Timestamps::Hidden {
                        line.timestamp.clear();
                    }
                    return Some(Ok(line));
                }
                () = self.debounce.changed(), if self.next == Next::Follow => self.look(),
            }
        }
    }

    fn look(&mut self) {
        let look = self
            .handle
            .replica
            .read(|state| look(state, &self.scope, &self.opened));
        let room = TASKS_MAX.saturating_sub(self.opened.len());
        if look.new.len() > room && room > 0 {
            self.notice(format!(
                "more than {TASKS_MAX} tasks have logs; name a task to read one of the others"
            ));
        }
        // The lines of a task that starts later come after all lines that exist at present.
        let place = if self.opened.is_empty() {
            MergeMode::InOrder
        } else {
            MergeMode::Live
        };
        let new: Vec<Subject> = look.new.into_iter().take(room).collect();
        let credit = credit(self.opened.len() + new.len());
        for subject in new {
            self.opened.insert(subject.task);
            let batches = source::open(&self.handle, subject.clone(), self.options, credit).boxed();
            self.lines.add(subject, batches, place);
        }
        if self.opened.is_empty() && !self.options.follow {
            self.notice(match look.tasks {
                0 => "the service has no tasks, so there are no logs".to_owned(),
                _ => "no task has started yet, so there are no logs; `muster service ps` says why"
                    .to_owned(),
            });
        }
        let nothing_to_come = (look.tasks == 0 && !look.service_exists)
            || self
                .scope
                .task
                .is_some_and(|only| self.opened.contains(&only));
        if !self.options.follow || nothing_to_come {
            self.next = Next::Finish;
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

fn look(state: &State, scope: &LogScope, opened: &BTreeSet<TaskId>) -> LogScan {
    let new = scope
        .tasks(state)
        .filter(|task| !opened.contains(&task.id))
        .filter_map(subject)
        .collect();
    LogScan {
        new,
        tasks: scope.tasks(state).count(),
        service_exists: state.service(scope.service).is_some(),
    }
}

/// Returns None while there is nothing to read: the container does not exist, has not been started,
/// or is removed.
fn subject(task: &Task) -> Option<Subject> {
    let status = &task.status;
    let started = status.running_at.is_some()
        || (status.container_id.is_some() && status.state >= TaskState::Starting);
    let kept = task.desired < DesiredState::Remove || !status.state.is_final();
    match task.node_id {
        Some(node) if started && kept && !status.removed => Some(Subject {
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
        assert!((1..=TASKS_MAX).all(|logs| logs * credit(logs) as usize <= CHUNKS_MAX));
    }
}
