//! The log of one task, read through its node's session. A followed log continues in the node's next session.

use std::{sync::Arc, time::Duration};

use futures_util::{Stream, stream};
use muster_proto::{
    log_cursor::{LogCursor, written_at},
    v1,
};
use muster_raft::replica::Replica;
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{LogSubject, merge::Batch};
use crate::{
    dispatcher::{
        log_streams::{LogBatch, OpenRequest, Options, Request, parts_max},
        sessions::Sessions,
    },
    handle::Handle,
    leases::Leases,
    node_copies::NodeCopies,
};

/// Interval at which a followed log checks whether its node is back.
const RETRY: Duration = Duration::from_millis(250);

struct LogSource {
    sessions: Sessions,
    replica: Replica,
    leases: Leases,
    copies: Arc<NodeCopies>,
    subject: LogSubject,
    options: Options,
    credit: u32,
    /// Time at which the log was opened, in milliseconds since the Unix epoch.
    opened_at: u64,
    cursor: LogCursor,
    /// Everything that was written before the log was opened has arrived.
    is_caught_up: bool,
    state: State,
}

enum State {
    New,
    Open(Reader),
    /// The node has no session.
    Waiting,
    Done,
}

/// The log's stream in one session.
struct Reader {
    stream: u64,
    session: mpsc::Sender<Request>,
    parts: mpsc::Receiver<LogBatch>,
    /// Chunks that were read since the agent last got credit.
    uncredited: u32,
    /// Dropped with the reader. The session then stops the agent's stream.
    _guard: DropGuard,
}

/// Returns the lines of the log until its end. A notice reports a log that cannot be read, or that
/// is interrupted.
pub(super) fn open(
    handle: &Handle,
    subject: LogSubject,
    options: Options,
    credit: u32,
) -> impl Stream<Item = Batch> + use<> {
    let source = LogSource {
        sessions: handle.sessions.clone(),
        replica: handle.replica.clone(),
        leases: handle.leases.clone(),
        copies: handle.node_copies.clone(),
        subject,
        options,
        credit,
        opened_at: handle.platform.clock.now().millis(),
        cursor: LogCursor::default(),
        is_caught_up: false,
        state: State::New,
    };
    stream::unfold(Box::new(source), async |mut source| {
        Some((source.next().await?, source))
    })
}

impl LogSource {
    async fn next(&mut self) -> Option<Batch> {
        loop {
            match &mut self.state {
                State::New => match self.request().await {
                    Some(reader) => self.state = State::Open(reader),
                    None => return Some(self.read_copy()),
                },
                State::Open(reader) => {
                    let Some(part) = reader.parts.recv().await else {
                        if !self.options.follow && self.cursor.resume().is_none() && self.has_copy()
                        {
                            return Some(self.read_copy());
                        }
                        return Some(self.interrupt(
                            "the log broke off: its node lost the session",
                            "request the logs again",
                        ));
                    };
                    reader.acknowledge(self.credit).await;
                    return Some(self.take(part));
                }
                State::Waiting => {
                    sleep(RETRY).await;
                    // Closes the log once its container is removed.
                    self.replica
                        .read(|state| super::subject(state.task(self.subject.task)?))?;
                    if let Some(reader) = self.request().await {
                        self.state = State::Open(reader);
                    }
                }
                State::Done => return None,
            }
        }
    }

    fn is_node_down(&self) -> bool {
        self.leases.down_now().contains(&self.subject.node)
    }

    fn has_copy(&self) -> bool {
        !self
            .copies
            .lines(self.subject.node, self.subject.task)
            .is_empty()
    }

    /// Returns the last lines of a node that cannot be reached.
    fn read_copy(&mut self) -> Batch {
        let is_down = self.is_node_down();
        let Options {
            follow,
            tail,
            since,
        } = self.options;
        let mut lines = self.copies.lines(self.subject.node, self.subject.task);
        // After an election, a followed log waits for all lines.
        let wanted = if follow && !is_down {
            0
        } else {
            tail.map_or(usize::MAX, |tail| tail as usize)
        };
        lines.drain(..lines.len().saturating_sub(wanted));
        lines.retain(|line| written_at(&line.timestamp).map(|at| at.millis()) >= since);
        let (cause, next) = if lines.is_empty() {
            (
                "its node has no session with this manager",
                "its log can be read once the node is back",
            )
        } else {
            (
                "its node is unreachable, so these are the last lines that a manager has copied",
                "the whole log can be read once the node is back",
            )
        };
        let mut batch = self.take(LogBatch {
            lines,
            caught_up: false,
            end: None,
        });
        batch.lines.extend(self.interrupt(cause, next).lines);
        Batch {
            caught_up: true,
            ..batch
        }
    }

    /// Closes the log, or prepares a followed one to continue behind its last line.
    fn interrupt(&mut self, cause: &str, mut next: &'static str) -> Batch {
        self.state = State::Done;
        if self.options.follow {
            self.state = State::Waiting;
            next = "the log continues when the node is back";
            let only_new = (self.options.tail == Some(0)).then_some(self.opened_at);
            let since = self.cursor.resume().map(|last| last.millis()).or(only_new);
            if since.is_some() || self.is_caught_up {
                self.options.since = since.max(self.options.since);
                self.options.tail = None;
            }
        }
        Batch {
            caught_up: true,
            ..Batch::of(self.subject.notice(&format!("{cause}; {next}")))
        }
    }

    async fn request(&self) -> Option<Reader> {
        // The session of a host without power stays open for a while.
        let session = self
            .sessions
            .log_requests(self.subject.node)
            .filter(|_| !self.is_node_down())?;
        let stream = self.sessions.log_stream_number();
        let (sink, parts) = mpsc::channel(parts_max(self.credit));
        let abandoned = CancellationToken::new();
        let open = OpenRequest {
            stream,
            task: self.subject.task,
            options: self.options,
            credit: self.credit,
            sink,
            abandoned: abandoned.clone(),
        };
        session.send(Request::Open(open)).await.ok()?;
        Some(Reader {
            stream,
            session,
            parts,
            uncredited: 0,
            _guard: abandoned.drop_guard(),
        })
    }

    fn take(&mut self, part: LogBatch) -> Batch {
        let subject = &self.subject;
        let lines = part.lines.into_iter().map(|entry| v1::LogLine {
            stderr: entry.stderr,
            text: entry.text,
            timestamp: entry.timestamp,
            ..subject.line()
        });
        let mut batch = Batch {
            lines: lines.filter(|line| self.cursor.is_new(line)).collect(),
            caught_up: part.caught_up,
        };
        self.is_caught_up |= part.caught_up;
        if let Some(end) = &part.end {
            self.state = State::Done;
            if let Err(why) = end {
                batch
                    .lines
                    .push_back(subject.notice(&format!("the log cannot be read: {why}")));
            }
        }
        batch
    }
}

impl Reader {
    /// Gives the agent new credit once it has used half of it. It then rarely waits.
    async fn acknowledge(&mut self, credit: u32) {
        self.uncredited += 1;
        if self.uncredited >= (credit / 2).max(1) {
            let chunks = std::mem::take(&mut self.uncredited);
            // If the session is gone, the next read shows it.
            let _ = self
                .session
                .send(Request::Credit {
                    stream: self.stream,
                    chunks,
                })
                .await;
        }
    }
}
