//! Commands that somebody runs in a container, with their input, output and terminal.

use std::{fmt, io, pin::Pin};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::{io::AsyncWrite, time::Instant};

use super::Result;

/// Exit code of shells for an executable that does not exist.
pub(crate) const EXIT_MISSING: i32 = 127;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandSpec {
    pub argv: Vec<String>,
    /// Entries are `KEY=value`.
    pub env: Vec<String>,
    pub user: Option<String>,
    pub workdir: Option<String>,
    /// Gives the command a terminal of this size.
    pub terminal: Option<TerminalSize>,
    pub takes_input: bool,
    /// The command runs without input and output, and outlasts its caller.
    pub is_detached: bool,
    pub is_privileged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutput {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// A command that runs.
pub enum AttachedCommand {
    /// Nobody reads its output.
    Detached,
    Streams {
        input: Pin<Box<dyn AsyncWrite + Send>>,
        /// Finishes when the command and its children have closed their output.
        output: BoxStream<'static, Result<CommandOutput>>,
        process: Box<dyn CommandProcess>,
    },
}

impl fmt::Debug for AttachedCommand {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttachedCommand::Detached => out.write_str("Detached"),
            AttachedCommand::Streams { process, .. } => {
                out.debug_tuple("Streams").field(process).finish()
            }
        }
    }
}

#[async_trait]
pub trait CommandProcess: fmt::Debug + Send + Sync {
    async fn resize(&self, size: TerminalSize) -> Result<()>;

    /// Sends a signal to the command. Fails if the command has exited, or if its process is not
    /// visible from this host.
    fn signal(&self, number: i32) -> io::Result<()>;

    /// Returns the earliest time at which the command can have started, if the engine drops output that is still
    /// unread two seconds after the exit.
    fn drops_output_since(&self) -> Option<Instant> {
        None
    }

    /// Returns the exit code once the command has exited.
    async fn exit_code(&self) -> Result<i32>;
}
