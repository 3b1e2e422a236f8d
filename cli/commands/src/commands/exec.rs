//! Runs a command in a container, for `muster exec` and for single runs.

pub(super) mod builtin;
mod keyboard;

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use futures_util::StreamExt;
use muster_proto::v1::{self, exec_input, exec_output};
use muster_types::parse::{self, EnvEntry};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::{
    connect::Daemon,
    context::Context,
    environment::terminal::{self, RawModeGuard},
    error::Error,
    flags,
    spec::env,
    task_name,
    view::TaskView,
};

/// Messages that may wait for the daemon. The input then waits, too.
const MESSAGES_MAX: usize = 8;

/// A command in a container. Its help is in [`project::exec`](super::project::exec).
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Connect the command's standard input
    #[arg(short, long)]
    pub interactive: bool,
    /// Give the command a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Return once the command runs
    #[arg(short, long)]
    pub detach: bool,
    /// Set an environment variable; KEY takes the value from your environment
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::env)]
    pub env: Vec<EnvEntry>,
    /// Read environment variables from a file
    #[arg(long, value_name = "PATH")]
    pub env_file: Vec<PathBuf>,
    /// Name or id of the command's user [default: the container's]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Directory in which the command starts [default: the container's]
    #[arg(short, long, value_name = "PATH")]
    pub workdir: Option<String>,
    /// Give the command all capabilities
    #[arg(long)]
    pub privileged: bool,
    /// Name or id of a service or a task
    #[arg(value_name = "SERVICE|TASK")]
    pub of: String,
    /// The command and its arguments
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND"
    )]
    pub command: Vec<String>,
    /// In place of the command: arguments for the entrypoint of the image.
    #[arg(skip)]
    pub entrypoint_args: Vec<String>,
}

impl Args {
    /// Rejects flags that contradict each other.
    pub(super) fn check(&self) -> Result<(), Error> {
        flags::apart(
            ("--detach", self.detach),
            &[("--interactive", self.interactive), ("--tty", self.tty)],
        )?;
        if self.tty && self.interactive && !io::stdin().is_terminal() {
            return Err(Error::Usage(
                "--tty needs a terminal as the standard input; leave it out here".to_owned(),
            ));
        }
        Ok(())
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    args.check()?;
    let daemon = context.connect().await?;
    run_on(&daemon, args, context).await
}

/// Runs the command through an open connection. `args` have been checked, and have the full name of the target.
pub(super) async fn run_on(
    daemon: &Daemon,
    args: Args,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let (env, warnings) = env::collect(&args.env_file, &args.env, context.environment)?;
    context.out.warn(&warnings);
    let tasks = task_name::running(daemon, &args.of).await?;
    let Some(task) = task_name::preferred(&tasks) else {
        return Ok(());
    };
    if tasks.len() > 1 && args.tty {
        context.out.note(format_args!(
            "{} is one of {} tasks",
            task.name(),
            tasks.len()
        ));
    }
    let (messages, receiver) = mpsc::channel(MESSAGES_MAX);
    let begin = begin(&args, env, task);
    // The channel has room for its first message.
    drop(messages.try_send(message(exec_input::Message::Begin(begin))));
    let mut containers = daemon.containers();
    let responses = containers.exec(ReceiverStream::new(receiver)).await;
    let code = match responses {
        Ok(responses) => {
            // The terminal gets its settings back before anything else is printed.
            let raw = (args.tty && args.interactive)
                .then(RawModeGuard::set)
                .transpose()?;
            if args.interactive {
                keyboard::follow(messages.clone());
            }
            let code = follow(responses.into_inner(), &messages, &args, context).await;
            drop(raw);
            code
        }
        Err(rejection) => Err(rejection.into()),
    };
    match code? {
        None if args.detach => Ok(()),
        None => Err(Error::Failed(
            "disconnected before the command exited; it got SIGHUP".to_owned(),
        )),
        Some(0) => Ok(()),
        Some(code) => Err(Error::Exit(u8::try_from(code & 0xff).unwrap_or(u8::MAX))),
    }
}

fn begin(args: &Args, env: Vec<String>, task: &TaskView) -> exec_input::Begin {
    exec_input::Begin {
        task_id: task.id.clone(),
        command: args.command.clone(),
        entrypoint_args: args.entrypoint_args.clone(),
        runs_image_command: args.command.is_empty() && args.entrypoint_args.is_empty(),
        env,
        user: args.user.clone(),
        workdir: args.workdir.clone(),
        terminal: args.tty.then(terminal::size),
        input: args.interactive,
        detach: args.detach,
        privileged: args.privileged,
        builtin: None,
    }
}

fn message(message: exec_input::Message) -> v1::ExecInput {
    v1::ExecInput {
        message: Some(message),
    }
}

/// Prints the output until the command has exited, and returns its exit code.
async fn follow(
    mut responses: Streaming<v1::ExecOutput>,
    messages: &mpsc::Sender<v1::ExecInput>,
    args: &Args,
    context: &mut Context<'_>,
) -> Result<Option<i32>, Error> {
    let mut resized = signal(SignalKind::window_change())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    loop {
        tokio::select! {
            response = responses.next() => match response.transpose()?.map(|response| response.message) {
                Some(Some(exec_output::Message::Stdout(bytes))) => {
                    context.out.bytes(&bytes)?;
                    context.out.flush()?;
                }
                Some(Some(exec_output::Message::Stderr(bytes))) => context.out.note_bytes(&bytes)?,
                Some(Some(exec_output::Message::Exited(code))) => return Ok(Some(code)),
                Some(None) => {}
                None => return Ok(None),
            },
            Some(()) = resized.recv() => {
                if args.tty {
                    let size = exec_input::Message::Resized(terminal::size());
                    drop(messages.try_send(message(size)));
                }
            }
            // In a raw terminal, Ctrl-C is a key like any other.
            Some(()) = interrupted.recv() => {
                let number = SignalKind::interrupt().as_raw_value();
                let signal = exec_input::Message::Signal(number.unsigned_abs());
                // A signal would have to wait behind the input.
                if args.interactive || messages.try_send(message(signal)).is_err() {
                    return Ok(None);
                }
            }
        }
    }
}
