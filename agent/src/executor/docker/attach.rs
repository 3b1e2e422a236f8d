//! Commands with input and output. `bollard` takes raw output of a terminal for framed output if it
//! begins with a small byte, so this module reads the stream itself.

use std::{fs, io, os::fd::OwnedFd, path::Path, time::Duration};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    errors::Error,
    exec::{CreateExecOptions, StartExecOptions},
    models::ContainerInspectResponse,
    query_parameters::ResizeExecOptions,
};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use muster_dial::docker::{Upgrade, upgrade};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, BufReader},
    net::unix::OwnedWriteHalf,
    time::{Instant, sleep, timeout},
};

use super::{RESPONSE_TIMEOUT, client, failure};
use crate::executor::{
    ContainerId, ExecutorError, Result,
    command::{AttachedCommand, CommandOutput, CommandProcess, CommandSpec, TerminalSize},
};

/// Without keys of our own, the engine detaches a terminal at Ctrl-P Ctrl-Q and holds each Ctrl-P back.
/// Nobody types these.
const DETACH_KEYS: &str = "ctrl-@,ctrl-@,ctrl-@,ctrl-@,ctrl-@,ctrl-@,ctrl-@,ctrl-@";
/// Maximum size of a piece of output.
const PIECE_BYTES: usize = 16 << 10;
/// Interval between two checks whether a command has started or exited. The engine reports neither
/// by itself.
const POLL: Duration = Duration::from_millis(10);
/// Maximum questions until the engine names the process of a command.
const START_POLLS: usize = 200;
const POLL_MAX: Duration = Duration::from_millis(500);

pub(super) async fn attach(
    socket: &Path,
    client: Client,
    container: &ContainerId,
    command: CommandSpec,
) -> Result<AttachedCommand> {
    let has_streams = !command.is_detached;
    let options = CreateExecOptions {
        attach_stdin: Some(has_streams && command.takes_input),
        attach_stdout: Some(has_streams),
        attach_stderr: Some(has_streams),
        tty: Some(command.terminal.is_some()),
        env: Some(command.env),
        cmd: Some(command.argv),
        privileged: Some(command.is_privileged),
        user: command.user,
        working_dir: command.workdir,
        detach_keys: Some(DETACH_KEYS.to_owned()),
    };
    let created = client.create_exec(&container.0, options).await;
    let id = created.map_err(failure::of_container)?.id;
    if command.is_detached {
        let options = StartExecOptions {
            detach: true,
            tty: command.terminal.is_some(),
            output_capacity: None,
        };
        let started = client.start_exec(&id, Some(options)).await;
        started.map_err(failure::of_container)?;
        return Ok(AttachedCommand::Detached);
    }
    let requested_at = Instant::now();
    let begun = begin(socket, &client, &id, command.terminal);
    let (output, input) = timeout(RESPONSE_TIMEOUT, begun)
        .await
        .unwrap_or_else(|_| Err(client::silent(socket, RESPONSE_TIMEOUT)))?;
    let process = ExecProcess::find(client, id, container, requested_at).await;
    // Engines before version 23 take the size only now.
    if let Some(size) = command.terminal
        && let Err(error) = process.resize(size).await
    {
        tracing::debug!(%error, "a terminal keeps its size");
    }
    let output = match command.terminal {
        Some(_) => raw(output).boxed(),
        None => framed(output).boxed(),
    };
    Ok(AttachedCommand::Streams {
        input: Box::pin(input),
        output,
        process: Box::new(process),
    })
}

/// Returns the id of the container's first process.
pub(super) fn process(container: ContainerInspectResponse) -> Result<u32> {
    // The engine says 0 for a container that does not run.
    let pid = container
        .state
        .and_then(|state| u32::try_from(state.pid?).ok());
    pid.filter(|pid| *pid > 0)
        .ok_or_else(|| ExecutorError::Failed("the container does not run".to_owned()))
}

