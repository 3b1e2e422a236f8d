//! Commands in containers. A client first describes a command, then starts it, and requests its exit code
//! afterwards.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use muster_proto::v1::{self, exec_input, exec_output};
use muster_types::{container::api_container_id, node::Role};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    containers,
    raw::{PIECES_MAX, RawConnection, output},
};
use crate::{
    api::Api,
    call::Call,
    engine::{
        command_table::{Command, Commands, ExecDescription, State},
        frame::{self, Stream, frame},
    },
    error::ApiError,
    response::{self, Outcome, empty},
};

/// Maximum number of new sizes of a terminal that wait for the command.
const SIZES_MAX: usize = 4;

/// Exit code of shells for a command that cannot be started.
const EXIT_MISSING: i32 = 127;
/// Exit code of a command whose client has gone. It got a hangup.
const EXIT_HANGUP: i32 = 129;

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExecStart {
    detach: bool,
    console_size: Option<[u32; 2]>,
}

/// A running command. Its exit code is known before its client sees the end of the output.
struct RunningCommand {
    commands: Commands,
    id: String,
    code: i32,
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let exited = State::Exited(self.code);
        // Others may have taken its place meanwhile.
        let _ = self
            .commands
            .with(&self.id, |command| command.state = exited);
    }
}

pub(super) async fn create(api: &Api, call: &Call, container: &str) -> Outcome {
    let description: ExecDescription = call.json()?;
    if description.cmd.as_ref().is_none_or(Vec::is_empty) {
        return Err(ApiError::malformed("No exec command specified"));
    }
    let container = containers::find(api, container).await?;
    if container.process.is_none() {
        return Err(containers::not_running(&container));
    }
    let id = api.engine.commands.add(container, description)?;
    response::json(StatusCode::CREATED, &json!({"Id": id}))
}

pub(super) async fn inspect(api: &Api, id: &str) -> Outcome {
    let shown = api.engine.commands.with(id, |command| shown(command))?;
    response::ok(&shown)
}

fn shown(command: &Command) -> Value {
    let described = &command.description;
    let code = match command.state {
        State::Created | State::Running(_) => None,
        State::Exited(code) => Some(code),
    };
    let words = described.cmd.as_deref().unwrap_or_default();
    json!({
        "ID": command.id,
        "Running": matches!(command.state, State::Running(_)),
        "ExitCode": code,
        "ProcessConfig": {
            "tty": described.tty,
            "entrypoint": words.first(),
            "arguments": words.get(1..).unwrap_or_default(),
            "privileged": described.privileged,
            "user": described.user,
        },
        "OpenStdin": described.attach_stdin,
        "OpenStdout": described.attach_stdout,
        "OpenStderr": described.attach_stderr,
        "CanRemove": false,
        "ContainerID": api_container_id(&command.container),
        "DetachKeys": "",
        "Pid": 0,
    })
}

pub(super) fn resize(api: &Api, call: &Call, id: &str) -> Outcome {
    let rows = call.number("h")?;
    let columns = call.number("w")?;
    api.engine
        .commands
        .with(id, |command| match &command.state {
            State::Running(sizes) => {
                // A command that takes no sizes gets the next one.
                let _ = sizes.try_send(v1::TerminalSize { rows, columns });
                Ok(empty(StatusCode::OK))
            }
            State::Created | State::Exited(_) => Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("exec command {id} is not running"),
            )),
        })?
}

