//! Commands in containers, each in a process of its own beside the container's shim.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::DirBuilderExt,
    },
    path::PathBuf,
    pin::Pin,
    process::Stdio,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use muster_engine::{Command, Control, ControlRequest, Error, ShimMessage};
use muster_types::task::Evidence;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf, unix::AsyncFd},
    net::unix::pipe,
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, timeout_at},
};

use super::{EmbeddedExecutor, Inner, of_disk, of_engine, running::watched};
use crate::executor::{
    ContainerId, ExecOutput, ExecutorError, Result,
    command::{
        AttachedCommand, CommandOutput, CommandProcess, CommandSpec, EXIT_MISSING, TerminalSize,
    },
};

/// Maximum size of a piece of output.
const PIECE_BYTES: usize = 16 << 10;

/// Maximum wait for more output after the command has exited.
const REST_MAX: Duration = Duration::from_millis(100);

type Channel = Arc<AsyncFd<Control>>;
/// `None` until the command has exited. Then its exit code, or the reason why nobody knows it.
type ExitReceiver = watch::Receiver<Option<std::result::Result<i32, String>>>;

impl EmbeddedExecutor {
    pub(super) async fn command(
        &self,
        container: &ContainerId,
        spec: CommandSpec,
        timeout: Option<Duration>,
    ) -> Result<AttachedCommand> {
        let size = |size: TerminalSize| muster_engine::TerminalSize {
            rows: size.rows,
            columns: size.columns,
        };
        let command = Command {
            args: spec.argv,
            env: spec.env,
            user: spec.user.filter(|user| !user.is_empty()),
            workdir: spec.workdir.filter(|workdir| !workdir.is_empty()),
            terminal: spec.terminal.map(size),
            is_detached: spec.is_detached,
            is_privileged: spec.is_privileged,
            timeout,
        };
        // Says whether the container runs.
        self.running(container).await?;
        let (control, other) = Control::pair().map_err(of_disk)?;
        let id = container.0.clone();
        let written = self.blocking(move |inner| write_command(inner, &id, &command));
        let (args, scratch) = written.await?.map_err(of_disk)?;
        let stream = || {
            if spec.is_detached || spec.terminal.is_some() {
                Stdio::null()
            } else {
                Stdio::piped()
            }
        };
        let mut child = tokio::process::Command::new(self.0.binary.path())
            .args(args)
            .stdin(other)
            .stdout(stream())
            .stderr(stream())
            .spawn()
            .map_err(of_disk)?;
        let outputs = (child.stdout.take(), child.stderr.take());
        // Without this, exited commands would stay in the host's list of processes.
        tokio::spawn(async move {
            let _ = child.wait().await;
            drop(scratch);
        });

        let has_input = spec.takes_input && spec.terminal.is_none() && !spec.is_detached;
        let input = if has_input {
            Some(io::pipe().map_err(of_disk)?)
        } else {
            None
        };
        let carried = input.as_ref().map(|(reader, _)| reader.as_fd());
        control
            .send(&ControlRequest::Begin, carried)
            .map_err(of_disk)?;
        rustix::io::ioctl_fionbio(&control, true).map_err(|error| of_disk(error.into()))?;
        let control: Channel = Arc::new(watched(control, Interest::READABLE).map_err(of_disk)?);
        let terminal = match read_response(&control).await? {
            (ShimMessage::Started, terminal) => terminal,
            (ShimMessage::Failed(error), _) => return Err(of_engine(error)),
            (ShimMessage::Exited(_), _) => return Err(interrupted()),
        };
        if spec.is_detached {
            return Ok(AttachedCommand::Detached);
        }
        let input = input.map(|(_, writer)| OwnedFd::from(writer));
        streams(control, terminal, input, outputs)
    }

    async fn running(&self, container: &ContainerId) -> Result<()> {
        use crate::executor::Executor;
        self.process(container).await.map(drop)
    }

