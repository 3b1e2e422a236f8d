//! Runs a user's command in a task, to dump a volume for a backup, to load a dump, or to verify a restored copy.
//!
//! [`feed`] passes the output of a dump to the volume process, and [`check`] runs the command of a verification. A dump
//! succeeds only if the command exits with code 0 and has written something, and if no output can have been lost.
//!
//! An engine may drop the unread output a short time after the command has exited. So [`feed`] reads the remaining
//! output into memory once it notices the exit, and fails if the daemon has stalled for too long around that moment.

use std::{fmt, io, path::Path, pin::Pin, time::Duration};

use bytes::BytesMut;
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::UnixStream,
    time::{Instant, MissedTickBehavior, interval},
};

use crate::executor::{
    ContainerId, Executor, ExecutorError,
    command::{AttachedCommand, CommandOutput, CommandProcess, CommandSpec},
};

/// Maximum number of bytes from the end of the command's messages that an error shows.
const MESSAGES_BYTES_MAX: usize = 400;
/// Maximum number of bytes from the end of the output that a successful verification shows.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// Size of one read from a dump.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum output that is kept in memory after the exit. The buffers of the engines have a few MiB.
const TAIL_BYTES_MAX: usize = 32 << 20;
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A longer pause in reading may outlast the time for which an engine keeps output after the exit.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// Amount of output that an engine delivers in any case, even if nobody reads it in time.
const BUFFERED_BYTES_MIN: usize = 64 << 10;

/// Detects a pause in reading during which the command may have exited while the engine's buffers were full.
struct PauseWatch {
    /// The last time at which no output was at risk, because it was read or because the command still ran.
    read_at: Instant,
    /// The number of bytes that were read since the last such pause. `None` if there has been none.
    bytes_since: Option<usize>,
}

impl PauseWatch {
    /// Records that `bytes` were read just now. Zero means that the daemon was ready to read, but there was no output.
    fn record_read(&mut self, has_exited: impl FnOnce() -> bool, bytes: usize) {
        let pause = std::mem::replace(&mut self.read_at, Instant::now()).elapsed();
        if pause > PAUSE_MAX && has_exited() {
            // If an earlier pause may have lost output, the count starts at a value that still says so.
            let initial_bytes = if self.may_lack_output() {
                BUFFERED_BYTES_MIN
            } else {
                0
            };
            self.bytes_since = Some(initial_bytes);
        }
        self.bytes_since = self.bytes_since.map(|since| since.saturating_add(bytes));
    }

    /// Returns whether the command still runs, and so has lost no output yet. The time is taken before the check,
    /// because the daemon can stall during it.
    fn confirm_running(&mut self, has_exited: impl FnOnce() -> bool) -> bool {
        let checked_at = Instant::now();
        let runs = !has_exited();
        if runs {
            self.read_at = checked_at;
        }
        runs
    }

    /// Returns whether the engine may have dropped output during a pause. Little output after the pause shows that
    /// nothing had to be dropped. More output than the buffers hold shows that the command outlived the pause.
    fn may_lack_output(&self) -> bool {
        self.bytes_since
            .is_some_and(|bytes| (BUFFERED_BYTES_MIN..TAIL_BYTES_MAX).contains(&bytes))
    }
}

/// Stops the command if its backup is cancelled, because a dump may hold locks in a database.
struct StopOnDrop(Option<Box<dyn CommandProcess>>);