/// Starts the command on a connection of its own, which then carries its input and output.
async fn begin(
    socket: &Path,
    client: &Client,
    id: &str,
    terminal: Option<TerminalSize>,
) -> Result<(impl AsyncRead + Send + Unpin + use<>, OwnedWriteHalf)> {
    let mut body = serde_json::json!({ "Detach": false, "Tty": terminal.is_some() });
    if let Some(TerminalSize { rows, columns }) = terminal {
        body["ConsoleSize"] = serde_json::json!([rows, columns]);
    }
    let target = format!("/v{}/exec/{id}/start", client.client_version());
    match upgrade(client::path(socket), &target, body.to_string().into_bytes()).await {
        Ok(Upgrade::Accepted { output, stream }) => {
            let (read, write) = stream.into_split();
            let read = io::Cursor::new(output).chain(read);
            Ok((BufReader::with_capacity(PIECE_BYTES, read), write))
        }
        Ok(Upgrade::Rejected(response)) => {
            let message = serde_json::from_slice::<serde_json::Value>(response.body())
                .ok()
                .and_then(|said| Some(said.get("message")?.as_str()?.to_owned()))
                .unwrap_or_else(|| String::from_utf8_lossy(response.body()).into_owned());
            Err(failure::of_container(Error::DockerResponseServerError {
                status_code: response.status().as_u16(),
                message,
            }))
        }
        Err(err) if err.kind() == io::ErrorKind::Unsupported => {
            Err(ExecutorError::Failed(err.to_string()))
        }
        Err(err) => Err(failure::of_engine(Error::IOError { err })),
    }
}

/// Reads the output of a terminal.
fn raw(read: impl AsyncRead + Send + Unpin + 'static) -> impl Stream<Item = Result<CommandOutput>> {
    stream::unfold(read, |mut read| async move {
        let piece = piece(&mut read, PIECE_BYTES).await.transpose()?;
        Some((piece.map(CommandOutput::Stdout), read))
    })
}

/// Reads frames: a byte for the stream, three empty ones, four for the length, and the content.
fn framed(
    read: impl AsyncRead + Send + Unpin + 'static,
) -> impl Stream<Item = Result<CommandOutput>> {
    stream::unfold(
        (read, 0_u8, 0_usize),
        |(mut read, mut kind, mut left)| async move {
            while left == 0 {
                let mut header = [0; 8];
                match read.read_exact(&mut header).await {
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
                    Err(error) => return Some((Err(broken(&error)), (read, kind, left))),
                }
                let [stream, _, _, _, length @ ..] = header;
                kind = stream;
                left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            }
            let piece = piece(&mut read, left.min(PIECE_BYTES)).await.transpose()?;
            let piece = piece.map(|bytes| {
                left -= bytes.len();
                if kind == 2 {
                    CommandOutput::Stderr(bytes)
                } else {
                    CommandOutput::Stdout(bytes)
                }
            });
            Some((piece, (read, kind, left)))
        },
    )
}

/// Reads up to `limit` bytes. Returns None at EOF.
async fn piece(read: &mut (impl AsyncRead + Unpin), limit: usize) -> Result<Option<Bytes>> {
    let mut bytes = BytesMut::with_capacity(limit);
    let mut limited = read.take(u64::try_from(limit).unwrap_or(u64::MAX));
    match limited.read_buf(&mut bytes).await {
        Ok(0) => Ok(None),
        Ok(_) => Ok(Some(bytes.freeze())),
        Err(error) => Err(broken(&error)),
    }
}

fn broken(error: &io::Error) -> ExecutorError {
    ExecutorError::Failed(format!(
        "Docker Engine closed the command's output: {error}"
    ))
}

#[derive(Debug)]
pub(super) struct ExecProcess {
    client: Client,
    id: String,
    /// None if the process has exited, or if the engine runs in another process namespace.
    process: Option<(OwnedFd, i32)>,
    /// The last time at which it is known not to have started.
    unstarted_at: Instant,
}