    pub(super) async fn output_of(
        &self,
        container: &ContainerId,
        argv: &[String],
        limit: Duration,
    ) -> Result<ExecOutput> {
        let spec = CommandSpec {
            argv: argv.to_vec(),
            ..CommandSpec::default()
        };
        let deadline = Instant::now() + limit;
        // The start has no timeout. Each further attempt would leave another thread waiting for a disk that hangs.
        let attached = match self.command(container, spec, Some(limit)).await {
            // As if a shell had tried to run it.
            Err(ExecutorError::Rejected(text)) => {
                return Ok(ExecOutput {
                    code: EXIT_MISSING.into(),
                    text,
                });
            }
            Err(ExecutorError::Failed(why)) => return Err(ExecutorError::Unavailable(why)),
            attached => attached?,
        };
        if deadline <= Instant::now() {
            return Err(ExecutorError::Unavailable(format!(
                "it took longer than {} ms to start the command",
                limit.as_millis()
            )));
        }
        let run = async {
            let AttachedCommand::Streams {
                output, process, ..
            } = attached
            else {
                return Err(interrupted());
            };

            let text = collect(output).await?;
            let code = process.exit_code().await?;
            Ok(ExecOutput {
                code: code.into(),
                text,
            })
        };
        timeout_at(deadline, run).await.unwrap_or_else(|_| {
            Err(ExecutorError::Failed(format!(
                "the command {} took longer than {} ms",
                argv.join(" "),
                limit.as_millis()
            )))
        })
    }
}

/// A directory in memory with the files of one command. It is removed when this is dropped.
struct ScratchDirectory(PathBuf);

