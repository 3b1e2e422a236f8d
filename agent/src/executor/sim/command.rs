//! Simulated commands, which exit at once.

use std::io;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};

use crate::executor::{
    ExecOutput, Result,
    command::{AttachedCommand, CommandOutput, CommandProcess, CommandSpec, TerminalSize},
};

pub(super) fn exited(said: ExecOutput, command: &CommandSpec) -> AttachedCommand {
    if command.is_detached {
        return AttachedCommand::Detached;
    }
    let output = CommandOutput::Stdout((said.text + "\n").into());
    AttachedCommand::Streams {
        input: Box::pin(tokio::io::sink()),
        output: stream::iter([Ok(output)]).boxed(),
        process: Box::new(ExitedCommand(i32::try_from(said.code).unwrap_or(i32::MAX))),
    }
}

/// The exit code of a command that has exited.
#[derive(Debug)]
struct ExitedCommand(i32);

#[async_trait]
impl CommandProcess for ExitedCommand {
    async fn resize(&self, _size: TerminalSize) -> Result<()> {
        Ok(())
    }

    fn signal(&self, _number: i32) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    async fn exit_code(&self) -> Result<i32> {
        Ok(self.0)
    }
}