impl StopOnDrop {
    /// Probes the process with `SIGCONT`, which has no effect on a running process.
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

/// The end of a command's messages. It is displayed in parentheses, or not at all if it is empty.
#[derive(Default)]
struct LastMessages(Vec<u8>);

impl LastMessages {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        self.0
            .drain(..self.0.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
}

impl fmt::Display for LastMessages {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = self.0.len().saturating_sub(MESSAGES_BYTES_MAX);
        match String::from_utf8_lossy(&self.0[start..]).trim() {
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

fn engine_error(error: ExecutorError) -> String {
    format!(
        "the command could not run to its end ({error}); check it with `muster exec SERVICE COMMAND`"
    )
}

async fn start(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
    takes_input: bool,
) -> Result<StartedCommand, String> {
    let spec = CommandSpec {
        argv: super::pipefail::enable(argv)?,
        takes_input,
        ..CommandSpec::default()
    };
    match executor
        .attach(container, spec)
        .await
        .map_err(engine_error)?
    {
        AttachedCommand::Streams {
            output,
            process,
            input,
        } => Ok(StartedCommand {
            output,
            process,
            input,
        }),
        AttachedCommand::Detached => Err(engine_error(ExecutorError::Gone)),
    }
}

/// Reads all output of a command, and returns its exit code with the end of that output.
async fn wait_for_exit(
    mut output: BoxStream<'static, Result<CommandOutput, ExecutorError>>,
    process: Box<dyn CommandProcess>,
) -> Result<(i32, LastMessages), String> {
    let mut messages = LastMessages::default();
    while let Some(part) = output.next().await {
        let (CommandOutput::Stdout(bytes) | CommandOutput::Stderr(bytes)) =
            part.map_err(engine_error)?;
        messages.push(&bytes);
    }
    let code = process.exit_code().await.map_err(engine_error)?;
    Ok((code, messages))
}

/// Runs the command of a verification, and returns the end of its output.
pub(super) async fn check(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
) -> Result<String, String> {
    let StartedCommand {
        output,
        process,
        input: _input,
    } = start(executor, container, argv, false).await?;
    match wait_for_exit(output, process).await? {
        (0, messages) => Ok(String::from_utf8_lossy(&messages.0).into_owned()),
        (code, messages) => Err(format!(
            "the command exited with code {code}{messages}; look at the data in a copy, which \
             `muster volume restore --as` makes"
        )),
    }
}

/// Runs the command that loads a dump, with the file `dump` as its standard input.
pub(super) async fn load(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
    dump: &Path,
) -> Result<(), String> {
    let unreadable =
        |error: io::Error| format!("the dump cannot be read ({error}); check the node's disk");
    let file = File::open(dump).await.map_err(unreadable)?;
    let StartedCommand {
        output,
        process,
        input,
    } = start(executor, container, argv, true).await?;
    let mut exit = std::pin::pin!(wait_for_exit(output, process));
    let (code, messages) = tokio::select! {
        exited = &mut exit => exited?,
        sent = send(file, input) => {
            sent.map_err(unreadable)?;
            exit.await?
        }
    };
    if code == 0 {
        return Ok(());
    }
    Err(format!(
        "the restore command exited with code {code}{messages}; correct the command, or give the \
         service a health check if its server was not ready"
    ))
}

/// Writes a file to the input of a command, and closes that input. Fails only if the file cannot be read. If the
/// command stops reading, its exit code decides.
async fn send(mut file: File, mut input: Pin<Box<dyn AsyncWrite + Send>>) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = file.read(&mut chunk).await?;
        if count == 0 || input.write_all(&chunk[..count]).await.is_err() {
            break;
        }
    }
    let _ = input.flush().await;
    let _ = input.shutdown().await;
    Ok(())
}

/// Runs the command of a dump, and writes its standard output to `data`. Succeeds once the command has succeeded and
/// all of its output has been written.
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
    } = start(executor, &container, argv, false).await?;
    // The daemon can also stall before it reads for the first time.
    let at_risk_since = process.drops_output_since();
    let mut running = StopOnDrop(Some(process));
    let mut errors = LastMessages::default();
    let mut is_empty = true;
    let mut backlog = BytesMut::new();
    // While the command runs, nothing is buffered here, so a slow upload slows the command down.
    let mut backlog_max = 0;
    let mut checks = interval(EXIT_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pause_watch = PauseWatch {
        read_at: at_risk_since.unwrap_or_else(Instant::now),
        bytes_since: None,
    };
    loop {
        let part = tokio::select! {
            part = output.next() => part,
            _ = checks.tick() => {
                pause_watch.record_read(|| running.has_exited(), 0);
                continue;
            }
        };
        let Some(part) = part else { break };
        match part.map_err(engine_error)? {
            CommandOutput::Stdout(bytes) => {
                pause_watch.record_read(|| running.has_exited(), bytes.len());
                is_empty &= bytes.is_empty();
                backlog.extend_from_slice(&bytes);
                while backlog.len() > backlog_max {
                    tokio::select! {
                        () = pass_on(&mut backlog, &mut data) => {}
                        _ = checks.tick() => if !pause_watch.confirm_running(|| running.has_exited()) {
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
        .ok_or_else(|| engine_error(ExecutorError::Gone))?;
    match process.exit_code().await.map_err(engine_error)? {
        0 if is_empty => Err(format!(
            "the command wrote nothing{errors}; let it write the backup to its standard output"
        )),
        0 if at_risk_since.is_some() && pause_watch.may_lack_output() => Err(
            "the daemon stalled while the command exited, so the engine may have dropped the \
                 end of its output; try again"
                .to_owned(),
        ),
        0 => {
            pass_on(&mut backlog, &mut data).await;
            Ok(())
        }
        code => Err(format!(
            "the command exited with code {code}{errors}; check it with `muster exec SERVICE COMMAND`"
        )),
    }
}

/// Writes the backlog to the volume process. Cancel-safe. Never returns if that process has exited, because its own
/// status then reports the cause.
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
        let mut pause_watch = PauseWatch {
            read_at: Instant::now(),
            bytes_since: None,
        };
        assert!(pause_watch.confirm_running(|| {
            stall();
            false
        }));
        pause_watch.record_read(|| true, 1 << 20);
        assert!(pause_watch.may_lack_output());
        stall();
        pause_watch.record_read(|| true, 1);
        assert!(pause_watch.may_lack_output());
    }
}