impl Drop for ScratchDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Writes the command for its process, and returns the arguments of that process. If the engine's disk is full or
/// read-only, it uses memory, so health checks and dumps keep working. Blocks.
fn write_command(
    inner: &Inner,
    id: &str,
    command: &Command,
) -> io::Result<([OsString; 4], Option<ScratchDirectory>)> {
    let dir = inner.containers.dir(id);
    let number: u64 = rand::random();
    match command.write(&dir, &dir, number) {
        Ok(args) => return Ok((args, None)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
        Err(_unwritable) => {}
    }
    let name = format!("muster-command-{number:016x}");
    let path = inner.options.files.with_file_name(name);
    DirBuilder::new().mode(0o700).create(&path)?;
    let scratch = ScratchDirectory(path);
    let args = command.write(&dir, &scratch.0, number)?;
    Ok((args, Some(scratch)))
}

/// Reads the output to EOF but keeps only the beginning.
async fn collect(output: impl Stream<Item = Result<CommandOutput>>) -> Result<String> {
    let mut output = std::pin::pin!(output);
    let mut kept = Vec::new();
    while let Some(piece) = output.next().await {
        let (CommandOutput::Stdout(bytes) | CommandOutput::Stderr(bytes)) = piece?;
        let space = Evidence::TEXT_BYTES_MAX - kept.len();
        kept.extend_from_slice(&bytes[..bytes.len().min(space)]);
    }
    let mut text = String::from_utf8_lossy(&kept).into_owned();
    // Replacement characters for invalid UTF-8 are longer than the original bytes.
    while text.len() > Evidence::TEXT_BYTES_MAX {
        text.pop();
    }
    Ok(text)
}

fn interrupted() -> ExecutorError {
    ExecutorError::Failed("the command's process on the host has exited".to_owned())
}

async fn read_response(control: &Channel) -> Result<(ShimMessage, Option<OwnedFd>)> {
    let receive = |control: &Control| control.receive();
    let read_response = control.async_io(Interest::READABLE, receive).await;
    read_response.map_err(of_disk)?.ok_or_else(interrupted)
}

type Outputs = (
    Option<tokio::process::ChildStdout>,
    Option<tokio::process::ChildStderr>,
);

fn streams(
    control: Channel,
    terminal: Option<OwnedFd>,
    input: Option<OwnedFd>,
    (stdout, stderr): Outputs,
) -> Result<AttachedCommand> {
    let terminal = terminal.map(Terminal::open).transpose().map_err(of_disk)?;
    let process = ShimProcess::follow(control, terminal.clone());
    let input: Pin<Box<dyn AsyncWrite + Send>> = match (&terminal, input) {
        (Some(terminal), _) => Box::pin(terminal.clone()),
        (None, Some(input)) => Box::pin(pipe::Sender::from_owned_fd(input).map_err(of_disk)?),
        (None, None) => Box::pin(tokio::io::sink()),
    };
    let exited = || process.exited.clone();
    let output = match terminal {
        Some(terminal) => pieces(terminal, exited(), CommandOutput::Stdout).boxed(),
        None => {
            let stdout = stdout.map(|read| pieces(read, exited(), CommandOutput::Stdout).boxed());
            let stderr = stderr.map(|read| pieces(read, exited(), CommandOutput::Stderr).boxed());
            stream::select_all(stdout.into_iter().chain(stderr)).boxed()
        }
    };
    Ok(AttachedCommand::Streams {
        input,
        output,
        process: Box::new(process),
    })
}

/// Reads until the output is closed, or until nothing has come for a moment after the command's exit. Its
/// children can keep the output open.
fn pieces(
    read: impl AsyncRead + Send + Unpin + 'static,
    exited: ExitReceiver,
    kind: fn(Bytes) -> CommandOutput,
) -> impl Stream<Item = Result<CommandOutput>> + Send {
    stream::unfold((read, exited), move |(mut read, mut exited)| async move {
        let mut bytes = BytesMut::with_capacity(PIECE_BYTES);
        let late = async {
            // An error means that nobody will report the exit any more.
            let _ = exited.wait_for(Option::is_some).await;
            sleep(REST_MAX).await;
        };
        let length = tokio::select! {
            biased;
            read = read.read_buf(&mut bytes) => read,
            () = late => Ok(0),
        };
        match length {
            // A terminal reports EOF as an error.
            Ok(0) | Err(_) => None,
            Ok(_) => Some((Ok(kind(bytes.freeze())), (read, exited))),
        }
    })
}

#[derive(Debug)]
struct ShimProcess {
    control: Channel,
    terminal: Option<Terminal>,
    exited: ExitReceiver,
    follower: AbortHandle,
}

impl ShimProcess {
    fn follow(control: Channel, terminal: Option<Terminal>) -> Self {
        let (exit_sender, exited) = watch::channel(None);
        let other = Arc::clone(&control);
        let follower = tokio::spawn(async move {
            let exit_result = match read_response(&other).await {
                Ok((ShimMessage::Exited(code), _)) => Ok(code),
                Ok((ShimMessage::Failed(Error::Rejected(why) | Error::Failed(why)), _)) => Err(why),
                Ok((ShimMessage::Started, _)) => Err(interrupted().into_reason()),
                Err(error) => Err(error.into_reason()),
            };
            exit_sender.send_replace(Some(exit_result));
        });
        Self {
            control,
            terminal,
            exited,
            follower: follower.abort_handle(),
        }
    }
}

impl Drop for ShimProcess {
    fn drop(&mut self) {
        // The command gets a hangup when the channel is closed.
        self.follower.abort();
    }
}

#[async_trait]
impl CommandProcess for ShimProcess {
    async fn resize(&self, size: TerminalSize) -> Result<()> {
        let Some(terminal) = &self.terminal else {
            return Ok(());
        };
        let size = Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(terminal.0.get_ref(), size).map_err(|error| of_disk(error.into()))
    }

    fn signal(&self, number: i32) -> io::Result<()> {
        if self.exited.borrow().is_some() {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.control
            .get_ref()
            .send(&ControlRequest::Signal(number), None)
    }

    async fn exit_code(&self) -> Result<i32> {
        let mut exited = self.exited.clone();
        let exit_result = exited.wait_for(Option::is_some).await;
        let exit_result = exit_result.map_err(|_closed| interrupted())?.clone();
        exit_result
            .unwrap_or_else(|| Err(interrupted().into_reason()))
            .map_err(ExecutorError::Failed)
    }
}

/// The master side of a terminal.
#[derive(Clone, Debug)]
pub(super) struct Terminal(Arc<AsyncFd<File>>);

impl Terminal {
    pub(super) fn open(terminal: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&terminal, true)?;
        let both = Interest::READABLE | Interest::WRITABLE;
        Ok(Self(Arc::new(watched(File::from(terminal), both)?)))
    }
}

impl AsyncRead for Terminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let read =
                guard.try_io(|terminal| terminal.get_ref().read(buffer.initialize_unfilled()));
            if let Ok(read) = read {
                return Poll::Ready(read.map(|length| buffer.advance(length)));
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            if let Ok(written) = guard.try_io(|terminal| terminal.get_ref().write(bytes)) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
