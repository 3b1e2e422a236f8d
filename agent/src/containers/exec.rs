//! Moves the input and output of a command between its process and the caller.

use std::pin::Pin;

use futures_util::{Stream, StreamExt, stream::BoxStream};
use muster_proto::v1::{self, exec_input::Message};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::rejected;
use crate::executor::{
    self,
    command::{AttachedCommand, CommandOutput, CommandProcess, CommandSpec, TerminalSize},
};

/// Maximum pieces of output that wait for the caller. The command then waits, too.
const PIECES_MAX: usize = 8;

type Input = Pin<Box<dyn AsyncWrite + Send>>;
type Output = BoxStream<'static, executor::Result<CommandOutput>>;
type OutputSender = mpsc::Sender<Result<v1::ExecOutput, Status>>;

/// Returns the beginning of a call.
pub(super) fn begin(first: Option<v1::ExecInput>) -> Result<v1::exec_input::Begin, Status> {
    match first.and_then(|first| first.message) {
        Some(Message::Begin(begin)) => Ok(begin),
        _ => Err(Status::invalid_argument(
            "the first message must say which command to run",
        )),
    }
}

pub(super) fn command(begin: v1::exec_input::Begin) -> Result<CommandSpec, Status> {
    if begin.command.is_empty() {
        return Err(Status::invalid_argument("there is no command to run"));
    }
    Ok(CommandSpec {
        argv: begin.command,
        env: begin.env,
        user: begin.user,
        workdir: begin.workdir,
        terminal: begin.terminal.as_ref().map(size),
        takes_input: begin.input,
        is_detached: begin.detach,
        is_privileged: begin.privileged,
    })
}

fn size(size: &v1::TerminalSize) -> TerminalSize {
    let limited = |number| u16::try_from(number).unwrap_or(u16::MAX);
    TerminalSize {
        rows: limited(size.rows),
        columns: limited(size.columns),
    }
}

/// A command that has begun. It gets a hangup if nobody follows it until it exits: the caller has gone, or
/// this daemon stops.
pub(super) struct RunningCommand {
    input: Option<Input>,
    output: Output,
    process: Box<dyn CommandProcess>,
    has_exited: bool,
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if !self.has_exited
            && let Err(error) = self.process.signal(nix::libc::SIGHUP)
        {
            tracing::debug!(%error, "a command without a caller keeps running");
        }
    }
}

impl RunningCommand {
    /// Returns None for a detached command.
    pub(super) fn new(attached: AttachedCommand) -> Option<Self> {
        match attached {
            AttachedCommand::Detached => None,
            AttachedCommand::Streams {
                input,
                output,
                process,
            } => Some(Self {
                input: Some(input),
                output,
                process,
                has_exited: false,
            }),
        }
    }

    fn finish(&mut self, last: &Result<v1::ExecOutput, Status>) {
        self.has_exited = last.is_ok();
    }

    /// Returns the responses to the caller. The last one is the exit code or an error. The command stops
    /// with a hangup once the caller is `dismissed` as a manager.
    pub(super) fn follow(
        mut self,
        messages: Streaming<v1::ExecInput>,
        dismissed: impl Future<Output = ()> + Send + 'static,
    ) -> impl Stream<Item = Result<v1::ExecOutput, Status>> + Send {
        let (responses, receiver) = mpsc::channel(PIECES_MAX);
        tokio::spawn(async move {
            let input = &mut self.input;
            let output = &mut self.output;
            let finished = tokio::select! {
                () = responses.closed() => None,
                () = dismissed => None,
                () = feed(messages, input, &*self.process) => None,
                finished = relay(output, &responses, &*self.process) => finished,
            };
            if let Some(last) = finished {
                self.finish(&last);
                // A caller that has gone needs no exit code.
                drop(responses.send(last).await);
            }
        });
        ReceiverStream::new(receiver)
    }
}

/// Passes on the caller's messages. Never returns, because a command may go on without input.
async fn feed(
    mut messages: Streaming<v1::ExecInput>,
    input: &mut Option<Input>,
    process: &dyn CommandProcess,
) {
    while let Ok(Some(message)) = messages.message().await {
        match message.message {
            Some(Message::Input(bytes)) => {
                if let Some(open) = input.as_mut()
                    && open.write_all(&bytes).await.is_err()
                {
                    // The command reads no further.
                    *input = None;
                }
            }
            Some(Message::InputEnded(_)) => {
                if let Some(mut open) = input.take() {
                    drop(open.shutdown().await);
                }
            }
            Some(Message::Resized(new)) => {
                if let Err(error) = process.resize(size(&new)).await {
                    tracing::debug!(%error, "cannot resize a command's terminal");
                }
            }
            Some(Message::Signal(number)) => {
                let number = i32::try_from(number).unwrap_or(0);
                if let Err(error) = process.signal(number) {
                    tracing::debug!(%error, number, "a signal did not reach its command");
                }
            }
            Some(Message::Begin(_)) | None => {}
        }
    }
    std::future::pending().await
}

/// Passes on the output, and returns the last response. Returns None if the caller has gone.
async fn relay(
    output: &mut Output,
    responses: &OutputSender,
    process: &dyn CommandProcess,
) -> Option<Result<v1::ExecOutput, Status>> {
    use v1::exec_output::Message;
    let response = |message| v1::ExecOutput {
        message: Some(message),
    };
    while let Some(piece) = output.next().await {
        let piece = match piece {
            Ok(CommandOutput::Stdout(bytes)) => Message::Stdout(bytes.into()),
            Ok(CommandOutput::Stderr(bytes)) => Message::Stderr(bytes.into()),
            Err(error) => return Some(Err(rejected(&error))),
        };
        responses.send(Ok(response(piece))).await.ok()?;
    }
    let code = process.exit_code().await;
    Some(
        code.map(|code| response(Message::Exited(code)))
            .map_err(|error| rejected(&error)),
    )
}
