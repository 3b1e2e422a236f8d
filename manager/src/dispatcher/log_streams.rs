//! Log streams of one session: the reader of each stream, and the agent's credit.
//!
//! An agent may send only as many chunks ahead of the reader as the stream has credit for. The
//! channel of a stream holds that many chunks and the end, so a chunk always finds room. A slow
//! reader therefore never holds up the session, and no chunk is dropped. If an agent exceeds its
//! credit, its stream is closed, and the reader sees it break off.

use std::collections::BTreeMap;

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use muster_proto::v1::{
    LogEntry,
    agent_message::LogChunk,
    manager_message::{CloseLog, LogCredit, Message, OpenLog},
};
use muster_types::id::TaskId;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Maximum chunks on their way from an agent to a reader. A chunk is at most one message, so this
/// limits the bytes too.
pub(crate) const CREDIT_MAX: u32 = 16;

/// Returns the capacity that the channel of a stream needs. The end needs no credit.
pub(crate) fn parts_max(credit: u32) -> usize {
    credit as usize + 1
}

/// Request of a log reader to a node's session.
#[derive(Debug)]
pub(crate) enum Request {
    Open(OpenRequest),
    /// The reader has taken this many chunks.
    Credit {
        stream: u64,
        chunks: u32,
    },
}

#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub(crate) stream: u64,
    pub(crate) task: TaskId,
    pub(crate) options: Options,
    /// Chunks that the agent may send before the reader has taken one.
    pub(crate) credit: u32,
    /// Channel with room for [`parts_max`] parts.
    pub(crate) sink: mpsc::Sender<LogBatch>,
    /// Cancelled once the stream has no reader.
    pub(crate) abandoned: CancellationToken,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) follow: bool,
    pub(crate) tail: Option<u32>,
    /// Milliseconds since the Unix epoch.
    pub(crate) since: Option<u64>,
}

/// One chunk for a reader. If the channel closes without a part that has an `end`, the stream broke
/// off.
#[derive(Debug, PartialEq)]
pub(crate) struct LogBatch {
    pub(crate) lines: Vec<LogEntry>,
    /// True once everything that was written before the log was opened has arrived.
    pub(crate) caught_up: bool,
    pub(crate) end: Option<Result<(), String>>,
}

#[derive(Debug, Default)]
pub(super) struct LogStreams {
    sinks: BTreeMap<u64, mpsc::Sender<LogBatch>>,
    abandoned: FuturesUnordered<BoxFuture<'static, u64>>,
}

impl LogStreams {
    /// Handles a reader's request, and returns the message for the agent.
    pub(super) fn handle_request(&mut self, request: Request) -> Option<Message> {
        match request {
            Request::Open(OpenRequest {
                stream,
                task,
                options,
                credit,
                sink,
                abandoned,
            }) => {
                self.sinks.insert(stream, sink);
                self.abandoned
                    .push(abandoned.cancelled_owned().map(move |()| stream).boxed());
                let Options {
                    follow,
                    tail,
                    since,
                } = options;
                let task_id = task.to_string();
                Some(Message::OpenLog(OpenLog {
                    stream,
                    task_id,
                    follow,
                    tail,
                    since,
                    credit,
                }))
            }
            Request::Credit { stream, chunks } => self
                .sinks
                .contains_key(&stream)
                .then_some(Message::LogCredit(LogCredit { stream, chunks })),
        }
    }

    /// Passes a chunk on to its reader. Returns a message for the agent if it should stop.
    pub(super) fn handle_chunk(&mut self, chunk: LogChunk) -> Option<Message> {
        let LogChunk {
            stream,
            lines,
            end,
            error,
            caught_up,
        } = chunk;
        // Without a sink, the chunk crossed our `CloseLog`.
        let sink = self.sinks.get(&stream)?;
        let part = LogBatch {
            lines,
            caught_up,
            end: end.then(|| error.map_or(Ok(()), Err)),
        };
        // Full: the agent sent more than its credit. Closed: the reader is gone.
        let taken = sink.try_send(part).is_ok();
        if end || !taken {
            self.sinks.remove(&stream);
        }
        (!taken && !end).then_some(Message::CloseLog(CloseLog { stream }))
    }

    /// Returns the message for the agent once a stream has lost its reader. Cancel-safe.
    pub(super) async fn abandoned(&mut self) -> Message {
        while let Some(stream) = self.abandoned.next().await {
            // The stream may have closed before its reader left.
            if self.sinks.remove(&stream).is_some() {
                return Message::CloseLog(CloseLog { stream });
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: u64 = 7;
    const CREDIT: u32 = 3;

    fn open(streams: &mut LogStreams) -> (mpsc::Receiver<LogBatch>, CancellationToken) {
        let (sink, parts) = mpsc::channel(parts_max(CREDIT));
        let abandoned = CancellationToken::new();
        let options = Options {
            follow: true,
            tail: None,
            since: None,
        };
        let task = TaskId::from_bits(1);
        let credit = CREDIT;
        let open = OpenRequest {
            stream: STREAM,
            task,
            options,
            credit,
            sink,
            abandoned: abandoned.clone(),
        };
        let Some(Message::OpenLog(sent)) = streams.handle_request(Request::Open(open)) else {
            panic!("the agent is notified")
        };
        assert_eq!(sent.credit, CREDIT);
        (parts, abandoned)
    }

    fn chunk(end: bool) -> LogChunk {
        LogChunk {
            stream: STREAM,
            lines: vec![LogEntry::default()],
            end,
            ..LogChunk::default()
        }
    }

    #[test]
    fn a_stream_that_exceeds_its_credit_is_closed_and_the_reader_sees_it() {
        let mut streams = LogStreams::default();
        let (mut parts, _abandoned) = open(&mut streams);
        for _ in 0..parts_max(CREDIT) {
            assert_eq!(streams.handle_chunk(chunk(false)), None);
        }
        assert_eq!(
            streams.handle_chunk(chunk(false)),
            Some(Message::CloseLog(CloseLog { stream: STREAM }))
        );
        assert_eq!(streams.handle_chunk(chunk(false)), None, "notified once");
        for _ in 0..parts_max(CREDIT) {
            assert_eq!(
                parts.try_recv().expect("what came before is kept").end,
                None
            );
        }
        assert_eq!(
            parts.try_recv(),
            Err(mpsc::error::TryRecvError::Disconnected)
        );
    }

    #[tokio::test]
    async fn a_stream_that_nobody_reads_is_closed_at_the_agent() {
        let mut streams = LogStreams::default();
        let (_parts, abandoned) = open(&mut streams);
        abandoned.cancel();
        assert_eq!(
            streams.abandoned().await,
            Message::CloseLog(CloseLog { stream: STREAM })
        );
    }

    #[test]
    fn a_closed_stream_receives_nothing_more() {
        let mut streams = LogStreams::default();
        let (mut parts, _abandoned) = open(&mut streams);
        assert_eq!(streams.handle_chunk(chunk(true)), None);
        assert_eq!(parts.try_recv().expect("the last chunk").end, Some(Ok(())));
        assert_eq!(
            streams.handle_request(Request::Credit {
                stream: STREAM,
                chunks: 1
            }),
            None
        );
    }
}