pub(super) async fn start(
    api: &Api,
    call: &Call,
    id: &str,
    connection: Option<OnUpgrade>,
) -> Outcome {
    let wanted: ExecStart = if call.body.is_empty() {
        ExecStart::default()
    } else {
        call.json()?
    };
    let (sizes, resized) = mpsc::channel(SIZES_MAX);
    let command = api.engine.commands.begin(id, sizes)?;
    let running = RunningCommand {
        commands: api.engine.commands.clone(),
        id: id.to_owned(),
        code: EXIT_MISSING,
    };
    let described = command.description;
    let is_attached = !wanted.detach && described.attach_stdin && connection.is_some();
    let (input, typed) = mpsc::channel(PIECES_MAX);
    let begin = begin(&described, wanted, is_attached);
    let started = match api.daemon.membership() {
        // Managers record who runs commands.
        Some(member) if member.role == Role::Manager => {
            let task_id = command.task;
            let begin = exec_input::Begin { task_id, ..begin };
            api.containers().exec(messages(begin, typed, resized)).await
        }
        _ => {
            let task = command.task.parse();
            let program = begin.command.first().cloned();
            let task_id = command.container;
            let begin = exec_input::Begin { task_id, ..begin };
            let mut engine = api.host_engine();
            let started = engine.exec(messages(begin, typed, resized)).await;
            if let (Ok(task), Some(program), Ok(_)) = (task, program, &started) {
                api.daemon.note_exec(task, &program);
            }
            started
        }
    };
    let content_type = frame::content_type(call.version, described.tty);
    let raw = connection.map(|connection| RawConnection {
        connection,
        input: is_attached.then_some(input),
        is_interactive: described.tty,
    });
    let responses = match started {
        Ok(responses) => responses.into_inner(),
        // Clients do not read an error message on a connection that they want to have raw.
        Err(error) if raw.is_some() => {
            let text = format!("{}\r\n", error.message());
            drop(running);
            let piece = encode(Stream::Stderr, text.into_bytes(), &described);
            return Ok(output(raw, content_type, stream::iter([Ok(piece)])));
        }
        Err(error) => return Err(error.into()),
    };
    let pieces = pieces(responses, running, described);
    if wanted.detach {
        tokio::spawn(pieces.for_each(|_unread| async {}));
        return Ok(empty(StatusCode::OK));
    }
    Ok(output(raw, content_type, pieces))
}

/// Returns the beginning without the container.
fn begin(described: &ExecDescription, wanted: ExecStart, input: bool) -> exec_input::Begin {
    let size = wanted.console_size.or(described.console_size);
    let [rows, columns] = size.unwrap_or_default();
    let named = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    exec_input::Begin {
        task_id: String::new(),
        command: described.cmd.clone().unwrap_or_default(),
        env: described.env.clone().unwrap_or_default(),
        user: named(&described.user),
        workdir: named(&described.working_dir),
        terminal: described.tty.then_some(v1::TerminalSize { rows, columns }),
        input,
        // Its exit code would not be known.
        detach: false,
        privileged: described.privileged,
        entrypoint_args: Vec::new(),
        runs_image_command: false,
        builtin: None,
    }
}

/// Returns what the command gets: its beginning, then the client's input and the terminal's new sizes.
fn messages(
    begin: exec_input::Begin,
    typed: mpsc::Receiver<Bytes>,
    resized: mpsc::Receiver<v1::TerminalSize>,
) -> impl futures_util::Stream<Item = v1::ExecInput> + Send + 'static {
    use exec_input::Message;
    let typed = ReceiverStream::new(typed).map(|bytes| Message::Input(bytes.into()));
    let typed = typed.chain(stream::iter([Message::InputEnded(true)]));
    let resized = ReceiverStream::new(resized).map(Message::Resized);
    let first = stream::iter([Message::Begin(begin)]);
    let messages = first.chain(stream::select(typed, resized));
    messages.map(|message| v1::ExecInput {
        message: Some(message),
    })
}

/// Returns the output as the client wants it. The command gets a hangup if this is dropped before it exits.
fn pieces(
    responses: tonic::Streaming<v1::ExecOutput>,
    running: RunningCommand,
    described: ExecDescription,
) -> impl futures_util::Stream<Item = io::Result<Bytes>> + Send + 'static {
    use exec_output::Message;
    let mut running = running;
    running.code = EXIT_HANGUP;
    stream::unfold((responses, running, described), |state| async move {
        let (mut responses, mut running, described) = state;
        loop {
            let (source, bytes) = match responses.next().await {
                Some(Ok(v1::ExecOutput { message })) => match message {
                    Some(Message::Stdout(bytes)) if described.attach_stdout => {
                        (Stream::Stdout, bytes)
                    }
                    Some(Message::Stderr(bytes)) if described.attach_stderr => {
                        (Stream::Stderr, bytes)
                    }
                    Some(Message::Exited(code)) => {
                        running.code = code;
                        return None;
                    }
                    Some(Message::Stdout(_) | Message::Stderr(_)) | None => continue,
                },
                Some(Err(error)) => {
                    tracing::debug!("a command's output was closed early: {}", error.message());
                    return None;
                }
                None => return None,
            };
            let piece = encode(source, bytes, &described);
            return Some((Ok(piece), (responses, running, described)));
        }
    })
}

fn encode(stream: Stream, bytes: Vec<u8>, described: &ExecDescription) -> Bytes {
    if described.tty {
        bytes.into()
    } else {
        frame(stream, &bytes)
    }
}
