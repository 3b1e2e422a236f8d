//! Runs commands in tasks: that of a dump, whose output goes to the volume process, and that of a verification.

use std::{fmt, pin::Pin, time::Duration};

use bytes::BytesMut;
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    net::UnixStream,
    time::{Instant, MissedTickBehavior, interval},
};

use crate::executor::{
    ContainerId, Executor, ExecutorError,
    command::{AttachedCommand, CommandOutput, CommandProcess, CommandSpec},
};

/// The end of the command's messages that a failure shows.
const MESSAGES_BYTES_MAX: usize = 400;
/// Maximum output that is kept in memory after the exit. The buffers of the engines have a few MiB.
const TAIL_BYTES_MAX: usize = 32 << 20;
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A longer pause in reading may outlast the time for which an engine keeps output after the exit.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// An engine hands over at least this much without a reader.
const BUFFERED_BYTES_MIN: usize = 64 << 10;

/// Notices a pause in reading during which the command may have exited with full buffers.
struct PauseWatch {
    read_at: Instant,
    /// The output since the last such pause.
    bytes_since: Option<usize>,
}

impl PauseWatch {
    fn note(&mut self, has_exited: impl FnOnce() -> bool, bytes: usize) {
        let pause = std::mem::replace(&mut self.read_at, Instant::now()).elapsed();
        if pause > PAUSE_MAX && has_exited() {
            // A second pause must not hide the first.
            self.bytes_since = Some(if self.may_lack_output() {
                BUFFERED_BYTES_MIN
            } else {
                0
            });
        }
        self.bytes_since = self.bytes_since.map(|since| since.saturating_add(bytes));
    }

    /// Returns whether the command still runs, and so has lost no output yet. The daemon can stall during the check.
    fn confirm_running(&mut self, has_exited: impl FnOnce() -> bool) -> bool {
        let checked_at = Instant::now();
        let runs = !has_exited();
        if runs {
            self.read_at = checked_at;
        }
        runs
    }

    /// More than the buffers hold shows that the command outlived the pause.
    fn may_lack_output(&self) -> bool {
        self.bytes_since
            .is_some_and(|bytes| (BUFFERED_BYTES_MIN..TAIL_BYTES_MAX).contains(&bytes))
    }
}

/// Stops a command whose backup is cancelled. A dump may hold locks.
struct StopOnDrop(Option<Box<dyn CommandProcess>>);

impl StopOnDrop {
    /// The signal has no effect on a process that runs.
    fn has_exited(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|process| process.signal(nix::libc::SIGCONT).is_err())
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(process) = &self.0 {
            let _ = process.signal(nix::libc::SIGTERM);
        }
    }
}

#[derive(Default)]
struct LastMessages(Vec<u8>);

impl LastMessages {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        self.0
            .drain(..self.0.len().saturating_sub(MESSAGES_BYTES_MAX));
    }
}

impl fmt::Display for LastMessages {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match String::from_utf8_lossy(&self.0).trim() {
            "" => Ok(()),
            text => write!(out, " ({text})"),
        }
    }
}

struct StartedCommand {
    output: BoxStream<'static, Result<CommandOutput, ExecutorError>>,
    process: Box<dyn CommandProcess>,
    /// Stays open until the command has exited.
    input: Pin<Box<dyn AsyncWrite + Send>>,
}

fn of_engine(error: ExecutorError) -> String {
    format!("the command could not run to its end ({error}); check it with `muster exec`")
}

async fn start(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
) -> Result<StartedCommand, String> {
    let spec = CommandSpec {
        argv: super::pipefail::enable(argv)?,
        ..CommandSpec::default()
    };
    match executor.attach(container, spec).await.map_err(of_engine)? {
        AttachedCommand::Streams {
            output,
            process,
            input,
        } => Ok(StartedCommand {
            output,
            process,
            input,
        }),
        AttachedCommand::Detached => Err(of_engine(ExecutorError::Gone)),
    }
}