impl ExecProcess {
    /// Waits until the engine has started the command.
    pub(super) async fn find(
        client: Client,
        id: String,
        container: &ContainerId,
        requested_at: Instant,
    ) -> Self {
        let mut process = None;
        let mut unstarted_at = requested_at;
        for _ in 0..START_POLLS {
            let polled_at = Instant::now();
            match client.inspect_exec(&id).await {
                Ok(found) if found.exit_code.is_some() => break,
                Ok(found) => {
                    let pid = found.pid.and_then(|pid| i32::try_from(pid).ok());
                    if let Some(pid) = pid.filter(|pid| *pid > 0) {
                        process = open(pid, container).map(|pidfd| (pidfd, pid));
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot find the process of a command");
                    break;
                }
            }
            unstarted_at = polled_at;
            sleep(POLL).await;
        }
        Self {
            client,
            id,
            process,
            unstarted_at,
        }
    }
}

/// Opens the process if it belongs to the container. Another process can have this id if the engine
/// counts its processes separately.
fn open(pid: i32, container: &ContainerId) -> Option<OwnedFd> {
    let pidfd = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    groups.contains(&container.0).then_some(pidfd)
}

#[async_trait]
impl CommandProcess for ExecProcess {
    fn drops_output_since(&self) -> Option<Instant> {
        Some(self.unstarted_at)
    }

    async fn resize(&self, size: TerminalSize) -> Result<()> {
        let size = ResizeExecOptions {
            h: size.rows.into(),
            w: size.columns.into(),
        };
        match self.client.resize_exec(&self.id, size).await {
            Ok(()) => Ok(()),
            // The engine rejects it once the command has exited.
            Err(Error::DockerResponseServerError { message, .. }) => {
                tracing::debug!("a terminal keeps its size: {message}");
                Ok(())
            }
            Err(error) => Err(failure::of_container(error)),
        }
    }

    fn signal(&self, number: i32) -> io::Result<()> {
        let signal = Signal::from_named_raw(number).ok_or(io::ErrorKind::InvalidInput)?;
        let (pidfd, pid) = self.process.as_ref().ok_or(io::ErrorKind::NotFound)?;
        // Its id may belong to another process once it has exited.
        if poll(
            &mut [PollFd::new(pidfd, PollFlags::IN)],
            Some(&Timespec::default()),
        )? > 0
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        muster_engine::signal_command(pidfd.try_clone()?, *pid, signal);
        Ok(())
    }

    async fn exit_code(&self) -> Result<i32> {
        let mut delay = POLL;
        loop {
            let found = self.client.inspect_exec(&self.id).await;
            let found = found.map_err(failure::of_container)?;
            if let Some(code) = found.exit_code.filter(|_| found.running != Some(true)) {
                return Ok(i32::try_from(code).unwrap_or(i32::MAX));
            }
            sleep(delay).await;
            delay = (delay * 2).min(POLL_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, text: &[u8]) -> Vec<u8> {
        let length = u32::try_from(text.len()).unwrap().to_be_bytes();
        [&[kind, 0, 0, 0], &length[..], text].concat()
    }

    async fn all(output: impl Stream<Item = Result<CommandOutput>>) -> (Vec<u8>, Vec<u8>) {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let pieces: Vec<_> = output.collect().await;
        for piece in pieces {
            match piece.unwrap() {
                CommandOutput::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                CommandOutput::Stderr(bytes) => stderr.extend_from_slice(&bytes),
            }
        }
        (stdout, stderr)
    }

    #[tokio::test]
    async fn frames_are_separated_whatever_their_length() {
        let long = vec![7; 3 * PIECE_BYTES + 1];
        let sent = [
            frame(1, b"a"),
            frame(2, b"bad"),
            frame(1, b""),
            frame(1, &long),
        ];
        let (stdout, stderr) = all(framed(io::Cursor::new(sent.concat()))).await;
        assert_eq!(
            (stdout, stderr),
            ([b"a", &long[..]].concat(), b"bad".into())
        );
    }

    #[tokio::test]
    async fn a_terminals_output_may_begin_with_any_byte() {
        let sent = b"\x01\x00\x02 prompt> ";
        let (stdout, _) = all(raw(io::Cursor::new(sent))).await;
        assert_eq!(stdout, sent);
    }
}