/// Runs the command of a verification.
pub(super) async fn check(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
) -> Result<(), String> {
    let StartedCommand {
        mut output,
        process,
        input: _input,
    } = start(executor, container, argv).await?;
    let mut said = LastMessages::default();
    while let Some(part) = output.next().await {
        let (CommandOutput::Stdout(bytes) | CommandOutput::Stderr(bytes)) =
            part.map_err(of_engine)?;
        said.push(&bytes);
    }
    match process.exit_code().await.map_err(of_engine)? {
        0 => Ok(()),
        code => Err(format!(
            "the command exited with code {code}{said}; look at the data in a copy, which \
             `muster volume restore --as` makes"
        )),
    }
}

/// Succeeds once the command has succeeded, and all its output is passed on.
pub(super) async fn feed(
    executor: &dyn Executor,
    container: Option<ContainerId>,
    argv: &[String],
    mut data: UnixStream,
) -> Result<(), String> {
    let container = container.ok_or(
        "no task runs with the volume, so its command cannot; start the service, or choose \
         another method",
    )?;
    let StartedCommand {
        mut output,
        process,
        input: _input,
    } = start(executor, &container, argv).await?;
    // The daemon can also stall before it reads for the first time.
    let at_risk_since = process.drops_output_since();
    let mut running = StopOnDrop(Some(process));
    let mut errors = LastMessages::default();
    let mut is_empty = true;
    let mut backlog = BytesMut::new();
    let mut backlog_max = 0;
    let mut checks = interval(EXIT_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pauses = PauseWatch {
        read_at: at_risk_since.unwrap_or_else(Instant::now),
        bytes_since: None,
    };
    loop {
        let part = tokio::select! {
            part = output.next() => part,
            _ = checks.tick() => {
                pauses.note(|| running.has_exited(), 0);
                continue;
            }
        };
        let Some(part) = part else { break };
        match part.map_err(of_engine)? {
            CommandOutput::Stdout(bytes) => {
                pauses.note(|| running.has_exited(), bytes.len());
                is_empty &= bytes.is_empty();
                backlog.extend_from_slice(&bytes);
                while backlog.len() > backlog_max {
                    tokio::select! {
                        () = pass_on(&mut backlog, &mut data) => {}
                        _ = checks.tick() => if !pauses.confirm_running(|| running.has_exited()) {
                            backlog_max = TAIL_BYTES_MAX;
                        },
                    }
                }
            }
            CommandOutput::Stderr(bytes) => errors.push(&bytes),
        }
    }
    let process = running
        .0
        .take()
        .ok_or_else(|| of_engine(ExecutorError::Gone))?;
    match process.exit_code().await.map_err(of_engine)? {
        0 if is_empty => Err(format!(
            "the command wrote nothing{errors}; let it write the backup to its standard output"
        )),
        0 if at_risk_since.is_some() && pauses.may_lack_output() => Err(
            "the daemon stalled while the command exited, so the engine may have dropped the \
                 end of its output; try again"
                .to_owned(),
        ),
        0 => {
            pass_on(&mut backlog, &mut data).await;
            Ok(())
        }
        code => Err(format!(
            "the command exited with code {code}{errors}; check it with `muster exec`"
        )),
    }
}

/// Cancel-safe. If the volume process has exited, it reports why.
async fn pass_on(backlog: &mut BytesMut, data: &mut UnixStream) {
    if data.write_all_buf(backlog).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn neither_a_stall_during_a_check_nor_a_second_pause_hides_a_pause() {
        // The clock has advanced after the first poll.
        let stall = || _ = tokio::time::advance(2 * PAUSE_MAX).now_or_never();
        let mut pauses = PauseWatch {
            read_at: Instant::now(),
            bytes_since: None,
        };
        assert!(pauses.confirm_running(|| {
            stall();
            false
        }));
        pauses.note(|| true, 1 << 20);
        assert!(pauses.may_lack_output());
        stall();
        pauses.note(|| true, 1);
        assert!(pauses.may_lack_output());
    }
}
